//! Joins the messages of a large update of the metadata.

use crate::v1::MetadataUpdate;

impl MetadataUpdate {
    /// Adds the message that follows one with `has_more`. It may continue the last topic.
    pub fn append(&mut self, next: Self) {
        self.has_more = next.has_more;
        for topic in next.topics {
            match self.topics.last_mut().filter(|last| last.topic_id == topic.topic_id) {
                Some(last) => last.partitions.extend(topic.partitions),
                None => self.topics.push(topic),
            }
        }
    }
}
