//! Tracks which brokers can't fetch from which leaders, and decides when leadership has to move because of
//! that. No I/O: time is an argument.
//!
//! Example: a link between brokers breaks and recovers again and again. The first break moves a partition's
//! leadership immediately. After that, leadership stays where it is for 30 s, after the next move for 60 s, then
//! for 2 minutes, and so on, up to an hour. So an unstable link does not move leadership all the time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use highwater_metadata::{ClusterImage, Unreachable, cut_off_partitions};
use highwater_types::{BrokerId, TopicPartition};
use tokio::time::Instant;

/// The time for which leadership stays after the first move. It doubles with each further move, up to
/// [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// A link is broken once its pings have failed for this long. By then, all links that broke with it are reported too,
/// because brokers pause for 1 s between pings. Clients wait for that pause, the ping's timeout of 3 s, and this time.
const BROKEN_AFTER: Duration = Duration::from_secs(2);
/// A link has recovered once no ping has failed for this long. So a flapping link stays broken.
const RECOVERED_AFTER: Duration = Duration::from_secs(8);

/// The leaders that brokers can't reach, as they report them, and the leaderships that were moved because of that.
#[derive(Debug, Default)]
pub(super) struct LeaderLinks {
    unreachable: Unreachable,
    /// Unlike `unreachable`, this also has brokers that lead nothing. A single ping is weak evidence, so it only keeps
    /// leadership from moving to a broker.
    unanswered_pings: Unreachable,
    /// From when to when pings have failed, for each pair of active brokers whose link has not recovered.
    failures: BTreeMap<(BrokerId, BrokerId), Range<Instant>>,
    /// See [`Self::update_isolated`].
    isolated: Option<BrokerId>,
    moved: BTreeMap<TopicPartition, LeadershipMove>,
}

/// The last time that a partition's leadership was moved because its leader was cut off.
#[derive(Debug, Clone, Copy)]
struct LeadershipMove {
    at: Instant,
    /// For this long leadership is not moved again, neither for another broken link nor back to the preferred
    /// leader.
    pause: Duration,
}

impl LeadershipMove {
    fn is_in_pause(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) < self.pause
    }

    /// Returns whether the last move is so long ago that the next one counts as the first, with the shortest
    /// pause.
    fn is_forgotten(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) >= self.pause * 4
    }
}

impl LeaderLinks {
    /// Notes the leaders that `broker` can't fetch from now, in place of those that it reported before. Returns
    /// whether they have changed.
    pub(super) fn set_unreachable(&mut self, broker: BrokerId, unreachable: BTreeSet<BrokerId>) -> bool {
        if unreachable.is_empty() && self.unreachable.is_empty() {
            return false;
        }
        let (before, others): (Unreachable, Unreachable) =
            self.unreachable.iter().partition(|(from, _)| *from == broker);
        let now: Unreachable = unreachable.into_iter().map(|to| (broker, to)).collect();
        let has_changed = now != before;
        self.unreachable = others.into_iter().chain(now).collect();
        has_changed
    }

    pub(super) fn unreachable(&self) -> &Unreachable {
        &self.unreachable
    }

    /// Notes the brokers that have not responded to the last ping of `broker`, in place of those that it reported
    /// before.
    pub(super) fn set_unanswered_pings(&mut self, broker: BrokerId, silent: &BTreeSet<BrokerId>) {
        self.unanswered_pings.retain(|(from, _)| *from != broker);
        self.unanswered_pings.extend(silent.iter().map(|to| (broker, *to)));
    }

    pub(super) fn unanswered_pings(&self) -> &Unreachable {
        &self.unanswered_pings
    }

    /// Returns the broker that is blamed for the broken links between active brokers: the one that has lost most peers.
    ///
    /// Either end of a single link may be at fault, and clients make progress without either of them. So the choice
    /// stays as it is, or falls on the one that does not respond.
    pub(super) fn update_isolated(&mut self, image: &ClusterImage, now: Instant) -> Option<BrokerId> {
        for link in &self.unanswered_pings {
            self.failures.entry(*link).or_insert(now..now).end = now;
        }
        self.failures.retain(|(from, to), failed| {
            image.is_active(*from) && image.is_active(*to) && now < failed.end + RECOVERED_AFTER
        });
        let mut lost_peers = BTreeMap::<BrokerId, BTreeSet<BrokerId>>::new();
        for &(from, to) in self.failures.keys() {
            lost_peers.entry(from).or_default().insert(to);
            lost_peers.entry(to).or_default().insert(from);
        }
        let broken = self.failures.iter().filter(|(_, failed)| failed.start + BROKEN_AFTER <= failed.end);
        let suspects = broken.flat_map(|(&(from, to), _)| [(from, false), (to, true)]);
        let blamed =
            suspects.max_by_key(|&(id, is_silent)| (lost_peers[&id].len(), self.isolated == Some(id), is_silent));
        self.isolated = blamed.map(|(id, _)| id);
        self.isolated
    }

    /// Returns whether the partition's preferred leader is isolated, or an in-sync replica can't reach it.
    pub(super) fn is_preferred_leader_cut_off(&self, image: &ClusterImage, tp: TopicPartition) -> bool {
        let Some((preferred, isr)) = image.partition(tp).and_then(|state| Some((state.replicas.first()?, &state.isr)))
        else {
            return false;
        };
        self.isolated == Some(*preferred) || isr.iter().any(|from| self.unanswered_pings.contains(&(*from, *preferred)))
    }

    /// Returns the partitions whose leadership has to move now, because their leaders are cut off. Counts them
    /// as moved.
    pub(super) fn take_cut_off_partitions(&mut self, image: &ClusterImage, now: Instant) -> BTreeSet<TopicPartition> {
        if self.unreachable.is_empty() {
            return BTreeSet::new();
        }
        self.moved.retain(|_, moved| !moved.is_forgotten(now));
        let mut due = cut_off_partitions(image, &self.unreachable);
        due.retain(|tp| !self.must_stay(*tp, now));
        for tp in &due {
            let pause = self.moved.get(tp).map_or(PAUSE_FIRST, |before| (before.pause * 2).min(PAUSE_MAX));
            self.moved.insert(*tp, LeadershipMove { at: now, pause });
        }
        due
    }

    /// Returns whether the partition's leadership was moved so recently that it must stay where it is.
    pub(super) fn must_stay(&self, tp: TopicPartition, now: Instant) -> bool {
        self.moved.get(&tp).is_some_and(|moved| moved.is_in_pause(now))
    }
}

#[cfg(test)]
mod tests {
    use highwater_metadata::{BrokerState, PartitionState, TopicState};
    use highwater_types::{BrokerEpoch, HostPort, IncarnationId, PartitionId, TopicId};

    use super::*;

    fn b(id: u32) -> BrokerId {
        BrokerId::new(id)
    }

    /// Returns an image of brokers 1, 2 and 3 with one partition, which `leader` leads.
    fn image(leader: u32) -> (ClusterImage, TopicPartition) {
        let mut image = ClusterImage::default();
        for id in 1..=3 {
            let endpoint = HostPort::new("127.0.0.1", 1);
            let broker = BrokerState {
                id: b(id),
                incarnation: IncarnationId::from_u128(id.into()),
                broker_epoch: BrokerEpoch::FIRST,
                client_endpoint: endpoint.clone(),
                internal_endpoint: endpoint,
                listeners: Vec::new(),
                rack: None,
                fenced: false,
                shutting_down: false,
                drained: false,
                served_epoch: BrokerEpoch::NONE,
                data_dirs: Default::default(),
                served_data_dirs: Default::default(),
                data_dir_lock: None,
                changed_at: None,
                partitions_max: None,
                feature_level: highwater_types::FeatureLevel::SUPPORTED,
            };
            image.brokers.insert(b(id), broker);
        }
        let replicas = vec![b(1), b(2), b(3)];
        let state =
            PartitionState { leadership: Some(b(leader)).into(), ..PartitionState::new(replicas.clone(), replicas) };
        let id = TopicId::from_u128(7);
        let topic = TopicState::new(id, "t".parse().unwrap(), vec![state], BTreeMap::new());
        image.topics.insert(id, topic.into());
        (image, TopicPartition::new(id, PartitionId::new(0)))
    }

    fn cut(links: &mut LeaderLinks, leader: u32) {
        for follower in (1..=3).filter(|id| *id != leader) {
            links.set_unreachable(b(follower), [b(leader)].into());
        }
    }

    #[test]
    fn a_report_counts_as_new_only_if_it_differs_from_the_last_one() {
        let mut links = LeaderLinks::default();
        assert!(!links.set_unreachable(b(2), BTreeSet::new()));
        assert!(links.set_unreachable(b(2), [b(1)].into()));
        assert!(!links.set_unreachable(b(2), [b(1)].into()));
        assert!(links.set_unreachable(b(2), BTreeSet::new()));
        assert!(links.unreachable().is_empty());
    }

    #[test]
    fn an_unstable_link_moves_leadership_less_and_less_often() {
        let start = Instant::now();
        let mut links = LeaderLinks::default();
        let (first, tp) = image(1);
        assert!(links.take_cut_off_partitions(&first, start).is_empty());
        cut(&mut links, 1);
        // In this test leadership goes back to broker 1 after each move, and broker 1 is cut off again.
        let moves = (0..1000).filter(|second| {
            let now = start + Duration::from_secs(*second);
            let moved = !links.take_cut_off_partitions(&first, now).is_empty();
            assert!(links.must_stay(tp, now));
            moved
        });
        assert_eq!(moves.collect::<Vec<u64>>(), [0, 30, 90, 210, 450, 930]);
    }

    #[test]
    fn a_cut_long_after_the_last_one_counts_as_the_first() {
        let start = Instant::now();
        let mut links = LeaderLinks::default();
        let (image, tp) = image(1);
        cut(&mut links, 1);
        assert_eq!(links.take_cut_off_partitions(&image, start), [tp].into());
        let later = start + PAUSE_FIRST * 4;
        assert_eq!(links.take_cut_off_partitions(&image, later), [tp].into());
        assert!(links.must_stay(tp, later + PAUSE_FIRST / 2) && !links.must_stay(tp, later + PAUSE_FIRST));
    }

    #[test]
    fn a_preferred_leader_is_cut_off_while_an_in_sync_replica_gets_no_response_from_it() {
        let ((image, tp), mut links) = (image(2), LeaderLinks::default());
        let preferred = image.partition(tp).unwrap().replicas[0];
        for (from, silent, is_cut_off) in [(9, vec![preferred], false), (3, vec![preferred], true), (3, vec![], false)]
        {
            links.set_unanswered_pings(b(from), &silent.into_iter().collect());
            assert_eq!(links.is_preferred_leader_cut_off(&image, tp), is_cut_off);
        }
    }

    #[test]
    fn a_link_is_broken_after_two_seconds_of_failures_and_not_after_one_lost_ping() {
        let (start, (image, _)) = (Instant::now(), image(2));
        let blamed_at = |failing_ms: u64| {
            let mut links = LeaderLinks::default();
            (0..10_000).step_by(250).find(|ms| {
                let silent = if *ms < failing_ms { BTreeSet::from([b(2)]) } else { BTreeSet::new() };
                links.set_unanswered_pings(b(1), &silent);
                links.update_isolated(&image, start + Duration::from_millis(*ms)).is_some()
            })
        };
        assert_eq!(blamed_at(1_500), None);
        assert_eq!(blamed_at(u64::MAX), Some(2_000));
    }

    #[test]
    fn lasting_ping_failures_isolate_the_broker_that_has_lost_most_peers() {
        let start = Instant::now();
        let ((mut image, tp), mut links) = (image(2), LeaderLinks::default());
        links.set_unanswered_pings(b(1), &[b(2)].into());
        assert_eq!(links.update_isolated(&image, start), None);
        links.set_unanswered_pings(b(1), &[b(2), b(3)].into());
        assert_eq!(links.update_isolated(&image, start + BROKEN_AFTER), Some(b(1)));
        assert!(links.is_preferred_leader_cut_off(&image, tp));
        links.set_unanswered_pings(b(1), &[b(2)].into());
        assert_eq!(links.update_isolated(&image, start + BROKEN_AFTER), Some(b(1)), "the choice is stable");
        for fenced in [true, false] {
            image.brokers.get_mut(&b(2)).unwrap().fenced = fenced;
            assert_eq!(links.update_isolated(&image, start + BROKEN_AFTER), None, "broker 2 was down");
        }
        let later = start + BROKEN_AFTER + RECOVERED_AFTER;
        assert_eq!(links.update_isolated(&image, later), Some(b(2)));
        links.set_unanswered_pings(b(1), &BTreeSet::new());
        assert_eq!(links.update_isolated(&image, later + RECOVERED_AFTER / 2), Some(b(2)), "the link may be flapping");
        assert_eq!(links.update_isolated(&image, later + RECOVERED_AFTER), None);
    }
}
