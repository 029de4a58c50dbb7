//! Finds members of groups that are alive and commit nothing, although there are records for them to read.
//!
//! The coordinator looks at its groups now and then, and remembers since when something has waited for a member. If that
//! takes too long, it asks the partition's leader whether there is a record among it.
//!
//! Some members only look stalled, and do not count:
//! - Those of a group that has never committed anything. It may keep its offsets elsewhere.
//! - One that has read everything but a transaction marker, or the records of an aborted transaction. Some clients
//!   commit the offset after the last record that they have seen, which is the offset of the marker.
//! - One that waits for the end of an open transaction.
//! - One that has just got the partition. The timer restarts with each member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use futures::stream;
use highwater_protocol::v1::data_client::DataClient;
use highwater_protocol::{MESSAGE_SIZE_MAX, topic_id_bytes, v1};
use highwater_record::BatchHeader;
use highwater_types::{GroupId, MemberId, Offset, TopicPartition};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::Coordinators;
use super::lag::{GroupLag, PartitionLag, RESPONSE_TIMEOUT};

/// The number of partitions that are searched for a record at a time. The others have their turn at the next look.
const SEARCHES_MAX: usize = 100;
/// The number of batches that one search looks at.
const BATCHES_MAX: usize = 16;

/// The records that wait for the members of the groups that this broker coordinates.
#[derive(Debug)]
pub(super) struct MemberStalls {
    /// A member that commits nothing for this time is stalled.
    time_max: Duration,
    waits: Mutex<BTreeMap<GroupId, BTreeMap<TopicPartition, Wait>>>,
}

/// The unread records of one partition that wait for a member.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Wait {
    member: MemberId,
    committed: Option<Offset>,
    /// The member has to read what is there from this offset on. Without a committed offset, the member may have begun
    /// at the end of the log. So only what has come in since then counts.
    from: Offset,
    /// When there first was something to read. `None`: there is nothing.
    since: Option<Duration>,
    /// The first record among it. `None`: nobody has searched for it yet.
    record: Option<Offset>,
}

/// The result of a search for a record that consumers see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Search {
    /// The offset of the first record.
    Record(Offset),
    /// There is none below this offset.
    Nothing { below: Offset },
}

impl MemberStalls {
    pub fn new(time_max: Duration) -> Self {
        Self { time_max, waits: Mutex::default() }
    }

    /// Notes how far the groups are at the time `now`.
    pub fn note(&self, groups: &[GroupLag], now: Duration) {
        let mut waits = self.waits.lock();
        for group in groups {
            let known = waits.remove(&group.group).unwrap_or_default();
            let wait =
                |(tp, lag): (&TopicPartition, &PartitionLag)| Some((*tp, Wait::observe(known.get(tp), lag, now)?));
            let of_group: BTreeMap<TopicPartition, Wait> = group.partitions.iter().filter_map(wait).collect();
            if !of_group.is_empty() {
                waits.insert(group.group.clone(), of_group);
            }
        }
    }

    /// Forgets all groups but these. The others were deleted, or have another coordinator.
    pub fn forget_others(&self, groups: &[GroupLag]) {
        let known: BTreeSet<&GroupId> = groups.iter().map(|group| &group.group).collect();
        self.waits.lock().retain(|group, _| known.contains(group));
    }

    /// Returns the partitions in which something has waited for too long that may be a record, with the offset from which
    /// to search.
    fn to_search(&self, groups: &[GroupLag], now: Duration) -> Vec<(GroupId, TopicPartition, Offset)> {
        let waits = self.waits.lock();
        let mut found = Vec::new();
        for group in groups.iter().filter(|group| commits(group)) {
            let of_group = waits.get(&group.group).into_iter().flatten();
            let unknown = of_group.filter(|(_, wait)| wait.record.is_none() && self.is_overdue(wait, now));
            found.extend(unknown.map(|(tp, wait)| (group.group.clone(), *tp, wait.from)));
        }
        found.truncate(SEARCHES_MAX);
        found
    }

    /// Notes the result of a search from offset `from` on.
    fn note_search(&self, group: &GroupId, tp: TopicPartition, from: Offset, search: Search) {
        let mut waits = self.waits.lock();
        let wait = waits.get_mut(group).and_then(|waits| waits.get_mut(&tp));
        // The member may have committed something since.
        let Some(wait) = wait.filter(|wait| wait.from == from) else { return };
        match search {
            Search::Record(at) => wait.record = Some(at),
            Search::Nothing { below } => (wait.from, wait.since) = (below, None),
        }
    }

    /// Marks the partitions in which a record has waited for too long.
    fn mark(&self, groups: &mut [GroupLag], now: Duration) {
        let waits = self.waits.lock();
        for group in groups.iter_mut().filter(|group| commits(group)) {
            let Some(waits) = waits.get(&group.group) else { continue };
            for (tp, partition) in &mut group.partitions {
                let overdue = waits.get(tp).filter(|wait| self.is_overdue(wait, now));
                partition.stuck_at = overdue.and_then(|wait| wait.record);
            }
        }
    }

    fn is_overdue(&self, wait: &Wait, now: Duration) -> bool {
        wait.since.is_some_and(|since| now.saturating_sub(since) >= self.time_max)
    }
}

/// Returns whether the group stores offsets in this cluster.
fn commits(group: &GroupLag) -> bool {
    group.partitions.values().any(|partition| partition.progress.committed.is_some())
}

impl Wait {
    /// Returns what waits in a partition now. `known` is what has waited there before. `None`: the partition has no
    /// member, or its leader has never responded.
    fn observe(known: Option<&Self>, lag: &PartitionLag, now: Duration) -> Option<Self> {
        let member = lag.progress.member.clone()?;
        let committed = lag.progress.committed.as_ref().map(|committed| committed.offset);
        let known = known.filter(|wait| wait.member == member && wait.committed == committed).cloned();
        let Some(log) = lag.log else { return known };
        let begin = || Self { member, committed, from: committed.unwrap_or(log.end), since: None, record: None };
        let mut wait = known.unwrap_or_else(begin);
        // Retention may have deleted records.
        wait.from = wait.from.max(log.start);
        wait.record = wait.record.filter(|record| *record >= log.start);
        if wait.since.is_none() && log.end > wait.from {
            wait.since = Some(now);
        }
        Some(wait)
    }
}

impl Coordinators {
    /// Marks the partitions in which a member is stalled.
    pub(super) async fn mark_stalls(&self, groups: &mut [GroupLag]) {
        let now = self.clock.now();
        let to_search = self.stalls.to_search(groups, now);
        let mut searches = Vec::new();
        for (_, tp, from) in &to_search {
            searches.push(timeout(RESPONSE_TIMEOUT, self.search_for_record(*tp, *from)));
        }
        for ((group, tp, from), search) in to_search.iter().zip(join_all(searches).await) {
            if let Ok(Some(search)) = search {
                self.stalls.note_search(group, *tp, *from, search);
            }
        }
        self.stalls.mark(groups, now);
    }

    /// Searches a partition for a record that consumers see, from offset `from` on. Consumers see neither transaction
    /// markers nor the records of transactions that are open or aborted. `None`: the partition has no leader that
    /// responds.
    async fn search_for_record(&self, tp: TopicPartition, mut from: Offset) -> Option<Search> {
        let image = self.partitions.image();
        let leader = image.broker(image.partition(tp)?.leader?)?;
        let channel = self.link.peers().channel(&leader.internal_endpoint);
        let mut client = DataClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX);
        for _ in 0..BATCHES_MAX {
            let partition = v1::FetchPartition {
                topic_id: topic_id_bytes(tp.topic),
                partition: tp.partition.get(),
                fetch_offset: from.get(),
                leader_epoch: -1,
                last_fetched_epoch: -1,
                // The leader responds with one batch, however large it is.
                max_bytes: 1,
                ..v1::FetchPartition::default()
            };
            let request = v1::FetchRequest {
                partitions: vec![partition],
                isolation_level: v1::IsolationLevel::ReadCommitted.into(),
                ..v1::FetchRequest::default()
            };
            let mut responses = client.fetch(stream::iter([request])).await.ok()?.into_inner();
            let found = responses.message().await.ok()??.partitions.pop();
            // The response lacks the partition, so there is nothing more to read.
            let Some(found) = found else { break };
            if found.error.is_some() {
                return None;
            }
            let batch = BatchHeader::parse(&found.records).ok()?;
            if is_visible(&batch, &found.aborted) {
                return Some(Search::Record(batch.base_offset.max(from)));
            }
            from = batch.next_offset();
        }
        Some(Search::Nothing { below: from })
    }
}

/// Returns whether consumers see records of the batch. `aborted` are the aborted transactions around it.
fn is_visible(batch: &BatchHeader, aborted: &[v1::AbortedTransaction]) -> bool {
    let is_aborted = || aborted.iter().any(|aborted| aborted.producer_id == batch.producer_id.get());
    !batch.attributes.is_control() && batch.record_count > 0 && !is_aborted()
}

#[cfg(test)]
mod tests {
    use highwater_coordination::group::{CommittedOffset, PartitionProgress};
    use highwater_record::{EndTransactionMarker, TransactionResult, control_batch};
    use highwater_replica::testing::{batch, producer_batch};
    use highwater_types::{LeaderEpoch, PartitionId, ProducerEpoch, ProducerId, TimestampMs, TopicId};

    use super::*;
    use crate::coordinator::lag::ReadableLog;

    const TIME_MAX: Duration = Duration::from_secs(60);
    const NOTHING: [(u32, i64); 0] = [];

    fn tp(partition: u32) -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(1), PartitionId::new(partition))
    }

    /// Creates a group whose member `m` has two partitions. Each has a committed offset, and the end of the log.
    fn group(member: &str, partitions: [(Option<i64>, i64); 2]) -> GroupLag {
        let lag = |(committed, end): (Option<i64>, i64)| PartitionLag {
            progress: PartitionProgress {
                committed: committed.map(|offset| CommittedOffset {
                    offset: Offset::new(offset),
                    leader_epoch: LeaderEpoch::NONE,
                    metadata: String::new(),
                    at: TimestampMs::new(0),
                }),
                member: MemberId::new(member).ok(),
            },
            log: Some(ReadableLog { start: Offset::ZERO, end: Offset::new(end) }),
            stuck_at: None,
        };
        GroupLag {
            group: GroupId::new("g").unwrap(),
            state: "Stable",
            members: BTreeMap::new(),
            partitions: [0, 1].map(tp).into_iter().zip(partitions.map(lag)).collect(),
        }
    }

    /// Notes the state of a group in this minute. Returns the partitions in which something has waited for too long.
    fn overdue_in(all: &MemberStalls, minute: u32, group: GroupLag) -> Vec<(u32, i64)> {
        let now = TIME_MAX * minute;
        let groups = [group];
        all.note(&groups, now);
        all.to_search(&groups, now).into_iter().map(|(_, tp, from)| (tp.partition.get(), from.get())).collect()
    }

    #[test]
    fn a_member_is_stalled_if_it_commits_nothing_while_something_waits_for_it() {
        let all = MemberStalls::new(TIME_MAX);
        let overdue = |minute, member, partitions| overdue_in(&all, minute, group(member, partitions));
        assert_eq!(overdue(1, "m", [(Some(5), 5), (Some(5), 5)]), NOTHING, "it has read everything");
        assert_eq!(overdue(10, "m", [(Some(5), 9), (Some(5), 5)]), NOTHING, "what it has to read is new");
        assert_eq!(overdue(11, "m", [(Some(5), 9), (Some(5), 6)]), [(0, 5)]);
        assert_eq!(overdue(12, "m", [(Some(6), 9), (Some(5), 6)]), [(1, 5)], "it gets on in partition 0");
        assert_eq!(overdue(13, "n", [(Some(6), 9), (Some(5), 6)]), NOTHING, "another member has just taken over");
        assert_eq!(overdue(14, "n", [(Some(6), 9), (Some(5), 6)]), [(0, 6), (1, 5)]);
        all.forget_others(&[]);
        assert_eq!(overdue(15, "n", [(Some(6), 9), (Some(5), 6)]), NOTHING, "another broker was the coordinator");
    }

    #[test]
    fn without_a_committed_offset_only_what_has_come_in_since_counts() {
        let all = MemberStalls::new(TIME_MAX);
        let overdue = |minute, partitions| overdue_in(&all, minute, group("m", partitions));
        assert_eq!(overdue(1, [(None, 100), (Some(5), 5)]), NOTHING);
        assert_eq!(overdue(2, [(None, 100), (Some(5), 5)]), NOTHING, "the member may read from the end on");
        assert_eq!(overdue(3, [(None, 101), (Some(5), 5)]), NOTHING);
        assert_eq!(overdue(4, [(None, 101), (Some(5), 5)]), [(0, 100)]);
        assert_eq!(overdue(5, [(None, 101), (None, 5)]), NOTHING, "the group may keep all of its offsets elsewhere");
    }

    #[test]
    fn what_was_searched_in_vain_does_not_count_and_a_record_does_until_it_is_committed() {
        let all = MemberStalls::new(TIME_MAX);
        let overdue = |minute, end| overdue_in(&all, minute, group("m", [(Some(5), end), (Some(5), 5)]));
        let stuck_at = |minute: u32, committed: i64| {
            let mut groups = [group("m", [(Some(committed), 8), (Some(5), 5)])];
            all.note(&groups, TIME_MAX * minute);
            all.mark(&mut groups, TIME_MAX * minute);
            groups[0].partitions[&tp(0)].stuck_at
        };
        let id = GroupId::new("g").unwrap();
        assert_eq!(overdue(1, 6), NOTHING);
        assert_eq!(overdue(2, 6), [(0, 5)]);
        all.note_search(&id, tp(0), Offset::new(5), Search::Nothing { below: Offset::new(6) });
        assert_eq!(overdue(3, 6), NOTHING, "there is only a transaction marker");
        assert_eq!(overdue(4, 8), NOTHING, "the rest is new");
        assert_eq!(overdue(5, 8), [(0, 6)]);
        assert_eq!(stuck_at(5, 5), None, "nobody knows yet whether it is a record");
        let record = Offset::new(7);
        all.note_search(&id, tp(0), Offset::new(6), Search::Record(record));
        assert_eq!(stuck_at(5, 5), Some(record));
        assert_eq!(overdue(6, 8), NOTHING, "one search is enough");
        assert_eq!(stuck_at(6, 5), Some(record));
        assert_eq!(stuck_at(7, 7), None, "it has committed something");
    }

    #[test]
    fn consumers_see_neither_transaction_markers_nor_aborted_records() {
        let marker = EndTransactionMarker { result: TransactionResult::Commit, coordinator_epoch: 1 };
        let marker = control_batch(marker, ProducerId::new(7), ProducerEpoch::new(0), TimestampMs::new(0)).unwrap();
        let in_transaction = producer_batch((8, 0), 0, &["a"], true);
        let is_visible = |batch: &[u8], aborted: i64| {
            let aborted = [v1::AbortedTransaction { producer_id: aborted, first_offset: 0 }];
            is_visible(&BatchHeader::parse(batch).unwrap(), &aborted)
        };
        assert!(!is_visible(&marker, 9));
        assert!(!is_visible(&in_transaction, 8));
        assert!(is_visible(&in_transaction, 9));
        assert!(is_visible(&batch(&["a"]), 8));
    }
}
