//! Lets brokers testify which metadata was committed, for a controller whose disk may have gone back in time.
//!
//! A controller that starts from an old snapshot of its volume can't tell that from an ordinary restart. Brokers have
//! only committed metadata, and state its history to each controller at which they try to register.
//!
//! **Invariant**: from its start until it has caught up with a leader, a controller helps a log to a majority only if
//! that log has everything that brokers have stated. It first waits for the brokers. The exception is a log than which
//! no voter has a newer one: then the metadata was restored on all of them.
//!
//! Example with three controllers:
//! 1. Controllers 1 and 3 commit version 100, and the brokers get it. Controller 2 is slow and has version 90.
//! 2. Controller 1 dies, and controller 3 restarts from a snapshot with version 90.
//! 3. The brokers look for the active controller, and state version 100 to controllers 2 and 3.
//! 4. Neither of them stands for election. Controller 1 returns, and is elected.
//!
//! Controllers that have caught up need no witnesses, so an ordinary failover waits for no broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_metadata::{ClusterImage, KnownMetadata, MetadataHistory, Registration};
use highwater_types::BrokerId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{AppliedState, LogStore};

/// The time from the first broker's statement after which most brokers are enough.
const WAIT_FOR_ALL: Duration = Duration::from_secs(1);
/// The time from the first broker's statement after which any number is enough. A broker calls each controller within
/// this time, even if one of them does not respond.
const WAIT_FOR_MOST: Duration = Duration::from_secs(5);
/// The most brokers whose statements are kept.
const BROKERS_MAX: usize = 1_000;

/// The newest metadata that a broker has seen.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Testimony {
    pub broker: BrokerId,
    pub cluster_id: String,
    pub history: MetadataHistory,
}

/// How sure a controller is that its log has all entries that it ever acknowledged, from least to most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Assurance {
    /// Too few brokers have called since the controller started.
    AwaitsBrokers,
    /// The controller knows what the reachable brokers have seen.
    BrokersHeard,
    /// The controller has had all committed metadata at some time since it started. This is also assumed of a
    /// controller of 0.7.0, which states nothing.
    #[default]
    CaughtUp,
}

/// The statements of brokers since this controller started. Clones share their state.
#[derive(Clone)]
pub(crate) struct Witnesses {
    applied: AppliedState,
    log: LogStore,
    /// An operator has accepted the loss of the newest metadata.
    rebuilds_from_survivors: bool,
    has_caught_up: Arc<AtomicBool>,
    statements: Arc<Mutex<Statements>>,
}

#[derive(Default)]
struct Statements {
    /// The brokers that have called this controller itself.
    heard: BTreeSet<BrokerId>,
    first_heard_at: Option<Instant>,
    /// These include the testimonies that other controllers have passed on.
    newest: BTreeMap<BrokerId, Testimony>,
}

impl Witnesses {
    pub(super) fn new(applied: AppliedState, log: LogStore, rebuilds_from_survivors: bool) -> Self {
        let has_caught_up = Arc::new(AtomicBool::new(rebuilds_from_survivors));
        Self { applied, log, rebuilds_from_survivors, has_caught_up, statements: Arc::default() }
    }

    /// Notes what a broker states as it tries to register, whether or not this controller is the active one.
    pub(crate) fn note_registration(&self, registration: &Registration) {
        let broker = registration.broker;
        if let Some(cluster_id) = &registration.cluster_id {
            if is_other_cluster(&self.applied.image(), cluster_id) {
                return;
            }
            let histories = match &registration.known_metadata {
                KnownMetadata::InUse(history) => std::slice::from_ref(history),
                KnownMetadata::Remembered(histories) => histories,
            };
            for history in histories {
                self.note(Testimony { broker, cluster_id: cluster_id.clone(), history: history.clone() });
            }
        }
        let mut statements = self.statements.lock();
        statements.first_heard_at.get_or_insert_with(Instant::now);
        if statements.heard.len() < BROKERS_MAX {
            statements.heard.insert(broker);
        }
    }

    /// Keeps a testimony, unless its broker has given a newer one.
    pub(super) fn note(&self, testimony: Testimony) {
        let newest = &mut self.statements.lock().newest;
        let age = |stated: &Testimony| (stated.history.restorations, stated.history.version);
        let known = newest.get(&testimony.broker);
        if known.map_or(newest.len() < BROKERS_MAX, |known| age(known) <= age(&testimony)) {
            newest.insert(testimony.broker, testimony);
        }
    }

    /// Notes that this controller has all committed metadata.
    pub(super) fn note_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Release);
    }

    /// Without any broker, the wait has no end. No client could use an active controller then.
    pub(super) fn assurance(&self) -> Assurance {
        if self.has_caught_up.load(Ordering::Acquire) {
            return Assurance::CaughtUp;
        }
        let image = self.applied.image();
        let statements = self.statements.lock();
        let brokers = image.member_brokers().count();
        let heard = image.member_brokers().filter(|broker| statements.heard.contains(&broker.id)).count();
        let wait = if heard * 2 > brokers { WAIT_FOR_ALL } else { WAIT_FOR_MOST };
        if heard == brokers || statements.first_heard_at.is_some_and(|at| at.elapsed() >= wait) {
            Assurance::BrokersHeard
        } else {
            Assurance::AwaitsBrokers
        }
    }

    /// Returns the newest metadata that a broker has seen, and that this controller's log lacks.
    pub(super) fn missing(&self) -> Option<Testimony> {
        if self.rebuilds_from_survivors {
            return None;
        }
        let applied = self.applied.image();
        let logged = self.log.history_after(&applied);
        let is_missing = |stated: &&Testimony| {
            !is_other_cluster(&applied, &stated.cluster_id)
                && continues(&applied, &stated.history)
                && logged.fork(&stated.history).is_some()
        };
        self.statements.lock().newest.values().filter(is_missing).max_by_key(|stated| stated.history.version).cloned()
    }
}

fn is_other_cluster(applied: &ClusterImage, cluster_id: &str) -> bool {
    !applied.cluster_id.is_empty() && applied.cluster_id != cluster_id
}

/// Returns whether `known` can be a continuation of the applied metadata. If the two have forked, `known` was lost by
/// an earlier restore, and no wait brings it back. A history that begins later has too few terms to show a fork.
fn continues(applied: &ClusterImage, known: &MetadataHistory) -> bool {
    applied.fork(known) == Some(applied.version)
        || known.terms.first().is_some_and(|term| term.after >= applied.version)
}
