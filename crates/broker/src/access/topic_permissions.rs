//! Checks the permissions of a caller on the topics of one request.

use std::sync::Arc;

use highwater_metadata::{ClusterImage, TopicState};
use highwater_security::{Operation, ResourceType};
use highwater_types::{MetadataVersion, RequestError, TopicId};

use super::{AccessControl, Caller, no_metadata};

/// The permissions of one caller on the topics of one request. Partitions of the same topic cost one look-up if they
/// follow each other.
pub struct TopicPermissions<'a> {
    access: &'a AccessControl,
    caller: &'a Caller,
    operation: Operation,
    /// `None`: the caller needs no ACLs, or the broker has no metadata yet.
    image: Option<Arc<ClusterImage>>,
    /// The topic that was allowed last.
    last: Option<TopicId>,
}

impl TopicPermissions<'_> {
    /// Fails if the caller may not use the topic. Allows topics that do not exist, so that the caller is told that.
    pub fn check(&mut self, topic: TopicId) -> Result<(), RequestError> {
        let Some(image) = &self.image else {
            return if self.access.applies_to(self.caller) { Err(no_metadata()) } else { Ok(()) };
        };
        if self.last == Some(topic) {
            return Ok(());
        }
        let Some(state) = self.access.find_topic(image, topic) else { return Ok(()) };
        let checked = self.access.check_topic(self.caller, self.operation, state.name.as_str());
        self.access.hide_name(self.caller, &state, checked)?;
        self.last = Some(topic);
        Ok(())
    }

    /// Returns whether the caller may use the topic. Unlike [`Self::check`], this is for topics that the caller has not
    /// named. They are left out of its response, and that is not logged as a denial.
    pub fn allows(&self, topic: TopicId) -> bool {
        let Some(image) = &self.image else { return !self.access.applies_to(self.caller) };
        let is_allowed = |state: Arc<TopicState>| {
            self.access.allows(self.caller, self.operation, ResourceType::Topic, state.name.as_str())
        };
        self.last == Some(topic) || self.access.find_topic(image, topic).is_none_or(is_allowed)
    }
}

impl AccessControl {
    /// Returns the permissions of `caller` on the topics of one request, for one operation.
    pub fn topics<'a>(&'a self, caller: &'a Caller, operation: Operation) -> TopicPermissions<'a> {
        let images = self.images.get().filter(|_| self.applies_to(caller));
        let image = images.map(|images| Arc::clone(&images.borrow()));
        let image = image.filter(|image| image.version != MetadataVersion::ZERO);
        TopicPermissions { access: self, caller, operation, image, last: None }
    }

    /// Returns the topic in `image`. A topic that was deleted is served until the partitions have applied that, so it
    /// is found until then.
    fn find_topic(&self, image: &ClusterImage, topic: TopicId) -> Option<Arc<TopicState>> {
        let applied = || self.applied.get().and_then(|images| images.borrow().topic(topic).cloned());
        image.topic(topic).cloned().or_else(applied)
    }
}
