//! Decides which brokers are alive, for the active controller. No I/O: time is an argument.
//!
//! A closed stream usually means that the broker's process has died. The broker gets a short grace period to
//! connect again, and is fenced after it. A broker whose stream is open but silent is fenced after the session
//! timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_metadata::{ClusterImage, FenceCause, FenceReason, ReplicaReport, Unreachable};
use highwater_types::{BrokerEpoch, BrokerId, MetadataVersion, TopicPartition};
use tokio::time::Instant;

/// Identifies one stream of a broker. A broker that reconnects has a new stream, and the end of the old one
/// must not count for the new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionId(pub u64);

#[derive(Debug)]
pub(crate) struct LivenessTracker {
    timeout: Duration,
    grace: Duration,
    /// A stream that closes before this time does not show that its broker died. This controller was paused, so live
    /// brokers have closed their streams too.
    reconnecting_until: Instant,
    brokers: BTreeMap<BrokerId, BrokerLiveness>,
}

#[derive(Debug)]
struct BrokerLiveness {
    broker_epoch: BrokerEpoch,
    connection: Option<ConnectionId>,
    /// The time at which the broker is fenced unless it is heard before. `None`: it has passed, and the broker
    /// was fenced.
    deadline: Option<Instant>,
    /// Why the broker counts as gone if its deadline passes.
    cause: FenceCause,
    /// The time of the last heartbeat, or of the end of the last stream. `None`: this controller has had neither.
    heard_at: Option<Instant>,
    /// The first registration since the last heartbeat. A broker that gets no responses registers again and again, and
    /// that must not prolong its session.
    registered_at: Option<Instant>,
    /// The metadata version that the broker must have applied before it is unfenced.
    version_needed: MetadataVersion,
    /// The broker's last report of replicas that it can't serve. `None`: no report yet.
    storage: Option<Vec<(TopicPartition, ReplicaReport)>>,
}

impl LivenessTracker {
    /// Begins when this controller becomes active. Every unfenced broker gets a whole session timeout to
    /// connect to it.
    pub(crate) fn new(image: &ClusterImage, timeout: Duration, grace: Duration, now: Instant) -> Self {
        let mut this = Self { timeout, grace, reconnecting_until: now, brokers: BTreeMap::new() };
        this.watch_unfenced(image, now);
        this
    }

    /// Gives a session timeout to each unfenced broker that has no deadline. Needed whenever `image` has changes of
    /// another controller: that one may have unfenced a broker, and this one's command to fence one may be lost.
    pub(crate) fn watch_unfenced(&mut self, image: &ClusterImage, now: Instant) {
        for broker in image.brokers.values().filter(|broker| !broker.fenced) {
            let session = match self.brokers.remove(&broker.id) {
                Some(known) if known.broker_epoch >= broker.broker_epoch => known,
                _ => BrokerLiveness {
                    broker_epoch: broker.broker_epoch,
                    connection: None,
                    deadline: None,
                    cause: FenceCause::Silent,
                    heard_at: None,
                    registered_at: None,
                    version_needed: image.version,
                    storage: None,
                },
            };
            let deadline = session.deadline.or(Some(now + self.timeout));
            self.brokers.insert(broker.id, BrokerLiveness { deadline, ..session });
        }
    }

    /// Notes that a broker has registered over a new stream. `version` is the metadata version of its
    /// registration. Ignores streams of an earlier broker epoch.
    pub(crate) fn on_opened(
        &mut self,
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
        connection: ConnectionId,
        version: MetadataVersion,
        now: Instant,
    ) {
        if self.brokers.get(&broker).is_some_and(|known| known.broker_epoch > broker_epoch) {
            return;
        }
        let known = self.brokers.get(&broker).filter(|known| known.broker_epoch == broker_epoch);
        let registered_at = known.and_then(|known| known.deadline.and(known.registered_at)).unwrap_or(now);
        let session = BrokerLiveness {
            broker_epoch,
            connection: Some(connection),
            deadline: Some(self.reconnecting_until.max(registered_at + self.timeout)),
            registered_at: Some(registered_at),
            cause: FenceCause::Silent,
            heard_at: Some(now),
            version_needed: version,
            storage: None,
        };
        self.brokers.insert(broker, session);
    }

    /// Notes a heartbeat. Returns false if it came over an old stream of the broker.
    pub(crate) fn on_heartbeat(&mut self, broker: BrokerId, connection: ConnectionId, now: Instant) -> bool {
        match self.brokers.get_mut(&broker) {
            Some(session) if session.connection == Some(connection) => {
                session.deadline = Some(now + self.timeout);
                session.heard_at = Some(now);
                session.registered_at = None;
                true
            }
            _ => false,
        }
    }

    /// Notes that a stream was closed. If it was the broker's current one, the broker's grace period begins.
    pub(crate) fn on_closed(&mut self, broker: BrokerId, connection: ConnectionId, now: Instant) {
        let reconnected_by = self.reconnecting_until.max(now + self.grace);
        if let Some(session) = self.brokers.get_mut(&broker)
            && session.connection == Some(connection)
        {
            session.connection = None;
            session.cause = FenceCause::ConnectionClosed;
            session.heard_at = Some(now);
            session.deadline = session.deadline.map(|deadline| deadline.min(reconnected_by));
        }
    }

    /// Notes that the broker rejected a connection. Has no effect on a broker that has an open stream: it may
    /// listen on another port now.
    pub(crate) fn on_connection_refused(&mut self, broker: BrokerId, broker_epoch: BrokerEpoch, now: Instant) {
        if let Some(session) = self.brokers.get_mut(&broker)
            && session.broker_epoch == broker_epoch
            && session.connection.is_none()
        {
            session.cause = FenceCause::ConnectionClosed;
            session.deadline = session.deadline.map(|deadline| deadline.min(now + self.grace));
        }
    }

    /// Returns the brokers that have no open stream.
    pub(crate) fn disconnected(&self) -> Vec<BrokerId> {
        self.brokers.iter().filter(|(_, session)| session.connection.is_none()).map(|(id, _)| *id).collect()
    }

    pub(crate) fn broker_epoch(&self, broker: BrokerId) -> Option<BrokerEpoch> {
        self.brokers.get(&broker).map(|session| session.broker_epoch)
    }

    /// Returns whether a broker that has applied `version` may be unfenced.
    pub(crate) fn has_caught_up(&self, broker: BrokerId, version: MetadataVersion) -> bool {
        self.brokers.get(&broker).is_some_and(|session| session.deadline.is_some() && version >= session.version_needed)
    }

    /// Notes the broker's report of replicas that it can't serve. Returns whether it differs from the last one.
    pub(crate) fn update_storage_report(
        &mut self,
        broker: BrokerId,
        storage: &[(TopicPartition, ReplicaReport)],
    ) -> bool {
        match self.brokers.get_mut(&broker) {
            Some(session) if session.storage.as_deref() != Some(storage) => {
                session.storage = Some(storage.to_vec());
                true
            }
            _ => false,
        }
    }

    /// Forgets the reports of all brokers, because the commands that followed from them may not have been
    /// committed. The next heartbeat of each broker counts as a new report, and no broker is unfenced before
    /// that.
    pub(crate) fn forget_storage_reports(&mut self) {
        self.brokers.values_mut().for_each(|session| session.storage = None);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.brokers.values().filter_map(|session| session.deadline).min()
    }

    /// Returns the brokers that have to be fenced because their time has passed, each of them once. They must apply the
    /// version after `image` before they are unfenced.
    ///
    /// A broker that is fenced already needs no newer version: nothing is written for it, so there may never be one.
    pub(crate) fn take_expired(&mut self, image: &ClusterImage, now: Instant) -> Vec<(BrokerId, BrokerEpoch)> {
        let mut expired = Vec::new();
        for (broker, session) in &mut self.brokers {
            if session.deadline.is_some_and(|deadline| deadline <= now) {
                session.deadline = None;
                if image
                    .broker(*broker)
                    .is_some_and(|state| state.broker_epoch == session.broker_epoch && !state.fenced)
                {
                    session.version_needed = image.version.plus(1);
                    expired.push((*broker, session.broker_epoch));
                }
            }
        }
        expired
    }

    /// Returns whether a broker has been silent for half of its session timeout, and is not the only one that is lost.
    /// A broker that has never connected counts only if none has: the previous controller may have lost it too.
    pub(crate) fn have_several_fallen_silent(
        &self,
        image: &ClusterImage,
        unanswered_pings: &Unreachable,
        now: Instant,
    ) -> bool {
        let has_heard_none = self.brokers.values().all(|session| session.heard_at.is_none());
        let is_silent = |session: &&BrokerLiveness| {
            (session.connection.is_some() || (has_heard_none && session.cause == FenceCause::Silent))
                && session.deadline.is_some_and(|at| at <= now + self.timeout / 2)
        };
        let silent = self.brokers.values().filter(is_silent).count();
        silent > 0 && silent + self.count_unreachable(image, unanswered_pings) > 1
    }

    pub(crate) fn are_several_unreachable(&self, image: &ClusterImage, unanswered_pings: &Unreachable) -> bool {
        self.count_unreachable(image, unanswered_pings) > 1
    }

    /// Counts the fenced brokers that may be running without reaching this controller: a connected broker gets their
    /// responses to pings. If no broker is connected, that holds for each one that was fenced in this term.
    fn count_unreachable(&self, image: &ClusterImage, unanswered_pings: &Unreachable) -> usize {
        let connected = self.brokers.iter().filter(|(_, session)| session.connection.and(session.deadline).is_some());
        let connected: Vec<BrokerId> = connected.map(|(id, _)| *id).collect();
        let may_run = |id: BrokerId| match connected[..] {
            [] => self.brokers.contains_key(&id),
            _ => connected.iter().any(|witness| !unanswered_pings.contains(&(*witness, id))),
        };
        let fenced = image.brokers.values().filter(|broker| broker.fenced && !broker.shutting_down);
        fenced.filter(|broker| !connected.contains(&broker.id) && may_run(broker.id)).count()
    }

    /// Returns why a broker whose time has passed counts as gone.
    pub(crate) fn fence_reason(&self, broker: BrokerId, now: Instant) -> Option<FenceReason> {
        let session = self.brokers.get(&broker)?;
        let unheard = session.heard_at.map(|heard_at| now.saturating_duration_since(heard_at));
        let unheard_ms = unheard.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        Some(FenceReason { cause: session.cause, unheard_ms })
    }

    /// Gives every broker that is not fenced a new session timeout, whether it has a stream or not. Called after
    /// this controller itself was paused: it could not hear the brokers, and they could not connect.
    pub(crate) fn extend_deadlines(&mut self, now: Instant) {
        self.reconnecting_until = now + self.timeout;
        for session in self.brokers.values_mut() {
            session.deadline = session.deadline.map(|deadline| deadline.max(self.reconnecting_until));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);
    const GRACE: Duration = Duration::from_millis(100);
    const BROKER: BrokerId = BrokerId::new(1);
    const EPOCH: BrokerEpoch = BrokerEpoch::new(5);
    const OLD: ConnectionId = ConnectionId(1);
    const NEW: ConnectionId = ConnectionId(2);

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn known() -> ClusterImage {
        let endpoint = highwater_types::HostPort::new("127.0.0.1", 1);
        let broker = highwater_metadata::BrokerState {
            id: BROKER,
            incarnation: highwater_types::IncarnationId::from_u128(1),
            broker_epoch: EPOCH,
            client_endpoint: endpoint.clone(),
            internal_endpoint: endpoint,
            listeners: Vec::new(),
            partitions_max: None,
            feature_level: highwater_types::FeatureLevel::SUPPORTED,
            rack: None,
            fenced: false,
            shutting_down: false,
            drained: false,
            served_epoch: BrokerEpoch::NONE,
            data_dirs: Default::default(),
            served_data_dirs: Default::default(),
            data_dir_lock: None,
            changed_at: None,
        };
        let mut image = ClusterImage::default();
        image.brokers.insert(BROKER, broker);
        image
    }

    fn known_at(version: u64, fenced: bool) -> ClusterImage {
        let mut image = known();
        image.version = MetadataVersion::new(version);
        image.brokers.values_mut().for_each(|broker| broker.fenced = fenced);
        image
    }

    fn opened(now: Instant) -> LivenessTracker {
        let mut sessions = LivenessTracker::new(&ClusterImage::default(), TIMEOUT, GRACE, now);
        sessions.on_opened(BROKER, EPOCH, OLD, MetadataVersion::new(7), now);
        sessions
    }

    #[tokio::test]
    async fn a_closed_stream_expires_after_the_grace_and_a_silent_one_after_the_timeout() {
        let now = Instant::now();
        let mut silent = opened(now);
        assert!(silent.take_expired(&known(), now + TIMEOUT - ms(1)).is_empty());
        assert_eq!(silent.take_expired(&known(), now + TIMEOUT), [(BROKER, EPOCH)]);
        assert!(silent.take_expired(&known(), now + TIMEOUT * 2).is_empty(), "once");

        let mut closed = opened(now);
        closed.on_closed(BROKER, OLD, now);
        assert!(closed.take_expired(&known(), now + GRACE - ms(1)).is_empty());
        assert_eq!(closed.take_expired(&known(), now + GRACE), [(BROKER, EPOCH)]);
    }

    #[tokio::test]
    async fn a_closed_or_rejected_connection_is_told_from_silence() {
        let now = Instant::now();
        let reason = |sessions: &LivenessTracker, at| sessions.fence_reason(BROKER, at).unwrap();
        let mut sessions = opened(now);
        assert!(sessions.on_heartbeat(BROKER, OLD, now + ms(50)));
        let silent = FenceReason { cause: FenceCause::Silent, unheard_ms: Some(3000) };
        assert_eq!(reason(&sessions, now + ms(50) + TIMEOUT), silent);
        sessions.on_closed(BROKER, OLD, now + ms(60));
        let closed = FenceReason { cause: FenceCause::ConnectionClosed, unheard_ms: Some(100) };
        assert_eq!(reason(&sessions, now + ms(60) + GRACE), closed);
        sessions.on_opened(BROKER, EPOCH, NEW, MetadataVersion::new(7), now + ms(70));
        assert_eq!(reason(&sessions, now + ms(70) + TIMEOUT), silent, "the broker came back");

        let mut sessions = LivenessTracker::new(&known(), TIMEOUT, GRACE, now);
        let unknown = FenceReason { cause: FenceCause::Silent, unheard_ms: None };
        assert_eq!(reason(&sessions, now + TIMEOUT), unknown, "it has not connected to this controller");
        sessions.on_connection_refused(BROKER, EPOCH, now);
        let rejected = FenceReason { cause: FenceCause::ConnectionClosed, unheard_ms: None };
        assert_eq!(reason(&sessions, now + GRACE), rejected);
    }

    #[tokio::test]
    async fn a_broker_that_comes_back_within_the_grace_is_not_fenced_by_the_end_of_its_old_stream() {
        let now = Instant::now();
        let mut sessions = opened(now);
        sessions.on_opened(BROKER, EPOCH, NEW, MetadataVersion::new(7), now);
        sessions.on_closed(BROKER, OLD, now + ms(1));
        assert!(!sessions.on_heartbeat(BROKER, OLD, now + ms(2)), "the old stream is no sign of life");
        assert!(sessions.take_expired(&known(), now + ms(500)).is_empty());
        // A stream of an earlier broker epoch can't replace the current one.
        sessions.on_opened(BROKER, BrokerEpoch::new(4), ConnectionId(3), MetadataVersion::ZERO, now);
        assert!(sessions.on_heartbeat(BROKER, NEW, now + ms(600)));
    }

    #[tokio::test]
    async fn a_broker_that_rejects_connections_expires_after_the_grace_unless_it_has_a_stream() {
        let now = Instant::now();
        let mut sessions = opened(now);
        sessions.on_connection_refused(BROKER, EPOCH, now);
        assert!(sessions.take_expired(&known(), now + TIMEOUT - ms(1)).is_empty(), "it has a stream");

        let mut sessions = LivenessTracker::new(&known(), TIMEOUT, GRACE, now);
        sessions.on_connection_refused(BROKER, BrokerEpoch::new(4), now);
        assert!(sessions.take_expired(&known(), now + GRACE).is_empty(), "that was another incarnation");
        sessions.on_connection_refused(BROKER, EPOCH, now);
        assert_eq!(sessions.take_expired(&known(), now + GRACE), [(BROKER, EPOCH)]);
    }

    #[tokio::test]
    async fn a_fenced_broker_is_unfenced_only_after_it_has_applied_the_metadata_that_fenced_it() {
        let now = Instant::now();
        let mut sessions = opened(now);
        assert!(!sessions.has_caught_up(BROKER, MetadataVersion::new(6)));
        assert!(sessions.has_caught_up(BROKER, MetadataVersion::new(7)));
        sessions.take_expired(&known_at(8, false), now + TIMEOUT);
        assert!(!sessions.has_caught_up(BROKER, MetadataVersion::new(9)), "and not before it is heard again");
        assert!(sessions.on_heartbeat(BROKER, OLD, now + TIMEOUT));
        assert!(!sessions.has_caught_up(BROKER, MetadataVersion::new(8)));
        assert!(sessions.has_caught_up(BROKER, MetadataVersion::new(9)));
    }

    #[tokio::test]
    async fn a_fenced_broker_that_stalls_does_not_wait_for_metadata_that_never_comes() {
        let now = Instant::now();
        // The broker stalls after its registration, or again after a heartbeat that was too early to unfence it.
        for was_online in [false, true] {
            let mut sessions = opened(now);
            let fenced = known_at(7 + u64::from(was_online), true);
            if was_online {
                assert_eq!(sessions.take_expired(&known_at(7, false), now + TIMEOUT), [(BROKER, EPOCH)]);
                assert!(sessions.on_heartbeat(BROKER, OLD, now + TIMEOUT));
            }
            assert!(sessions.take_expired(&fenced, now + TIMEOUT * 2).is_empty());
            assert!(sessions.on_heartbeat(BROKER, OLD, now + TIMEOUT * 2));
            assert!(sessions.has_caught_up(BROKER, fenced.version), "{was_online}");
        }
    }

    #[tokio::test]
    async fn a_dead_broker_is_fenced_although_another_controller_has_interfered() {
        let now = Instant::now();
        let mut with_lost_command = opened(now);
        assert_eq!(with_lost_command.take_expired(&known(), now + TIMEOUT), [(BROKER, EPOCH)]);
        let unfenced_elsewhere = LivenessTracker::new(&ClusterImage::default(), TIMEOUT, GRACE, now);
        for mut sessions in [with_lost_command, unfenced_elsewhere] {
            sessions.watch_unfenced(&known(), now + TIMEOUT);
            assert_eq!(sessions.take_expired(&known(), now + TIMEOUT * 2), [(BROKER, EPOCH)]);
        }
    }

    #[tokio::test]
    async fn a_storage_report_counts_as_new_once_and_again_after_reports_were_forgotten() {
        let mut sessions = opened(Instant::now());
        let tp = TopicPartition::new(highwater_types::TopicId::from_u128(7), highwater_types::PartitionId::new(0));
        let report = [(tp, ReplicaReport { possibly_truncated: true, ..ReplicaReport::default() })];
        assert!(sessions.update_storage_report(BROKER, &report));
        assert!(!sessions.update_storage_report(BROKER, &report));
        sessions.forget_storage_reports();
        assert!(sessions.update_storage_report(BROKER, &report));
    }

    #[tokio::test]
    async fn a_controller_that_was_paused_does_not_fence_brokers_that_it_could_not_hear() {
        let now = Instant::now();
        let mut sessions = opened(now);
        sessions.extend_deadlines(now + TIMEOUT * 3);
        assert!(sessions.take_expired(&known(), now + TIMEOUT * 3).is_empty());
        assert_eq!(sessions.take_expired(&known(), now + TIMEOUT * 4), [(BROKER, EPOCH)]);
    }

    #[tokio::test]
    async fn after_a_pause_of_the_controller_brokers_without_a_stream_have_time_to_connect() {
        let now = Instant::now();
        let resumed = now + TIMEOUT * 3;
        // The broker has not connected to this controller yet.
        let unconnected = LivenessTracker::new(&known(), TIMEOUT, GRACE, now);
        // Its stream was closed before the pause.
        let mut closed_before = opened(now);
        closed_before.on_closed(BROKER, OLD, now);
        // It closed its stream during the pause, because the controller was silent.
        let closed_meanwhile = opened(now);
        for (mut sessions, closes) in [(unconnected, false), (closed_before, false), (closed_meanwhile, true)] {
            sessions.extend_deadlines(resumed);
            if closes {
                sessions.on_closed(BROKER, OLD, resumed);
            }
            assert!(sessions.take_expired(&known(), resumed + TIMEOUT - ms(1)).is_empty(), "{closes}");
            // A broker whose port refuses connections has died.
            sessions.on_connection_refused(BROKER, EPOCH, resumed);
            assert_eq!(sessions.take_expired(&known(), resumed + GRACE), [(BROKER, EPOCH)]);
        }
    }

    #[tokio::test]
    async fn a_controller_suspects_itself_only_if_several_open_streams_fall_silent() {
        let now = Instant::now();
        let other = BrokerId::new(2);
        let mut sessions = opened(now);
        assert!(!sessions.have_several_fallen_silent(&known(), &Unreachable::new(), now + TIMEOUT));
        sessions.on_opened(other, EPOCH, NEW, MetadataVersion::ZERO, now + ms(500));
        assert!(sessions.have_several_fallen_silent(&known(), &Unreachable::new(), now + TIMEOUT));
        sessions.on_heartbeat(other, NEW, now + TIMEOUT - ms(500));
        assert!(!sessions.have_several_fallen_silent(&known(), &Unreachable::new(), now + TIMEOUT));
        sessions.on_closed(other, NEW, now + TIMEOUT);
        assert!(
            !sessions.have_several_fallen_silent(&known(), &Unreachable::new(), now + TIMEOUT),
            "the other broker has died"
        );
    }

    #[tokio::test]
    async fn fenced_brokers_are_unreachable_only_while_they_may_be_running() {
        let now = Instant::now();
        let [two, three] = [2, 3].map(BrokerId::new);
        let mut image = known_at(8, true);
        for id in [two, three] {
            image.brokers.insert(id, highwater_metadata::BrokerState { id, ..image.brokers[&BROKER].clone() });
        }
        let all_respond = Unreachable::new();
        let mut sessions = opened(now);
        assert!(sessions.are_several_unreachable(&image, &all_respond));
        assert!(!sessions.are_several_unreachable(&image, &[(BROKER, three)].into()), "broker 3 is dead");
        sessions.on_opened(two, EPOCH, NEW, MetadataVersion::ZERO, now);
        assert!(!sessions.are_several_unreachable(&image, &all_respond));
        sessions.on_closed(BROKER, OLD, now);
        sessions.on_closed(two, NEW, now);
        assert!(sessions.are_several_unreachable(&image, &all_respond), "all streams were reset");
        let successor = LivenessTracker::new(&image, TIMEOUT, GRACE, now);
        assert!(!successor.are_several_unreachable(&image, &all_respond));
    }

    #[tokio::test]
    async fn a_controller_suspects_itself_if_it_hears_no_broker_or_loses_a_second_one() {
        let (now, other, all_respond) = (Instant::now(), BrokerId::new(2), Unreachable::new());
        let mut image = known();
        image.brokers.insert(other, highwater_metadata::BrokerState { id: other, ..image.brokers[&BROKER].clone() });
        let elected = LivenessTracker::new(&image, TIMEOUT, GRACE, now);
        assert!(elected.have_several_fallen_silent(&image, &all_respond, now + TIMEOUT));
        image.brokers.get_mut(&other).unwrap().fenced = true;
        assert!(opened(now).have_several_fallen_silent(&image, &all_respond, now + TIMEOUT));
        let other_is_dead = [(BROKER, other)].into();
        assert!(!opened(now).have_several_fallen_silent(&image, &other_is_dead, now + TIMEOUT));
    }

    #[tokio::test]
    async fn registrations_without_a_heartbeat_do_not_prolong_a_session() {
        let now = Instant::now();
        let mut sessions = opened(now);
        sessions.on_opened(BROKER, EPOCH, NEW, MetadataVersion::ZERO, now + TIMEOUT / 2);
        assert_eq!(sessions.next_deadline(), Some(now + TIMEOUT));
        sessions.on_heartbeat(BROKER, NEW, now + TIMEOUT / 2);
        sessions.on_opened(BROKER, EPOCH, OLD, MetadataVersion::ZERO, now + TIMEOUT);
        assert_eq!(sessions.next_deadline(), Some(now + TIMEOUT * 2));
    }
}
