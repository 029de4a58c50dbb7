//! Restarts nodes that failed, as systemd does with `Restart=on-failure`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use super::{Action, ClusterError, LocalCluster, NodeId};

/// Time between a node's end and its next start: long enough to see what the other nodes do without it.
pub const RESTART_PAUSE: Duration = Duration::from_secs(5);
/// A node that ends sooner than this after its start has failed to start.
const FAILED_START_WITHIN: Duration = Duration::from_secs(10);
/// Number of failed starts in a row after which a node stays off.
const FAILED_STARTS_MAX: u32 = 3;

/// An event of a node that this process had not told to end.
#[derive(Debug)]
pub enum NodeEvent {
    /// The node starts again after [`RESTART_PAUSE`].
    Ended {
        node: NodeId,
        status: ExitStatus,
    },
    /// The node has shut down cleanly, because somebody sent it SIGTERM. It stays off until it is told to start.
    ShutDown {
        node: NodeId,
    },
    /// The node has failed to start several times in a row, and stays off until it is told to start.
    GivenUp {
        node: NodeId,
        status: ExitStatus,
    },
    Restarted {
        node: NodeId,
    },
    /// The process could not be created. The next attempt follows after [`RESTART_PAUSE`].
    NotStarted {
        error: ClusterError,
    },
}

/// Knows which nodes are meant to be off, and when the others are due to start again.
///
/// Example: broker 1 ends by itself at 0 s, and starts again at 5 s. It ends at 6 s, starts at 11 s, ends at 12 s,
/// starts at 17 s, and ends at 18 s. These were three failed starts in a row, so the broker stays off until somebody
/// starts it.
#[derive(Debug, Default)]
pub struct Supervisor {
    told_to_stop: BTreeSet<NodeId>,
    due: BTreeMap<NodeId, Instant>,
    starts: BTreeMap<NodeId, StartAttempts>,
    /// Nodes that ended, told to or not, since [`Supervisor::take_ended`].
    ended: Vec<(NodeId, ExitStatus)>,
}

/// The starts of one node by the supervisor.
#[derive(Debug)]
struct StartAttempts {
    latest: Instant,
    failed: u32,
}

impl Supervisor {
    /// Finds nodes that have ended, and starts those that are due. Must be called several times a second.
    pub fn look_after(&mut self, cluster: &mut LocalCluster) -> Result<Vec<NodeEvent>, ClusterError> {
        let now = Instant::now();
        let ended = cluster.take_ended()?;
        let mut events: Vec<_> =
            ended.into_iter().filter_map(|(node, status)| self.on_node_ended(node, status, now)).collect();
        for node in self.take_due(now) {
            events.push(match cluster.start_node(node) {
                Ok(()) => NodeEvent::Restarted { node },
                Err(error) => {
                    self.due.insert(node, now + RESTART_PAUSE);
                    NodeEvent::NotStarted { error }
                }
            });
        }
        Ok(events)
    }

    /// Notes an action that somebody has taken on purpose, so that its effect is not taken for a failure.
    pub(super) fn note_action(&mut self, node: NodeId, action: Action) {
        match action {
            Action::Stop => _ = self.told_to_stop.insert(node),
            Action::Start => {
                self.told_to_stop.remove(&node);
                self.starts.remove(&node);
            }
            Action::Kill => {}
            Action::Pause | Action::Resume => return,
        }
        self.due.remove(&node);
    }

    /// Returns the nodes that have ended since the last call. Nodes that were killed on purpose are not among them.
    pub(super) fn take_ended(&mut self) -> Vec<(NodeId, ExitStatus)> {
        std::mem::take(&mut self.ended)
    }

    fn on_node_ended(&mut self, node: NodeId, status: ExitStatus, now: Instant) -> Option<NodeEvent> {
        self.ended.push((node, status));
        if self.told_to_stop.contains(&node) {
            return None;
        }
        if status.success() {
            return Some(NodeEvent::ShutDown { node });
        }
        let failed = match self.starts.get_mut(&node) {
            Some(starts) if now.duration_since(starts.latest) < FAILED_START_WITHIN => {
                starts.failed += 1;
                starts.failed
            }
            _ => 0,
        };
        if failed >= FAILED_STARTS_MAX {
            return Some(NodeEvent::GivenUp { node, status });
        }
        self.due.insert(node, now + RESTART_PAUSE);
        Some(NodeEvent::Ended { node, status })
    }

    fn take_due(&mut self, now: Instant) -> Vec<NodeId> {
        let due: Vec<NodeId> = self.due.iter().filter(|(_, at)| **at <= now).map(|(node, _)| *node).collect();
        for node in &due {
            self.due.remove(node);
            let starts = self.starts.entry(*node).or_insert(StartAttempts { latest: now, failed: 0 });
            if now.duration_since(starts.latest) >= FAILED_START_WITHIN {
                starts.failed = 0;
            }
            starts.latest = now;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    const NODE: NodeId = NodeId::broker(1);

    fn killed() -> ExitStatus {
        ExitStatus::from_raw(9)
    }

    #[test]
    fn a_node_that_ends_by_itself_starts_again_after_the_pause() {
        let mut supervisor = Supervisor::default();
        let now = Instant::now();
        assert!(matches!(supervisor.on_node_ended(NODE, killed(), now), Some(NodeEvent::Ended { .. })));
        assert!(supervisor.take_due(now + RESTART_PAUSE / 2).is_empty());
        assert_eq!(supervisor.take_due(now + RESTART_PAUSE), [NODE]);
        assert!(supervisor.take_due(now + 2 * RESTART_PAUSE).is_empty());
    }

    #[test]
    fn a_node_that_was_told_to_end_stays_off_until_it_is_told_to_start() {
        let mut supervisor = Supervisor::default();
        let now = Instant::now();
        supervisor.note_action(NODE, Action::Stop);
        assert!(supervisor.on_node_ended(NODE, killed(), now).is_none());
        assert!(supervisor.take_due(now + 2 * RESTART_PAUSE).is_empty());
        assert_eq!(supervisor.take_ended(), [(NODE, killed())]);

        // The process ended by accident, and is then killed on purpose before it is due.
        supervisor.note_action(NODE, Action::Start);
        assert!(supervisor.on_node_ended(NODE, killed(), now).is_some());
        supervisor.note_action(NODE, Action::Kill);
        assert!(supervisor.take_due(now + 2 * RESTART_PAUSE).is_empty());
    }

    #[test]
    fn a_node_that_has_shut_down_cleanly_stays_off() {
        let mut supervisor = Supervisor::default();
        let now = Instant::now();
        let event = supervisor.on_node_ended(NODE, ExitStatus::default(), now);
        assert!(matches!(event, Some(NodeEvent::ShutDown { node: NODE })), "{event:?}");
        assert!(supervisor.take_due(now + 2 * RESTART_PAUSE).is_empty());
    }

    #[test]
    fn a_node_that_does_not_start_is_given_up_and_gets_new_attempts_when_told_to_start() {
        let mut supervisor = Supervisor::default();
        let mut now = Instant::now();
        let mut attempts = 0;
        while let Some(NodeEvent::Ended { .. }) = supervisor.on_node_ended(NODE, killed(), now) {
            now += RESTART_PAUSE;
            assert_eq!(supervisor.take_due(now), [NODE]);
            attempts += 1;
            now += Duration::from_secs(1);
        }
        assert_eq!(attempts, FAILED_STARTS_MAX);
        supervisor.note_action(NODE, Action::Start);
        assert!(matches!(supervisor.on_node_ended(NODE, killed(), now), Some(NodeEvent::Ended { .. })));
    }

    #[test]
    fn a_node_that_runs_for_a_while_between_its_ends_is_never_given_up() {
        let mut supervisor = Supervisor::default();
        let mut now = Instant::now();
        for _ in 0..3 * FAILED_STARTS_MAX {
            assert!(matches!(supervisor.on_node_ended(NODE, killed(), now), Some(NodeEvent::Ended { .. })));
            now += RESTART_PAUSE;
            assert_eq!(supervisor.take_due(now), [NODE]);
            now += FAILED_START_WITHIN;
        }
    }
}
