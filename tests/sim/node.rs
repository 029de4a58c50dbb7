//! A node of the simulated cluster: its storage, which outlives its process, and the switch that stops the process.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use highwater_controller::MemStore;
use highwater_env::{Entropy, SeededEntropy};
use highwater_storage::sim::{Crash, SimDisk};
use tokio::sync::watch;

/// What a node keeps its data on.
#[derive(Clone)]
pub enum Storage {
    /// The disk of a broker.
    Disk(SimDisk),
    /// The Raft store of a controller.
    Store(Arc<MemStore>),
}

/// Clones are the same node.
#[derive(Clone)]
pub struct Node {
    pub storage: Storage,
    pub switch: Switch,
    random: Rc<SeededEntropy>,
}

impl Node {
    pub fn new(storage: Storage, seed: u64) -> Self {
        Self { storage, switch: Switch::default(), random: Rc::new(SeededEntropy::new(seed)) }
    }

    /// The disk, if the node is a broker.
    pub fn disk(&self) -> Option<&SimDisk> {
        match &self.storage {
            Storage::Disk(disk) => Some(disk),
            Storage::Store(_) => None,
        }
    }

    /// Applies the effect of a crash to the storage. A power loss also takes what was not synced.
    pub fn crash(&self, power_loss: bool) {
        match &self.storage {
            Storage::Disk(disk) => disk.crash(if power_loss { Crash::Power } else { Crash::Process }),
            // The controller's store writes from a thread of its own. So a part of what was not synced may be on the
            // device after either kind of crash.
            Storage::Store(store) => store.crash(self.random.below(store.unsynced() as u64 + 1) as usize),
        }
    }

    /// Lets the process die after `calls` more calls to its disk. A controller dies when it makes the next call after
    /// these.
    pub fn die_after_calls(&self, calls: u64) {
        match &self.storage {
            Storage::Disk(disk) => disk.end_run_after(calls),
            Storage::Store(store) => store.end_life_after(calls),
        }
    }

    /// Whether the process has reached the call at which it dies.
    pub fn has_reached_last_call(&self) -> bool {
        match &self.storage {
            Storage::Disk(disk) => disk.is_run_over(),
            Storage::Store(store) => store.is_life_over(),
        }
    }

    /// While the storage is stalled, every call to it waits.
    pub fn stall(&self, stalled: bool) {
        match &self.storage {
            Storage::Disk(disk) => disk.stall(stalled),
            Storage::Store(store) => store.stall(stalled),
        }
    }
}

/// Connects a node's process with the run that controls it. Clones are the same switch.
#[derive(Clone, Default)]
pub struct Switch(Rc<Inner>);

#[derive(Default)]
struct Inner {
    stop: watch::Sender<bool>,
    /// Why the process has ended by itself.
    ended: RefCell<Option<String>>,
    /// Whether the controller waits to be added to an existing cluster.
    joins: Cell<bool>,
    /// Whether the controller is told at each start that most disks are lost (`rebuild_from_survivors`).
    rebuilds: Cell<bool>,
    /// True if the controller has lost its disk, and does not vote yet.
    is_incomplete: Cell<bool>,
    /// Whether the controller was the active one when it was last looked at.
    is_active: Cell<bool>,
    /// True if no broker runs on the host, because it was not added yet, or was removed.
    is_unused: watch::Sender<bool>,
}

impl Switch {
    /// Resets the switch for a process that starts.
    pub fn started(&self) {
        self.0.stop.send_replace(false);
        self.0.ended.take();
    }

    /// Tells the process to shut down.
    pub fn stop(&self) {
        self.0.stop.send_replace(true);
    }

    pub async fn stopped(&self) {
        // This can't fail: the switch has the sender.
        let _ = self.0.stop.subscribe().wait_for(|stop| *stop).await;
    }

    /// Notes that the process has ended, and why.
    pub fn record_end(&self, why: String) {
        self.0.ended.replace(Some(why));
    }

    /// Why the process has ended. Returns it only once.
    pub fn take_end(&self) -> Option<String> {
        self.0.ended.take()
    }

    /// Lets a broker run on the host.
    pub fn begin_use(&self) {
        self.0.is_unused.send_replace(false);
    }

    /// Tells the broker to shut down. No broker runs on the host until [`Self::begin_use`].
    pub fn end_use(&self) {
        if !self.0.is_unused.send_replace(true) {
            self.stop();
        }
    }

    /// Waits until a broker may run on the host. Returns false if the process is told to stop before that.
    pub async fn wait_for_use(&self) -> bool {
        if !*self.0.is_unused.borrow() {
            return true;
        }
        let mut is_unused = self.0.is_unused.subscribe();
        tokio::select! {
            biased;
            () = self.stopped() => false,
            _ = is_unused.wait_for(|is_unused| !is_unused) => true,
        }
    }

    pub fn joins(&self) -> bool {
        self.0.joins.get()
    }

    pub fn set_joins(&self, joins: bool) {
        self.0.joins.set(joins);
    }

    pub fn is_used(&self) -> bool {
        !*self.0.is_unused.borrow()
    }

    pub fn rebuilds(&self) -> bool {
        self.0.rebuilds.get()
    }

    /// Lets a controller that has lost its disk start with `rebuild_from_survivors`, until it has the metadata.
    pub fn rebuild_if_incomplete(&self) {
        self.0.rebuilds.set(self.is_incomplete());
    }

    pub fn is_incomplete(&self) -> bool {
        self.0.is_incomplete.get()
    }

    pub fn set_incomplete(&self, is_incomplete: bool) {
        self.0.is_incomplete.set(is_incomplete);
        self.0.rebuilds.set(self.rebuilds() && is_incomplete);
    }

    pub fn is_active(&self) -> bool {
        self.0.is_active.get()
    }

    pub fn set_active(&self, is_active: bool) {
        self.0.is_active.set(is_active);
    }
}
