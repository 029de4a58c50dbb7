//! A modeled broker: its data directory, its process, and what it tells the controller of them.
//!
//! This file stands for `crates/storage/src/data_dir.rs`, and for `last_run.rs` and `copies.rs` in
//! `crates/replica/src/partitions/`.

use std::rc::Rc;

use highwater_metadata::{
    CopyFound, DataDirFound, DataDirsFound, KnownMetadata, LogPresence, MetadataHistory, PartitionLogEnd, Registration,
    ReplicaReport, RetiredLog, last_possibly_served,
};
use highwater_types::{BrokerEpoch, BrokerId, DataDirId, FeatureLevel, HostPort, IncarnationId};

use crate::controller::{CLUSTER_ID, Metadata};
use crate::coverage::{Coverage, State};
use crate::local_logs::ClosedLog;
use crate::log::{Log, offset};
use crate::roles::Role;

#[derive(Debug, Clone)]
pub struct DataDir {
    /// The partition's directory. Logs that were quarantined are not modeled, because no broker reads them again.
    pub log: Option<Log>,
    /// `None` until a process has opened the data directory.
    id: Option<DataDirId>,
    has_cluster_id: bool,
    /// The last run that began with this data directory.
    latest_run: BrokerEpoch,
    /// The last run before `latest_run` in which the data directory was in use.
    run_before: BrokerEpoch,
    pub clean_shutdown: Option<BrokerEpoch>,
    pub known_metadata: Option<MetadataHistory>,
}

impl DataDir {
    pub fn empty() -> Self {
        Self {
            log: None,
            id: None,
            has_cluster_id: false,
            latest_run: BrokerEpoch::NONE,
            run_before: BrokerEpoch::NONE,
            clean_shutdown: None,
            known_metadata: None,
        }
    }

    /// Returns the data directory as it is after it was unmounted or copied: with all writes.
    pub fn flushed(mut self) -> Self {
        self.log.iter_mut().for_each(Log::sync_all);
        self
    }
}

/// All that a broker loses when its process ends.
#[derive(Debug)]
pub struct Process {
    pub broker_epoch: BrokerEpoch,
    /// The index of the version with the registration. The process applies no older one.
    pub first_version: usize,
    /// The newest version that the process has applied.
    pub metadata: Option<Rc<Metadata>>,
    pub role: Role,
    /// The state of the log that the process found at its start, until the metadata shows it.
    pub presence: LogPresence,
    /// The report that the controller has from the current session.
    pub reported: Option<ReplicaReport>,
    pub wants_shutdown: bool,
    /// Set while the data directory has a log, and the broker is not a replica.
    pub kept: Option<RetiredLog>,
    /// Outdated logs that were renamed, and wait for the leader's confirmation.
    pub replaced: Vec<ClosedLog>,
}

#[derive(Debug)]
pub struct Broker {
    pub id: BrokerId,
    pub dir: DataDir,
    pub process: Option<Process>,
    /// The broker's own disk, while an empty mount point takes its place.
    pub unmounted: Option<DataDir>,
    pub backup: Option<DataDir>,
    /// Changes when the machine reboots or gets another disk. Then the lock on the data directory has another identity.
    pub mounts: u32,
    starts: u32,
    /// The last run in which the broker has asked to be unfenced.
    pub ready_in: BrokerEpoch,
    /// The logs that the broker has deleted, until the invariants have seen them.
    pub deleted: Vec<ClosedLog>,
    pub coverage: Coverage,
}

impl Broker {
    pub fn new(id: BrokerId) -> Self {
        Self {
            id,
            dir: DataDir::empty(),
            process: None,
            unmounted: None,
            backup: None,
            mounts: 0,
            starts: 0,
            ready_in: BrokerEpoch::NONE,
            deleted: Vec::new(),
            coverage: Coverage::default(),
        }
    }

    pub fn metadata(&self) -> Option<&Rc<Metadata>> {
        self.process.as_ref()?.metadata.as_ref()
    }

    /// Returns whether the last run that began with the data directory has ended before the broker asked to be
    /// unfenced.
    pub fn has_aborted_run(&self) -> bool {
        self.dir.latest_run > self.ready_in
    }

    /// Opens the data directory for a new process, and returns its registration.
    pub fn registration(&mut self) -> Registration {
        self.starts += 1;
        let clean_shutdown = self.dir.clean_shutdown.take();
        let data_dir = *self.dir.id.get_or_insert(DataDirId::from_u128(self.starts.into()));
        Registration {
            broker: self.id,
            incarnation: IncarnationId::from_u128(self.starts.into()),
            cluster_id: self.dir.has_cluster_id.then(|| CLUSTER_ID.to_owned()),
            client_endpoint: HostPort::new("", 0),
            internal_endpoint: HostPort::new("", 0),
            listeners: Vec::new(),
            partitions_max: None,
            feature_level: FeatureLevel::SUPPORTED,
            rack: None,
            clean_shutdown: clean_shutdown.is_some(),
            previous_broker_epoch: clean_shutdown.unwrap_or(BrokerEpoch::NONE),
            data_dir_lock: Some(self.mounts.to_string()),
            data_dirs: [(data_dir, String::new())].into(),
            known_metadata: KnownMetadata::Remembered(self.dir.known_metadata.iter().cloned().collect()),
        }
    }

    pub fn on_registered(&mut self, broker_epoch: BrokerEpoch, first_version: usize) {
        self.dir.has_cluster_id = true;
        self.process = Some(Process {
            broker_epoch,
            first_version,
            metadata: None,
            role: Role::None,
            presence: LogPresence::AsKnown,
            reported: None,
            wants_shutdown: false,
            kept: None,
            replaced: Vec::new(),
        });
    }

    /// Notes the first run in the data directory, as if it had begun before the topic was created.
    pub fn begin_first_run(&mut self, metadata: &Metadata) {
        let run = self.process.as_ref().unwrap().broker_epoch;
        self.dir.latest_run = run;
        self.ready_in = run;
        self.dir.log = metadata.view.replicas.contains(&self.id).then(|| Log::new(run, metadata.view.leader_epoch));
    }

    /// Compares the log with the first metadata of the process, and notes the run in the data directory.
    pub fn begin_run(&mut self, metadata: &Metadata) {
        let process = self.process.as_mut().unwrap();
        let me = metadata.image.broker(self.id).unwrap();
        let served_max = last_possibly_served(me.served_epoch, process.broker_epoch);
        let data_dir_served = if self.dir.latest_run > served_max { self.dir.run_before } else { self.dir.latest_run };
        let dir = DataDirFound { id: self.dir.id.unwrap(), last_run: data_dir_served };
        let dirs = DataDirsFound::new(me, &[dir]);
        let found = |log: &Log| CopyFound::Log { data_dir_served, created_in: Some(log.created_in_run) };
        let copy = self.dir.log.as_ref().map_or(CopyFound::Nothing, found);
        if metadata.view.replicas.contains(&self.id) {
            process.presence = dirs.judge(self.id, metadata.state(), copy);
        }
        self.coverage.count_if(process.presence == LogPresence::Missing, State::LogMissing);
        self.coverage.count_if(process.presence == LogPresence::Gone, State::LogGone);
        self.coverage.count_if(process.presence == LogPresence::Returned, State::LogReturned);
        self.dir.run_before = data_dir_served;
        self.dir.latest_run = process.broker_epoch;
    }

    /// Removes from the report what the metadata shows already.
    pub fn drop_reported(&mut self, metadata: &Metadata) {
        let process = self.process.as_mut().unwrap();
        let state = metadata.state();
        let lost = state.lost_storage(self.id);
        let is_heard = match process.presence {
            LogPresence::AsKnown => true,
            LogPresence::Missing => lost.is_some(),
            LogPresence::Gone => lost.is_some_and(|lost| lost.is_gone()),
            LogPresence::Returned => lost.is_none(),
        };
        if is_heard || !state.replicas.contains(&self.id) {
            process.presence = LogPresence::AsKnown;
        }
        if let Some(log) = self.dir.log.as_mut().filter(|_| process.kept.is_none()) {
            log.is_possibly_truncated &= state.is_candidate(self.id) && !state.condition(self.id).possibly_truncated;
        }
    }

    /// Returns the report on the replica, if the controller does not have it from the current session.
    pub fn take_new_report(&mut self) -> Option<ReplicaReport> {
        let process = self.process.as_mut()?;
        let possibly_truncated =
            process.kept.is_none() && self.dir.log.as_ref().is_some_and(|log| log.is_possibly_truncated);
        let report = ReplicaReport { presence: process.presence, possibly_truncated, ..ReplicaReport::default() };
        let is_new = process.reported.replace(report) != Some(report);
        self.coverage.count_if(is_new && possibly_truncated, State::LogPossiblyTruncated);
        is_new.then_some(report)
    }

    /// Returns the end of the log, if an election waits for it. A replica without a leader fsyncs its log, and
    /// the model lets that fsync end first.
    pub fn awaited_log_end(&mut self) -> Option<PartitionLogEnd> {
        let metadata = self.metadata().filter(|metadata| metadata.view.leader.is_none())?;
        let partition = metadata.partition;
        if !metadata.image.awaits_log_end(partition, self.id) {
            return None;
        }
        let leader_epoch = metadata.view.leader_epoch;
        let end = self.dir.log.as_mut().map_or(PartitionLogEnd::without_log(partition), |log| {
            log.sync_all();
            PartitionLogEnd::new(
                partition,
                log.extent().last_record_epoch,
                offset(log.start())..offset(log.end()),
                log.checkpointed(),
            )
        });
        Some(end.read_in(leader_epoch))
    }

    /// Writes down the high watermark, and which metadata the process has applied.
    pub fn checkpoint(&mut self) {
        let Some(metadata) = self.metadata() else { return };
        self.dir.known_metadata = Some(metadata.image.history());
        let high_watermark = self.high_watermark();
        self.dir.log.iter_mut().for_each(|log| log.checkpoint(high_watermark));
    }

    /// Ends the process after it has fsynced and closed everything.
    pub fn stop_cleanly(&mut self) {
        self.checkpoint();
        if let Some(process) = self.process.take() {
            self.dir.log.iter_mut().for_each(Log::sync_all);
            self.dir.clean_shutdown = Some(process.broker_epoch);
        }
    }
}
