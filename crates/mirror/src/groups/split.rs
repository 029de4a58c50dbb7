//! Notices a group that has moved here, and is in use at the source too. That happens, for example, after somebody has
//! tried a consumer here with the group's id.
//!
//! Example: partition 0 moves at offset 100, and is read up to 1,000 here. The source's group commits 300. Its
//! application would skip 700 records if it came here now.

use std::collections::BTreeMap;

use highwater_coordination::group::{CopiedOffset, MirrorTarget};
use highwater_types::{Offset, TopicPartition};

use super::offsets::{Evidence, GroupTopics};
use crate::service::RunningMirror;
use crate::source::SourceGroup;

/// The problem of such a group.
pub(super) const PROBLEM: &str = "the group has moved here, and is still in use at the source; if this cluster is \
     right, stop it at the source, and delete it there; to follow the source again, stop its members here, and delete \
     it here";

/// The observations of one group in all rounds so far.
#[derive(Debug, Clone, Default)]
pub(super) struct SplitWatch {
    /// The source's offsets when a round first saw them, for the partitions that have moved without a copy.
    first_seen: BTreeMap<TopicPartition, Offset>,
    pub is_split: bool,
}

/// The state of both clusters in one round.
pub(super) struct Sides<'a> {
    pub topics: &'a GroupTopics<'a>,
    pub evidence: &'a Evidence,
    pub target: &'a MirrorTarget,
}

impl SplitWatch {
    /// Takes the source's group and offsets, as they were before the target was read.
    pub async fn observe(
        &mut self,
        mirror: &RunningMirror,
        sides: &Sides<'_>,
        group: &SourceGroup,
        offsets: &[CopiedOffset],
    ) -> Result<(), String> {
        let mut is_split = self.is_in_use(sides, group, offsets);
        if is_split && !self.is_split {
            // The group may have left the source, and have moved, since it was read.
            let Some(group) = mirror.source.group(&group.id).await? else { return Ok(()) };
            let offsets = sides.topics.select(mirror.source.group_offsets(&group, false).await?);
            is_split = self.is_in_use(sides, &group, &offsets);
        }
        self.is_split = is_split;
        Ok(())
    }

    fn is_in_use(&mut self, sides: &Sides<'_>, group: &SourceGroup, offsets: &[CopiedOffset]) -> bool {
        let Sides { topics, evidence, target } = sides;
        let is_moved = |one: &&CopiedOffset| target.has_moved(one.topic, one.tp()) == Some(true);
        let moved: Vec<&CopiedOffset> = offsets.iter().filter(is_moved).collect();
        self.first_seen.retain(|tp, _| target.offsets.contains_key(tp));
        let has_changed = |one: &&CopiedOffset| {
            let last_copy = target.marks.get(&one.tp()).and_then(|mark| mark.last_copy);
            let at_move = last_copy.unwrap_or_else(|| *self.first_seen.entry(one.tp()).or_insert(one.offset));
            // A copy is lowered to the end of the log. Offsets of another topic with the same name say nothing.
            let copied_to = evidence.copied_to(topics.topic(one.topic.id), one.tp());
            copied_to.is_ok_and(|copied_to| one.offset != at_move && (one.offset <= copied_to || at_move < copied_to))
        };
        // Retention raises the start offsets of a queue that nobody uses.
        let has_commits = !group.is_queue && moved.iter().copied().filter(has_changed).count() > 0;
        has_commits
            || (group.has_members && (target.has_members || (!moved.is_empty() && moved.len() == offsets.len())))
    }
}
