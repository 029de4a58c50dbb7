//! Injects the faults of a schedule, ends them, and keeps a list of what it did.

mod long_faults;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_client::Client;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::cluster_change::{ClusterChange, REQUEST_MAX};
use super::cluster_under_test::ClusterUnderTest;
use super::fault::{Fault, Target};
use super::kafka_clients::AimedTransactions;
use super::load::{Topics, first_transactional_id};
use super::removal::Removal;
use super::schedule::Schedule;
use super::{ChaosError, ChaosFinding};
use crate::History;
use crate::local_cluster::{Action, NodeId};
use crate::proxy::{Aftermath, Effect, Impairment, ImpairmentId, Side};

/// The driver looks this often for nodes that have ended, while no step is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time that a node may take to shut down after SIGTERM. It moves its leaderships to other nodes first,
/// so it depends on them.
const SHUTDOWN_MAX: Duration = Duration::from_secs(40);
/// The longest time from the start of a move or a drain until the cluster accepts the request that undoes it. Other
/// faults may keep all controllers from working for a part of this time.
const UNDO_MAX: Duration = Duration::from_secs(60);
/// The longest time that a broker may take to leave the cluster and to join it again, beside the other faults.
const REMOVAL_MAX: Duration = Duration::from_secs(180);
/// The longest time that the cluster may take to say which node has a role.
const DESCRIBE_MAX: Duration = Duration::from_secs(1);

/// A fault that was injected, or skipped. Times are those of the history.
#[derive(Debug, Clone)]
pub struct InjectedFault {
    pub fault: Fault,
    /// The nodes that were hit.
    pub nodes: Vec<NodeId>,
    pub from: Duration,
    pub to: Duration,
    /// Why the fault could not be injected; `None` if it was.
    pub skipped: Option<String>,
}

impl InjectedFault {
    /// Describes the fault. If the fault names its targets by their role, the nodes that were hit are added.
    pub fn describe(&self) -> String {
        let named = self.fault.targets().iter().all(|target| matches!(target, Target::Node(_)));
        let who = self.nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        if named || who.is_empty() { self.fault.to_string() } else { format!("{} ({who})", self.fault) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
/// A step of the schedule, with the number of its episode.
enum Step {
    Begin(usize),
    /// Cuts a flapping connection, or restores it.
    ToggleLink(usize),
    End(usize),
}

/// A fault that has begun, with everything that is needed to end it.
enum ActiveFault {
    /// Nodes that were killed, and are to be started again.
    Dead(Vec<NodeId>),
    /// A node that was sent SIGTERM, and when.
    Ending(NodeId, Instant),
    Paused(NodeId),
    /// The impairment holds back what other nodes send to the coordinator.
    PausedCoordinator(NodeId, AimedTransactions, Option<ImpairmentId>),
    Impaired(Vec<ImpairmentId>, Aftermath),
    Full(NodeId),
    /// A move or a drain that began at this time, and the change that undoes it.
    Changed {
        undo: ClusterChange,
        since: Instant,
    },
    Removing(Removal),
}

impl ActiveFault {
    /// Returns whether this fault has killed, stopped or paused the process of the node.
    fn holds_process(&self, node: NodeId) -> bool {
        match self {
            Self::Dead(nodes) => nodes.contains(&node),
            Self::Ending(hit, _) | Self::Paused(hit) | Self::PausedCoordinator(hit, ..) => *hit == node,
            Self::Impaired(..) | Self::Full(_) | Self::Changed { .. } | Self::Removing(_) => false,
        }
    }
}

pub struct Driver<'a> {
    subject: &'a mut ClusterUnderTest,
    client: &'a Client,
    topics: &'a Topics,
    history: &'a History,
    steps: BTreeMap<(Duration, Step), ()>,
    schedule: &'a Schedule,
    injected: BTreeMap<usize, InjectedFault>,
    active: BTreeMap<usize, ActiveFault>,
    /// Nodes that were sent SIGTERM and have not ended yet.
    ending: BTreeSet<NodeId>,
    /// The producers of all [`AimedTransactions`] of the round.
    aimed_producers: JoinSet<()>,
    findings: Vec<ChaosFinding>,
    say: &'a mut (dyn FnMut(&str) + Send),
}

impl<'a> Driver<'a> {
    pub fn new(
        subject: &'a mut ClusterUnderTest,
        client: &'a Client,
        topics: &'a Topics,
        history: &'a History,
        schedule: &'a Schedule,
        say: &'a mut (dyn FnMut(&str) + Send),
    ) -> Self {
        let mut steps = BTreeMap::new();
        for (number, episode) in schedule.0.iter().enumerate() {
            steps.insert((episode.from, Step::Begin(number)), ());
            steps.insert((episode.to, Step::End(number)), ());
        }
        Self {
            subject,
            client,
            topics,
            history,
            steps,
            schedule,
            injected: BTreeMap::new(),
            active: BTreeMap::new(),
            ending: BTreeSet::new(),
            aimed_producers: JoinSet::new(),
            findings: Vec::new(),
            say,
        }
    }

    /// Runs the schedule until `length` has passed. Once `stop` is set, no more faults begin, and those that have
    /// begun are ended immediately. Returns the faults, and what the driver found wrong with the nodes.
    pub async fn run(
        mut self,
        length: Duration,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<(Vec<InjectedFault>, Vec<ChaosFinding>), ChaosError> {
        let start = Instant::now();
        loop {
            if *stop.borrow() {
                self.steps
                    .retain(|(_, step), ()| matches!(step, Step::End(number) if self.active.contains_key(number)));
            }
            let hurry = *stop.borrow();
            let due = self.steps.first_key_value().map(|((at, step), ())| (*at, *step));
            match due {
                Some((at, step)) if hurry || start.elapsed() >= at => {
                    self.steps.remove(&(at, step));
                    self.run_step(step, start.elapsed()).await?;
                }
                None if hurry || start.elapsed() >= length => break,
                due => {
                    let at = due.map_or(length, |(at, _)| at);
                    let wait = at.saturating_sub(start.elapsed()).min(CHECK_INTERVAL);
                    tokio::select! {
                        biased;
                        _ = stop.wait_for(|stop| *stop) => {}
                        () = sleep(wait) => {}
                    }
                }
            }
            self.restart_ended_nodes().await?;
        }
        self.aimed_producers.join_all().await;
        Ok((self.injected.into_values().collect(), self.findings))
    }

    async fn run_step(&mut self, step: Step, now: Duration) -> Result<(), ChaosError> {
        match step {
            Step::Begin(number) => self.begin(number).await,
            Step::ToggleLink(number) => {
                self.toggle_link(number, now);
                Ok(())
            }
            Step::End(number) => self.end(number, now).await,
        }
    }

    async fn begin(&mut self, number: usize) -> Result<(), ChaosError> {
        let fault = self.schedule.0[number].fault.clone();
        let from = self.history.now();
        let mut injected = InjectedFault { fault: fault.clone(), nodes: Vec::new(), from, to: from, skipped: None };
        match self.resolve(&fault).await {
            Ok(nodes) => {
                injected.nodes = nodes;
                // Finding the nodes has taken time, so the fault begins only now.
                injected.from = self.history.now();
                (self.say)(&injected.describe());
                self.history.fault(injected.describe());
                let active = if fault.kind().is_long() {
                    self.inject_long(&fault, injected.nodes[0]).await?
                } else {
                    self.inject(number, &fault, &injected.nodes).await?
                };
                self.active.extend(active.map(|active| (number, active)));
                injected.to = self.history.now();
            }
            Err(why) => injected.skipped = Some(why),
        }
        self.injected.insert(number, injected);
        Ok(())
    }

    /// Finds the nodes that the fault hits at this moment. An error says why there are none.
    async fn resolve(&self, fault: &Fault) -> Result<Vec<NodeId>, String> {
        if matches!(fault, Fault::Remove { .. })
            && self.active.values().any(|active| matches!(active, ActiveFault::Removing(_)))
        {
            return Err("another broker was still being removed".to_owned());
        }
        let all = || self.subject.nodes();
        let mut nodes: Vec<NodeId> = match fault {
            Fault::KillAll => all(),
            Fault::KillBrokers => all().into_iter().filter(|node| node.is_broker()).collect(),
            Fault::KillControllers => all().into_iter().filter(|node| !node.is_broker()).collect(),
            _ => Vec::new(),
        };
        for target in fault.targets() {
            nodes.push(match target {
                Target::Node(node) => node,
                Target::Leader(partition) => {
                    let metadata = self.client.metadata();
                    let partitions = metadata.topic(&self.topics.events).map_or(&[][..], |topic| &topic.partitions);
                    let leader = partitions.get(partition as usize).and_then(|partition| partition.leader);
                    leader.map(NodeId::Broker).ok_or_else(|| format!("nobody led partition {partition}"))?
                }
                Target::ActiveController => {
                    let asked = timeout(DESCRIBE_MAX, self.client.admin().describe_cluster()).await;
                    let active = asked.ok().and_then(Result::ok).and_then(|cluster| cluster.active_controller);
                    active.map(NodeId::Controller).ok_or("no active controller was found")?
                }
                Target::TransactionCoordinator => {
                    let id = first_transactional_id(self.history, self.topics);
                    let asked = timeout(DESCRIBE_MAX, self.client.admin().describe_transaction(&id)).await;
                    NodeId::broker(asked.ok().and_then(Result::ok).ok_or("no coordinator was found")?.coordinator)
                }
            });
        }
        if matches!(nodes[..], [a, b] if a == b) {
            return Err(format!("both ends were {}", nodes[0]));
        }
        Ok(nodes)
    }

    async fn inject(
        &mut self,
        number: usize,
        fault: &Fault,
        nodes: &[NodeId],
    ) -> Result<Option<ActiveFault>, ChaosError> {
        let aftermath = |resets: bool| if resets { Aftermath::Reset } else { Aftermath::Deliver };
        let both = |a: Side, b: Side, effect| {
            [Impairment { from: a, to: b, effect }, Impairment { from: b, to: a, effect }].to_vec()
        };
        Ok(match (fault, nodes) {
            (Fault::Kill(_) | Fault::KillAll | Fault::KillBrokers | Fault::KillControllers, nodes) => {
                for node in nodes {
                    self.ending.remove(node);
                    self.subject.act(*node, Action::Kill).await?;
                }
                Some(ActiveFault::Dead(nodes.to_vec()))
            }
            (Fault::Hang(_), [node]) => {
                self.subject.act(*node, Action::Pause).await?;
                Some(ActiveFault::Paused(*node))
            }
            (Fault::Restart(_), [node]) => {
                self.ending.insert(*node);
                self.subject.act(*node, Action::Stop).await?;
                Some(ActiveFault::Ending(*node, Instant::now()))
            }
            (Fault::Cut { resets, .. }, [a, b]) => {
                self.impair(both(Side::Node(*a), Side::Node(*b), Effect::Cut), aftermath(*resets))
            }
            (Fault::OneWay { resets, .. }, [a, b]) => {
                let one = Impairment { from: Side::Node(*a), to: Side::Node(*b), effect: Effect::Cut };
                self.impair(vec![one], aftermath(*resets))
            }
            (Fault::Isolate { resets, .. }, [node]) => {
                self.impair(both(Side::Node(*node), Side::All, Effect::Cut), aftermath(*resets))
            }
            (Fault::Flap { period, .. }, [a, b]) => {
                self.schedule_toggle(number, self.schedule.0[number].from + *period);
                self.impair(both(Side::Node(*a), Side::Node(*b), Effect::Cut), Aftermath::Deliver)
            }
            (Fault::Delay { delay, .. }, [node]) => {
                self.impair(both(Side::Node(*node), Side::All, Effect::Delay(*delay)), Aftermath::Deliver)
            }
            (Fault::Throttle { bytes_per_second, .. }, [node]) => {
                let effect = Effect::Throttle(*bytes_per_second);
                self.impair(both(Side::Node(*node), Side::All, effect), Aftermath::Deliver)
            }
            (Fault::Reset(_), [node]) => {
                if let Some(network) = self.subject.network() {
                    network.reset(Side::Node(*node), Side::All);
                }
                None
            }
            (Fault::DiskFull { left, .. }, [broker]) => match self.subject.disk(*broker) {
                Some(disk) => {
                    disk.fill(*left).map_err(|source| ChaosError::Disk { broker: *broker, source })?;
                    Some(ActiveFault::Full(*broker))
                }
                None => None,
            },
            (Fault::Move { partition }, [NodeId::Broker(leader)]) => {
                let moves = ClusterChange::move_off_leader(self.client, &self.topics.events, *partition, *leader);
                let Some([away, back]) = moves else { return Ok(None) };
                Some(self.change_cluster(&away, back).await)
            }
            (Fault::Drain { .. }, [NodeId::Broker(broker)]) => {
                let set = |drained| ClusterChange::SetDrained { broker: *broker, drained };
                Some(self.change_cluster(&set(true), set(false)).await)
            }
            (Fault::Remove { .. }, [NodeId::Broker(broker)]) => Some(ActiveFault::Removing(Removal::new(*broker))),
            _ => None,
        })
    }

    /// Takes the next step of a removal. Returns whether the removal has ended, or was given up.
    async fn advance_removal(&mut self, removal: &mut Removal) -> Result<bool, ChaosError> {
        let node = NodeId::Broker(removal.broker);
        if self.active.values().any(|fault| fault.holds_process(node)) {
            return Ok(false);
        }
        let Some(why) = removal.advance(self.client, self.subject).await? else { return Ok(true) };
        let is_late = removal.since.elapsed() >= REMOVAL_MAX;
        if is_late {
            let what = format!("{node} was not removed and added again within {REMOVAL_MAX:?}: {why}");
            self.findings.push(ChaosFinding::liveness(self.history.now(), what));
        }
        Ok(is_late)
    }

    /// Changes the cluster. If the change fails, it is undone later all the same, because its outcome may be unknown.
    async fn change_cluster(&mut self, change: &ClusterChange, undo: ClusterChange) -> ActiveFault {
        let since = Instant::now();
        if let Err(why) = change.carry_out(self.client).await {
            (self.say)(&format!("the cluster did not accept the last change: {why}"));
        }
        ActiveFault::Changed { undo, since }
    }

    fn impair(&self, impairments: Vec<Impairment>, aftermath: Aftermath) -> Option<ActiveFault> {
        let network = self.subject.network()?;
        Some(ActiveFault::Impaired(
            impairments.into_iter().map(|impairment| network.impair(impairment)).collect(),
            aftermath,
        ))
    }

    fn schedule_toggle(&mut self, number: usize, at: Duration) {
        if at < self.schedule.0[number].to {
            self.steps.insert((at, Step::ToggleLink(number)), ());
        }
    }

    fn toggle_link(&mut self, number: usize, now: Duration) {
        let Fault::Flap { period, .. } = &self.schedule.0[number].fault else { return };
        let (period, Some(network)) = (*period, self.subject.network()) else { return };
        match self.active.remove(&number) {
            Some(ActiveFault::Impaired(ids, aftermath)) => ids.into_iter().for_each(|id| network.lift(id, aftermath)),
            _ => {
                let nodes = self.injected.get(&number).map_or(&[][..], |injected| &injected.nodes);
                if let [a, b] = *nodes {
                    let cut = |from, to| Impairment { from: Side::Node(from), to: Side::Node(to), effect: Effect::Cut };
                    let active = self.impair(vec![cut(a, b), cut(b, a)], Aftermath::Deliver);
                    active.into_iter().for_each(|active| _ = self.active.insert(number, active));
                }
            }
        }
        self.schedule_toggle(number, now + period);
    }

    async fn end(&mut self, number: usize, now: Duration) -> Result<(), ChaosError> {
        match self.active.remove(&number) {
            None => {}
            Some(ActiveFault::Dead(nodes)) => {
                for node in nodes {
                    self.subject.act(node, Action::Start).await?;
                }
            }
            Some(ActiveFault::Paused(node)) => self.subject.act(node, Action::Resume).await?,
            Some(ActiveFault::PausedCoordinator(node, transactions, cut)) => {
                self.resume_coordinator(node, transactions, cut).await?;
            }
            Some(ActiveFault::Full(broker)) => {
                if let Some(disk) = self.subject.disk(broker) {
                    disk.free().map_err(|source| ChaosError::Disk { broker, source })?;
                }
            }
            Some(ActiveFault::Impaired(ids, aftermath)) => {
                if let Some(network) = self.subject.network() {
                    ids.into_iter().for_each(|id| network.lift(id, aftermath));
                }
            }
            Some(ActiveFault::Changed { undo, since }) => {
                if let Err(why) = undo.carry_out(self.client).await {
                    if since.elapsed() < UNDO_MAX {
                        self.active.insert(number, ActiveFault::Changed { undo, since });
                        self.steps.insert((now + REQUEST_MAX, Step::End(number)), ());
                        return Ok(());
                    }
                    let what = format!("the cluster did not accept {undo:?} within {UNDO_MAX:?}: {why}");
                    self.findings.push(ChaosFinding::liveness(self.history.now(), what));
                }
            }
            Some(ActiveFault::Removing(mut removal)) => {
                let has_ended = self.advance_removal(&mut removal).await?;
                if !has_ended {
                    self.active.insert(number, ActiveFault::Removing(removal));
                    self.steps.insert((now + REQUEST_MAX, Step::End(number)), ());
                    return Ok(());
                }
            }
            Some(ActiveFault::Ending(node, since)) => {
                self.restart_ended_nodes().await?;
                if self.ending.contains(&node) && since.elapsed() < SHUTDOWN_MAX {
                    // The node is still shutting down. Check again later.
                    self.active.insert(number, ActiveFault::Ending(node, since));
                    self.steps.insert((now + CHECK_INTERVAL, Step::End(number)), ());
                    return Ok(());
                }
                if self.ending.remove(&node) {
                    let what = format!("{node} did not end within {SHUTDOWN_MAX:?} of SIGTERM");
                    self.findings.push(ChaosFinding::liveness(self.history.now(), what));
                    self.subject.act(node, Action::Kill).await?;
                }
                self.subject.act(node, Action::Start).await?;
            }
        }
        if let Some(injected) = self.injected.get_mut(&number).filter(|injected| injected.skipped.is_none()) {
            injected.to = self.history.now();
            self.history.fault(format!("end of: {}", injected.describe()));
        }
        Ok(())
    }

    /// Starts every node again that ended without being told to, and reports it as a finding.
    async fn restart_ended_nodes(&mut self) -> Result<(), ChaosError> {
        for (node, how) in self.subject.ended().await? {
            if self.ending.remove(&node) {
                continue;
            }
            let log = self.subject.log_tail(node);
            let what = format!("{node} ended by itself ({how}); its log says:\n{log}");
            (self.say)(&what);
            self.findings.push(ChaosFinding::liveness(self.history.now(), what));
            self.subject.act(node, Action::Start).await?;
        }
        Ok(())
    }
}
