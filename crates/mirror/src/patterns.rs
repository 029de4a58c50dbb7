//! Which topics and groups of the source a mirror copies, and which topics it leaves out although a group needs them.
//! Nothing here does I/O.

use std::collections::BTreeSet;

use highwater_coordination::NamePattern;
use highwater_diagnostics::Omission;
use highwater_kafka_client::Metadata;
use highwater_metadata::{ClusterImage, Mirror};
use highwater_types::{GroupId, RequestError, is_internal_topic};

use crate::source::{SourceOffset, quoted};

/// Internal topics of Kafka that Highwater does not have.
const KAFKAS_OWN_TOPICS: [&str; 3] = ["__share_group_state", "__remote_log_metadata", "__cluster_metadata"];
/// Kafka Streams keeps its state in topics with these suffixes, whose names begin with its group's id and a dash.
const STREAMS_SUFFIXES: [&str; 2] = ["-changelog", "-repartition"];

/// The names that a mirror copies.
pub(crate) struct Patterns {
    topics: NamePattern,
    exclude: NamePattern,
    groups: NamePattern,
    texts: [String; 3],
}

/// The source's topics that a mirror does not copy, although the operator has not excluded them.
#[derive(Debug, Default)]
pub(crate) struct Unmatched(BTreeSet<String>);

/// An operator's empty pattern for topics or groups stands for all names.
pub(crate) fn or_all(pattern: String) -> String {
    if pattern.is_empty() { ".*".to_owned() } else { pattern }
}

/// Returns whether Kafka Streams may keep the state of the application `group` in a topic.
pub(crate) fn is_streams_topic_of(group: &GroupId, topic: &str) -> bool {
    let rest = topic.strip_prefix(group.as_str()).filter(|rest| rest.starts_with('-'));
    rest.is_some_and(|rest| STREAMS_SUFFIXES.iter().any(|suffix| rest.ends_with(suffix)))
}

impl Patterns {
    pub fn new(mirror: &Mirror) -> Result<Self, RequestError> {
        let parse = |what: &str, pattern: &str| {
            let invalid =
                |error| RequestError::invalid(format!("the pattern {pattern:?} for {what} is not valid: {error}"));
            NamePattern::parse(pattern).map_err(invalid)
        };
        Ok(Self {
            topics: parse("topics", &mirror.topics)?,
            exclude: parse("excluded topics", &mirror.exclude_pattern)?,
            groups: parse("groups", &mirror.groups)?,
            texts: [&mirror.topics, &mirror.exclude_pattern, &mirror.groups].map(String::clone),
        })
    }

    pub fn is_of(&self, mirror: &Mirror) -> bool {
        self.texts.each_ref() == [&mirror.topics, &mirror.exclude_pattern, &mirror.groups]
    }

    /// Returns the names of the source's topics that match.
    pub fn topics<'a>(&self, metadata: &'a Metadata) -> Vec<&'a str> {
        metadata.topics.keys().map(String::as_str).filter(|name| self.has_topic(name)).collect()
    }

    pub fn has_topic(&self, name: &str) -> bool {
        !self.is_excluded(name) && self.topics.matches(name)
    }

    pub fn has_group(&self, group: &str) -> bool {
        // A dot matches no line break, and a group's id can have one.
        self.groups.matches(group) || self.groups.matches(&group.replace('\n', " "))
    }

    fn is_excluded(&self, name: &str) -> bool {
        is_internal_topic(name) || KAFKAS_OWN_TOPICS.contains(&name) || self.exclude.matches(name)
    }

    /// Selects from all topics of the source. Another mirror of this cluster may have copied some of them.
    /// A topic that matches counts too if it was deleted here.
    pub fn unmatched<'a>(&self, names: impl IntoIterator<Item = &'a String>, image: &ClusterImage) -> Unmatched {
        let is_mirrored = |name: &str| image.topic_by_name(name).is_some_and(|topic| topic.mirror.is_some());
        let is_deleted =
            |name: &str| image.mirrors.values().any(|mirror| self.is_of(mirror) && mirror.excluded.contains(name));
        let is_unmatched = |name: &&String| {
            !self.is_excluded(name) && !is_mirrored(name) && (!self.topics.matches(name) || is_deleted(name))
        };
        Unmatched(names.into_iter().filter(is_unmatched).cloned().collect())
    }
}

impl Unmatched {
    /// Returns the topics that a group would miss here: those in which it has `offsets`, and those of Kafka Streams.
    /// `None`: there are none, or the group reads no topic for which `is_moving` is true.
    pub fn needed_by(
        &self,
        group: &GroupId,
        offsets: &[SourceOffset],
        is_moving: impl Fn(&str) -> bool,
    ) -> Option<Omission> {
        let read: BTreeSet<&String> = offsets.iter().map(|one| &one.topic).collect();
        let reads: Vec<String> = read.iter().filter(|name| is_moving(name)).map(|name| String::clone(name)).collect();
        let prefix = format!("{group}-");
        let prefixed = self.0.range(prefix.clone()..).take_while(|name| name.starts_with(&prefix));
        let state = prefixed.filter(|name| is_streams_topic_of(group, name));
        let left_out: BTreeSet<&String> = read.into_iter().filter(|name| self.0.contains(*name)).chain(state).collect();
        let left_out: Vec<String> = left_out.into_iter().map(|name| quoted(name)).collect();
        (!reads.is_empty() && !left_out.is_empty()).then(|| Omission::Topics {
            group: quoted(group.as_str()),
            reads,
            left_out,
        })
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{Offset, PartitionId};

    use super::*;

    #[test]
    fn a_group_needs_the_topics_that_it_reads_and_those_of_kafka_streams_unless_they_are_excluded() {
        let mirror =
            Mirror { topics: "orders.*".into(), exclude_pattern: "orders-debug|logs".into(), ..Mirror::default() };
        let patterns = Patterns::new(&mirror).unwrap();
        assert!(patterns.has_topic("orders") && !patterns.has_topic("orders-debug"));
        let at_source = ["orders", "logs", "prices", "app-counts-changelog", "app-output", "app2-counts-changelog"];
        let unmatched = patterns.unmatched(&at_source.map(String::from), &ClusterImage::default());
        let left_out = |group: &str, topics: &[&str]| {
            let offset = |topic: &&str| SourceOffset {
                topic: topic.to_string(),
                partition: PartitionId::new(0),
                offset: Offset::ZERO,
                metadata: String::new(),
            };
            let offsets: Vec<_> = topics.iter().map(offset).collect();
            match unmatched.needed_by(&GroupId::new(group).unwrap(), &offsets, |name| patterns.has_topic(name)) {
                Some(Omission::Topics { left_out, .. }) => left_out,
                _ => Vec::new(),
            }
        };
        assert_eq!(left_out("app", &["orders"]), ["app-counts-changelog"]);
        assert_eq!(left_out("billing", &["orders", "prices", "logs", "deleted"]), ["prices"]);
        assert!(left_out("billing", &["orders", "logs"]).is_empty() && left_out("app", &["prices"]).is_empty());
    }
}
