//! The work of an active controller, from the moment it takes over until it steps aside.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{
    AdminCommand, Availability, ClusterImage, Command, CommandResponse, DecisionInputs, Election, LogPresence,
    NodeCommand, ReplicaReport, decide_with, next_preferred_returns,
};
use highwater_proto::v1;
use highwater_types::{BrokerId, ControllerId, ErrorCode, HostPort, MetadataVersion, TimestampMs};
use openraft::errors::{ClientWriteError, RaftError};
use openraft::rt::WatchReceiver;
use tokio::time::Instant;

use super::balancing::{self, Balancing};
use super::election_timer::ElectionTimer;
use super::links::LeaderLinks;
use super::pauses::PauseDetector;
use super::probe::PortProbes;
use super::queue::{AppliedCommand, Heartbeat, Proposal, SessionEvent, outcome_unknown};
use super::rivals::Rivals;
use super::sessions::LivenessTracker;
use super::{ActiveLoop, Role, not_active};
use crate::raft::MetadataChange;

/// The most commands whose records go into one Raft entry.
const COMMANDS_PER_ENTRY_MAX: usize = 512;
/// The number of records from which no further command is added to an entry. The last command may exceed it.
const RECORDS_PER_ENTRY_MAX: usize = 4096;

/// The number of partitions that return to the same preferred leader at a time.
const PREFERRED_RETURNS_MAX: usize = 30;
/// The interval in which partitions return to their preferred leaders while there are more than
/// [`PREFERRED_RETURNS_MAX`].
const PREFERRED_RETURNS_INTERVAL: Duration = Duration::from_secs(1);

/// The state of this controller while it is the active one; see [`Role`].
pub(super) struct ActiveTerm {
    term: u64,
    began_at: Instant,
    /// The cluster image with all committed records applied.
    image: Arc<ClusterImage>,
    /// The metadata record that begins this term is committed.
    term_has_begun: bool,
    sessions: LivenessTracker,
    rivals: Rivals,
    links: LeaderLinks,
    balancing: Balancing,
    elections: ElectionTimer,
    probes: PortProbes,
    /// The commands for the next entries: those of this controller itself, and those that did not fit into the last
    /// one.
    own_commands: Vec<Proposal>,
    pauses: PauseDetector,
}

/// The error for a controller that is not the active one any more, or not sure of it.
struct Deposed;

impl ActiveTerm {
    pub(super) fn new(controller: &ActiveLoop, term: u64) -> Self {
        let image = controller.applied.image();
        let config = &controller.config;
        let grace = config.fence_grace();
        let now = Instant::now();
        let sessions = LivenessTracker::new(&image, config.session_timeout(), grace, now);
        let probes = PortProbes::start(&image, &controller.net, grace);
        Self {
            term,
            began_at: now,
            image,
            term_has_begun: false,
            sessions,
            rivals: Rivals::new(config.session_timeout() / 4),
            links: LeaderLinks::default(),
            balancing: Balancing::default(),
            elections: ElectionTimer::new(Duration::from_millis(config.settings.replica_wait_ms)),
            probes,
            own_commands: Vec::new(),
            pauses: PauseDetector::new(config.session_timeout() / 2, now),
        }
    }

    /// Runs until this controller steps aside or stops.
    pub(super) async fn run(mut self, controller: &mut ActiveLoop, role: Role) {
        tracing::info!(controller = %controller.me, term = self.term, "this controller is now the active one");
        if self.serve(controller, role).await.is_err() {
            tracing::info!(
                controller = %controller.me,
                term = self.term,
                "this controller is no longer active"
            );
        }
        controller.balancer_pause.send_replace(None);
        controller.isolated_broker.send_replace(None);
        for proposal in self.own_commands {
            proposal.reject(v1::Error::new(ErrorCode::NotController, "this controller is no longer active"));
        }
    }

    async fn serve(&mut self, controller: &mut ActiveLoop, role: Role) -> Result<(), Deposed> {
        if controller.config.settings.rebuild_from_survivors {
            // Brokers do not notice the loss of a change that they have not stored.
            self.propose(NodeCommand::PauseDeletion);
        }
        self.register_cluster(controller).await?;
        controller.role.send_replace(role);
        let mut metrics = controller.raft.metrics();
        let mut stopping = controller.stopping.clone();
        // With this timer the loop runs often, so that a long gap shows a pause of the process.
        let mut next_check = Instant::now();
        let preferred = Duration::from_millis(controller.config.settings.preferred_leader_interval_ms);
        let mut preferred_deadline = (!preferred.is_zero()).then(|| Instant::now() + preferred);
        let balances = controller.config.settings.auto_balance;
        let mut balance_deadline = balances.then(|| Instant::now() + balancing::INTERVAL);
        loop {
            if *stopping.borrow() {
                return Ok(());
            }
            if controller.leading_term(&metrics.borrow_and_update()) != Some(self.term) {
                return Err(Deposed);
            }
            let deadlines = [self.sessions.next_deadline(), preferred_deadline, balance_deadline, Some(next_check)];
            let (mut first_event, mut proposals) = (None, Vec::new());
            tokio::select! {
                biased;
                _ = stopping.changed() => return Ok(()),
                (broker, epoch) = self.probes.next_rejected() => {
                    self.sessions.on_connection_refused(broker, epoch, Instant::now());
                }
                Some(proposal) = controller.commands.recv() => proposals.push(proposal),
                Some(event) = controller.events.recv() => first_event = Some(event),
                () = sleep_until(deadlines.into_iter().flatten().min()) => {}
                changed = metrics.changed() => changed.map_err(|_| Deposed)?,
            }
            // Each round does everything that is due, because under load a command or an event is always waiting.
            // Events come before deadlines: a heartbeat that waits here has arrived in time.
            self.check_own_pause(controller);
            while let Some(event) = first_event.take().or_else(|| controller.events.try_recv().ok()) {
                self.on_session_event(event);
            }
            let now = Instant::now();
            let is_due = |deadline: Option<Instant>| deadline.is_some_and(|deadline| deadline <= now);
            if is_due(self.sessions.next_deadline()) {
                // The successor has never heard these brokers, so it fences them if they are really gone.
                let are_silent =
                    self.sessions.have_several_fallen_silent(&self.image, self.links.unanswered_pings(), now);
                if are_silent && controller.hand_over_for_brokers().await {
                    return Err(Deposed);
                }
                self.fence_expired_brokers();
            }
            if is_due(preferred_deadline) {
                let has_more = self.restore_preferred_leaders();
                preferred_deadline =
                    Some(now + if has_more { preferred.min(PREFERRED_RETURNS_INTERVAL) } else { preferred });
            }
            if is_due(balance_deadline) {
                balance_deadline = Some(now + balancing::INTERVAL);
                let time = TimestampMs::new(controller.clocks.cluster_time_ms());
                let moves = self.balancing.next_command(&self.image, time);
                controller.balancer_pause.send_replace(self.balancing.obstacle());
                self.own_commands.extend(moves.map(Proposal::internal));
            }
            if next_check <= now {
                next_check = now + controller.config.session_timeout() / 8;
                self.time_out_elections();
                self.leave_isolated_broker(controller);
                let are_lost = self.sessions.are_several_unreachable(&self.image, self.links.unanswered_pings());
                if controller.self_check.note_unreachable(are_lost, now) && controller.hand_over_for_brokers().await {
                    return Err(Deposed);
                }
            }
            self.decide_and_commit(controller, proposals).await?;
        }
    }

    /// Writes the cluster's id and the addresses of all controllers into the metadata, where they are missing
    /// or have changed.
    async fn register_cluster(&mut self, controller: &mut ActiveLoop) -> Result<(), Deposed> {
        if self.image.cluster_id.is_empty() {
            let cluster_id = controller.config.settings.cluster_id.clone();
            self.own_commands.push(Proposal::internal(NodeCommand::CreateCluster { cluster_id }));
        }
        let membership = controller.raft.metrics().borrow_watched().membership_config.clone();
        let membership = membership.membership();
        let voters: BTreeSet<ControllerId> = membership.voter_ids().map(ControllerId::new).collect();
        for id in &voters {
            let Some(node) = membership.get_node(&id.get()) else { continue };
            let endpoint = HostPort::new(node.host.clone(), node.port);
            if self.image.controllers.get(id).is_none_or(|known| known.endpoint != endpoint) {
                self.own_commands.push(Proposal::internal(NodeCommand::AddController { controller: *id, endpoint }));
            }
        }
        for id in self.image.controllers.keys().filter(|id| !voters.contains(id)) {
            self.own_commands.push(Proposal::internal(NodeCommand::RemoveController { controller: *id }));
        }
        self.decide_and_commit(controller, Vec::new()).await
    }

    fn propose(&mut self, command: impl Into<Command>) {
        self.own_commands.push(Proposal::internal(command));
    }

    fn on_session_event(&mut self, event: SessionEvent) {
        let now = Instant::now();
        match event {
            SessionEvent::Opened { broker, broker_epoch, connection, version } => {
                self.sessions.on_opened(broker, broker_epoch, connection, version, now);
                // The broker's first heartbeat names the leaders that it can't reach.
                self.links.set_unreachable(broker, BTreeSet::new());
            }
            SessionEvent::Heartbeat { broker, connection, heartbeat } => {
                if self.sessions.on_heartbeat(broker, connection, now) {
                    self.on_heartbeat(broker, *heartbeat);
                }
            }
            SessionEvent::Closed { broker, connection } => self.sessions.on_closed(broker, connection, now),
        }
    }

    fn on_heartbeat(&mut self, broker: BrokerId, mut heartbeat: Heartbeat) {
        // The broker states its disks and its traffic again only if they change.
        if let Some(disks) = heartbeat.disks.take() {
            self.balancing.disks.set(broker, disks);
        }
        if let Some(traffic) = heartbeat.traffic.take() {
            self.balancing.traffic.set(broker, traffic);
        }
        self.balancing.balancer.set_internal_replication_factor(broker, heartbeat.internal_replication_factor);
        self.links.set_unanswered_pings(broker, &heartbeat.unanswered_pings);
        let Some(broker_epoch) = self.sessions.broker_epoch(broker) else { return };
        let Some(state) = self.image.broker(broker).filter(|state| state.broker_epoch == broker_epoch).cloned() else {
            return;
        };
        let Heartbeat { metadata_version, wants_shutdown, log_ends, replicas, unreachable, later_epochs, .. } =
            heartbeat;
        if !wants_shutdown {
            self.rivals.on_heartbeat(broker, Instant::now());
        }
        self.update_links(broker, unreachable);
        // The report of corrupt replicas has to come before the command that unfences the broker.
        if self.sessions.update_storage_report(broker, &replicas) {
            if !replicas.is_empty() {
                let count = |has: fn(&ReplicaReport) -> bool| replicas.iter().filter(|(_, report)| has(report)).count();
                tracing::info!(
                    %broker,
                    unusable = count(|report| report.availability != Availability::Online),
                    lost = count(|report| report.presence.is_lost()),
                    returned = count(|report| report.presence == LogPresence::Returned),
                    possibly_truncated = count(|report| report.possibly_truncated),
                    "a broker reports replicas that it can't serve, whose logs were lost or have returned, or that may \
                     be missing records"
                );
            }
            self.propose(NodeCommand::ReportReplicas { broker, broker_epoch, replicas });
        }
        if state.fenced && !wants_shutdown && self.sessions.has_caught_up(broker, metadata_version) {
            self.propose(NodeCommand::UnfenceBroker { broker, broker_epoch });
        }
        if !later_epochs.is_empty() {
            self.propose(NodeCommand::ReportLaterEpochs { broker, broker_epoch, epochs: later_epochs });
        }
        if !log_ends.is_empty() {
            self.propose(NodeCommand::ReportLogEnds { broker, broker_epoch, ends: log_ends });
        }
        // The command is repeated until the broker leads nothing. Replicas that join the ISR meanwhile can then
        // take over.
        if wants_shutdown && !(state.shutting_down && self.image.controlled_shutdown_is_complete(broker)) {
            self.propose(NodeCommand::BeginControlledShutdown { broker, broker_epoch });
        }
    }

    /// Notes the leaders that a broker can't fetch from. Moves leadership away from leaders that are cut off
    /// from too many followers.
    fn update_links(&mut self, broker: BrokerId, unreachable: BTreeSet<BrokerId>) {
        let cut: Vec<BrokerId> = unreachable.iter().copied().collect();
        if self.links.set_unreachable(broker, unreachable) {
            if cut.is_empty() {
                tracing::info!(%broker, "the broker reaches all leaders that it follows again")
            } else {
                tracing::warn!(%broker, leaders = ?cut, "the broker can't fetch from leaders that it follows")
            }
        }
        let partitions = self.links.take_cut_off_partitions(&self.image, Instant::now());
        if !partitions.is_empty() {
            let first = partitions.first();
            tracing::warn!(
                partitions = partitions.len(),
                ?first,
                "the leaders of these partitions are cut off from too many followers: moving leadership to replicas \
                 that reach each other"
            );
            let unreachable = self.links.unreachable().clone();
            self.propose(NodeCommand::LeaveCutLeaders { unreachable, partitions });
        }
    }

    /// Moves leadership away from the broker that is blamed for broken links, if there is one.
    fn leave_isolated_broker(&mut self, controller: &ActiveLoop) {
        let isolated = self.links.update_isolated(&self.image, Instant::now());
        let before = controller.isolated_broker.send_replace(isolated);
        let Some(broker) = isolated else { return };
        if before != isolated {
            tracing::warn!(%broker, "the broker has lost its link to another broker: moving leadership away from it");
        }
        self.propose(NodeCommand::LeaveIsolatedBroker { broker });
    }

    /// Checks whether this process was paused for more than half a session timeout. If so, gives all brokers more
    /// time, because it could not hear them. Looks for brokers that have died meanwhile by their ports.
    fn check_own_pause(&mut self, controller: &ActiveLoop) {
        let now = Instant::now();
        if let Some(pause) = self.pauses.take_pause(now) {
            tracing::warn!(?pause, "this controller was paused, and gives all brokers a new session timeout");
            self.sessions.extend_deadlines(now);
            self.elections.restart(now);
            self.probes = PortProbes::start(&self.image, &controller.net, controller.config.fence_grace());
        }
    }

    /// Fences the brokers whose session timeout or grace period is over.
    fn fence_expired_brokers(&mut self) {
        let now = Instant::now();
        for (broker, broker_epoch) in self.sessions.take_expired(&self.image, now) {
            let reason = self.sessions.fence_reason(broker, now);
            let what = "fencing the broker: it has disconnected or does not respond";
            tracing::info!(%broker, %broker_epoch, ?reason, "{what}");
            self.propose(NodeCommand::FenceBroker { broker, broker_epoch, reason });
        }
    }

    /// Holds the elections that have waited for another replica for `controller.replica_wait_ms`.
    fn time_out_elections(&mut self) {
        let now = Instant::now();
        self.elections.update(self.image.version, || self.image.elections_awaiting_timeout(), now);
        let partitions = self.elections.take_expired(RECORDS_PER_ENTRY_MAX, now);
        let Some(&(first, _)) = partitions.first() else { return };
        tracing::warn!(
            partitions = partitions.len(), %first,
            "replicas have not reported their logs within controller.replica_wait_ms: electing the best available \
             logs, as far as the topics' unclean.leader.election allows"
        );
        self.propose(NodeCommand::TimeOutElections { partitions });
    }

    /// Moves leadership back to preferred leaders that are in sync again, a few partitions at a time. Returns whether
    /// there are more.
    fn restore_preferred_leaders(&mut self) -> bool {
        let now = Instant::now();
        // Partitions whose leader was cut off a short while ago stay where they are, because it may happen again.
        let must_stay = |partition| {
            self.links.must_stay(partition, now) || self.links.is_preferred_leader_cut_off(&self.image, partition)
        };
        let returns = next_preferred_returns(&self.image, must_stay, PREFERRED_RETURNS_MAX);
        if !returns.partitions.is_empty() {
            self.propose(AdminCommand::ElectLeaders { election: Election::Preferred, partitions: returns.partitions });
        }
        returns.has_more
    }

    /// Returns when this controller became the active one, by the same clock as `now`.
    fn time_of_begin(&self, now: TimestampMs) -> TimestampMs {
        let elapsed_ms = i64::try_from(self.began_at.elapsed().as_millis()).unwrap_or(i64::MAX);
        TimestampMs::new(now.get().saturating_sub(elapsed_ms))
    }

    /// Decides and commits this controller's own commands, and then `proposals`, in as many entries as they need.
    async fn decide_and_commit(
        &mut self,
        controller: &mut ActiveLoop,
        proposals: Vec<Proposal>,
    ) -> Result<(), Deposed> {
        self.check_own_pause(controller);
        self.own_commands.extend(proposals);
        while !self.own_commands.is_empty() {
            self.commit_entry(controller).await?;
        }
        Ok(())
    }

    /// Decides the commands that fit into one Raft entry, also those that wait in the queue. Commits their records, and
    /// then responds to the callers.
    async fn commit_entry(&mut self, controller: &mut ActiveLoop) -> Result<(), Deposed> {
        let mut waiting = std::mem::take(&mut self.own_commands);
        let mut image = ClusterImage::clone(&self.image);
        let mut records = Vec::new();
        let mut decided: Vec<(Proposal, Result<AppliedCommand, v1::Error>)> = Vec::new();
        let now = TimestampMs::new(controller.clocks.cluster_time_ms());
        let began_at = self.time_of_begin(now);
        let mut term_has_begun = self.term_has_begun;
        let inputs = DecisionInputs {
            disks: &self.balancing.disks,
            unanswered_pings: self.links.unanswered_pings(),
            disconnected: &self.sessions.disconnected(),
            controller_levels: &controller.peers.feature_levels(),
            cluster_partitions_max: controller.config.settings.cluster_partitions_max,
            metadata_bytes_max: controller.config.memory.metadata,
        };
        let mut next = 0;
        loop {
            for proposal in waiting.drain(..) {
                if records.len() >= RECORDS_PER_ENTRY_MAX {
                    if proposal.is_log_end_report() {
                        // The log ends of all brokers may not fit into one entry. No election times out behind them.
                        self.elections.restart(Instant::now());
                    } else {
                        self.own_commands.push(proposal);
                    }
                    continue;
                }
                let seed = controller.entropy.next_u64();
                let result = decide_with(&image, inputs, &proposal.command, seed);
                let result = self.rivals.review(&proposal.command, result, Instant::now());
                let result = result.map_err(|error| v1::Error::new(error.code(), error.to_string()));
                let result = result.and_then(|decision| {
                    // The record that begins this term goes into the same entry as the first other records.
                    let begins = !term_has_begun && !decision.records.is_empty();
                    let decision = decision.decided_at(&image, now);
                    let decision =
                        if begins { decision.beginning_term(seed, controller.me, began_at) } else { decision };
                    if let Err(error) = image.replay_all(&decision.records) {
                        tracing::error!(
                            %error,
                            command = ?proposal.command,
                            "a command failed because its records do not fit the metadata: this is a bug"
                        );
                        // Undoes this command alone. The commands before it keep their effect.
                        image = ClusterImage::clone(&self.image);
                        let _ = image.replay_all(&records);
                        return Err(v1::Error::new(ErrorCode::Internal, error.to_string()));
                    }
                    term_has_begun |= begins;
                    records.extend(decision.records);
                    Ok(AppliedCommand { response: decision.response, version: image.version })
                });
                decided.push((proposal, result));
            }
            next += 1;
            if next >= COMMANDS_PER_ENTRY_MAX
                || records.len().max(described_partitions(&decided)) >= RECORDS_PER_ENTRY_MAX
            {
                break;
            }
            match controller.commands.try_recv() {
                Ok(proposal) => waiting.push(proposal),
                Err(_) => break,
            }
        }
        // The state machine makes its own image. A large change would otherwise be in memory twice.
        let version = image.version;
        drop(image);
        let mut pauses = self.pauses.clone();
        let is_awaited = decided.iter().any(|(proposal, _)| proposal.is_awaited());
        let committed = pauses
            .watch_during(async {
                if !records.is_empty() {
                    self.commit(controller, records, version).await
                } else if is_awaited {
                    self.confirm_leadership(controller).await
                } else {
                    Ok(())
                }
            })
            .await;
        self.pauses = pauses;
        match committed {
            Ok(()) => {
                decided.into_iter().for_each(|(proposal, result)| proposal.respond(result));
                Ok(())
            }
            Err(error) => {
                // Rejected commands get this error too. A command may have been rejected because of an earlier
                // one in the same entry, which is not committed now.
                decided.into_iter().for_each(|(proposal, _)| proposal.reject(error.clone()));
                if error.code() == v1::ErrorCode::Conflict { Ok(()) } else { Err(Deposed) }
            }
        }
    }

    /// Makes sure that this controller still leads and has the newest metadata. Needed for commands that complete
    /// without a new record, such as rejections (Raft, section 8).
    ///
    /// Another controller may have proposals over without this one knowing it. A false rejection can do harm: a
    /// broker stops its process when it is told that its metadata belongs to another history.
    async fn confirm_leadership(&mut self, controller: &ActiveLoop) -> Result<(), v1::Error> {
        let timeout = controller.config.commit_timeout();
        let confirmed = controller.raft.ensure_linearizable(openraft::ReadPolicy::ReadIndex);
        match controller.unless_quorum_is_silent(timeout, confirmed).await {
            Some(Ok(_)) if controller.applied.image().version == self.image.version => Ok(()),
            Some(Ok(_)) => Err(self.adopt_newer_metadata(controller)),
            Some(Err(RaftError::APIError(_))) => {
                Err(not_active(controller.me, &controller.raft.metrics().borrow_watched()))
            }
            Some(Err(error)) => Err(v1::Error::new(ErrorCode::ControllerNotAvailable, error.to_string())),
            None => Err(v1::Error::new(
                ErrorCode::ControllerNotAvailable,
                format!("no quorum of controllers responded within {timeout:?}; nothing was changed"),
            )),
        }
    }

    /// Adopts the metadata that another controller has committed meanwhile. Returns the error for the commands
    /// that were decided on the old version.
    fn adopt_newer_metadata(&mut self, controller: &ActiveLoop) -> v1::Error {
        self.image = controller.applied.image();
        tracing::warn!(
            version = %self.image.version,
            "another controller has changed the metadata meanwhile: the last decisions have no effect"
        );
        self.term_has_begun = false;
        self.began_at = Instant::now();
        self.sessions.forget_storage_reports();
        self.sessions.watch_unfenced(&self.image, self.began_at);
        v1::Error::new(ErrorCode::Conflict, "the metadata changed meanwhile; try again")
    }

    /// Commits `records`, which were decided on the current image. They lead to `version`.
    async fn commit(
        &mut self,
        controller: &ActiveLoop,
        records: Vec<highwater_metadata::Record>,
        version: MetadataVersion,
    ) -> Result<(), v1::Error> {
        let change = MetadataChange {
            expected: self.image.version,
            expected_term: self.image.term(),
            records: Arc::new(records),
        };
        let timeout = controller.config.commit_timeout();
        let deposed = async {
            let mut metrics = controller.raft.metrics();
            // A silent quorum does not count as a new leader. It may respond again before the timeout.
            let leads = |m: &crate::raft::Metrics| {
                m.state == openraft::ServerState::Leader && m.current_term == self.term && m.running_state.is_ok()
            };
            let _ = metrics.wait_until(|m| !leads(m)).await;
        };
        let written = tokio::select! {
            biased;
            written = controller.unless_quorum_is_silent(timeout, controller.raft.client_write(change)) => written,
            () = deposed => return Err(outcome_unknown("another controller took over meanwhile")),
        };
        let image = controller.applied.image();
        match written {
            Some(Ok(response)) if response.data.accepted && response.data.version == version => {
                if image.version == version {
                    self.image = image;
                    self.term_has_begun = true;
                } else {
                    self.adopt_newer_metadata(controller);
                }
                Ok(())
            }
            Some(Ok(_)) => Err(self.adopt_newer_metadata(controller)),
            Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(not_active(controller.me, &controller.raft.metrics().borrow_watched()))
            }
            Some(Err(error)) => Err(outcome_unknown(&error.to_string())),
            None => Err(outcome_unknown(&format!("no quorum of controllers responded within {timeout:?}"))),
        }
    }
}

/// Returns the partitions in the responses. A small command can get a large one, which is kept until its entry commits.
fn described_partitions(decided: &[(Proposal, Result<AppliedCommand, v1::Error>)]) -> usize {
    let count = |applied: &AppliedCommand| match &applied.response {
        CommandResponse::Topic { topic } => topic.partitions.len(),
        _ => 0,
    };
    decided.iter().flat_map(|(_, result)| result).map(count).sum()
}

/// Sleeps until the deadline, or forever if there is none.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
