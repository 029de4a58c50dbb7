//! Three logs share a journal of 64 KiB, which wraps and is often full. They are compared with a model under random
//! operations, and the process ends at any call to the disk, also while it recovers. Some logs begin with a
//! placeholder, and get their files on the way. Some starts find the disk full, so that these logs stay in memory. In
//! half of the cases, the logs are opened and closed together.
//!
//! After every crash this must hold:
//! - Everything that counted as durable is there, byte for byte.
//! - Each batch follows the one that it once followed, so a log is never a mix of two histories.
//! - A truncation that was synced is not undone, unless the journal was full.
//! - Nothing counts as corrupt. If a bit has flipped in the journal, a log that lacks durable records is possibly
//!   truncated.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::executor::block_on;
use highwater_record::{Batch, BatchBuilder, Compression, split};
use highwater_storage::sim::{Crash, SimDisk};
use highwater_storage::{DataDir, Log, LogConfig, NewLog, SyncJob};
use highwater_types::{
    BrokerEpoch, BrokerId, DataDirId, LeaderEpoch, Offset, PartitionId, TimestampMs, TimestampType, TopicId,
    TopicPartition,
};
use proptest::prelude::*;

const LOGS: usize = 3;
const JOURNAL_BYTES: u64 = 64 << 10;
const RESERVE_BYTES: u64 = 1 << 30;
const NOW: TimestampMs = TimestampMs::new(0);

/// An error means that the process has ended.
type Step<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Debug, Clone)]
enum Op {
    /// Appends so many bytes, and begins a sync unless one is running.
    Append(usize),
    FinishSync,
    Write(usize),
    Checkpoint,
    FlushOverdue,
    /// Lets older entries expire, and erases those that no log pins.
    Erase,
    Flush,
    CreateFiles,
    /// Deletes the log, and creates an empty one with a placeholder.
    Recreate,
    /// Truncates what lies above the high watermark to a part of it in 256ths, and continues in a new leader epoch.
    Truncate(u8),
    /// Moves the log's start to a part of the committed records, in 256ths.
    AdvanceStart(u8),
    RestartAt(u8),
    /// The process ends after so many more calls to the disk.
    EndAfter(u8),
    /// The process closes its logs and ends.
    Stop,
    Crash,
}

fn op() -> impl Strategy<Value = Op> {
    let bytes = || prop_oneof![9 => 0..300usize, 1 => 3_000..9_000usize];
    prop_oneof![
        8 => bytes().prop_map(Op::Append),
        8 => Just(Op::FinishSync),
        24 => bytes().prop_map(Op::Write),
        2 => Just(Op::Checkpoint),
        3 => Just(Op::FlushOverdue),
        5 => Just(Op::Erase),
        1 => Just(Op::Flush),
        1 => Just(Op::CreateFiles),
        4 => Just(Op::Recreate),
        3 => any::<u8>().prop_map(Op::Truncate),
        1 => any::<u8>().prop_map(Op::AdvanceStart),
        1 => any::<u8>().prop_map(Op::RestartAt),
        3 => (0..40u8).prop_map(Op::EndAfter),
        1 => Just(Op::Stop),
        1 => Just(Op::Crash),
    ]
}

/// The records that were written to a log, and those of them that the log has promised.
#[derive(Default)]
struct Model {
    /// The batches that the log should have, by base offset.
    now: BTreeMap<Offset, Bytes>,
    /// All batches that were ever appended, each with the one before it.
    previous: BTreeMap<Bytes, Option<Bytes>>,
    durable: Offset,
    epoch: i32,
    /// The log was truncated, and no sync that began after that has ended.
    has_unsynced_truncation: bool,
}

struct Replica {
    log: Log,
    /// The running sync, and whether it began after the last truncation.
    job: Option<(SyncJob, bool)>,
}

struct World {
    hardware: SimDisk,
    dir: Arc<DataDir>,
    replicas: Vec<Replica>,
    models: [Model; LOGS],
    written: usize,
}

fn partition(index: usize) -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(7), PartitionId::new(index as u32))
}

fn partitions() -> [TopicPartition; LOGS] {
    std::array::from_fn(partition)
}

fn config() -> LogConfig {
    LogConfig { segment_bytes: 20_000, index_interval_bytes: 500, ..LogConfig::default() }
}

/// With `is_full`, the disk has only its reserve until the logs are open.
fn open(hardware: &SimDisk, is_full: bool) -> Step<(Arc<DataDir>, Vec<Replica>)> {
    hardware.set_capacity(if is_full { RESERVE_BYTES } else { u64::MAX });
    let (dir, _) =
        DataDir::open(hardware.mount(), Path::new("/data"), BrokerId::new(1), DataDirId::from_u128(1), RESERVE_BYTES)?;
    dir.begin_run(BrokerEpoch::new(1), BrokerEpoch::NONE)?;
    let are_synced_together = dir.begin_opening(&partitions());
    let open_log = |index| Ok(block_on(dir.open_log(partition(index), config(), NOW))?.0);
    let mut logs: Vec<Log> = (0..LOGS).map(open_log).collect::<Step<_>>()?;
    if are_synced_together {
        dir.finish_opening(&mut logs);
    }
    let replicas = logs.into_iter().map(|log| Replica { log, job: None }).collect();
    hardware.set_capacity(u64::MAX);
    dir.refresh_space()?;
    dir.maintain_journal(JOURNAL_BYTES);
    Ok((dir, replicas))
}

fn read_from(log: &Log, mut from: Offset) -> Vec<Batch> {
    let mut all = Vec::new();
    while from < log.end_offset() {
        let pieces = block_on(log.read(from, Offset::MAX, 1 << 20, true).unwrap().read()).unwrap();
        all.extend(split(pieces.concat().into()).unwrap());
        from = all.last().unwrap().header().next_offset();
    }
    all
}

fn part_of(from: Offset, to: Offset, part: u8) -> Offset {
    from.plus((to.get() - from.get()) * i64::from(part) / 256)
}

impl World {
    fn new(seed: u64) -> Self {
        let hardware = SimDisk::new(seed);
        hardware.set_syncs_together(seed % 2 == 1);
        let (dir, replicas) = open(&hardware, false).unwrap();
        Self { hardware, dir, replicas, models: Default::default(), written: 0 }
    }

    fn append(&mut self, index: usize, bytes: usize) -> Step {
        let log = &mut self.replicas[index].log;
        let model = &mut self.models[index];
        // No two batches are alike.
        self.written += 1;
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.append(NOW, Some(self.written.to_string().as_bytes()), Some(&vec![b'.'; bytes]), &[])?;
        let mut batch = builder.build()?.to_vec();
        let base = log.end_offset();
        let epoch = LeaderEpoch::new(model.epoch);
        highwater_record::stamp(&mut batch, base, epoch);
        let batch = Bytes::from(batch);
        model.previous.insert(batch.clone(), model.now.values().next_back().cloned());
        model.now.insert(base, batch.clone());
        log.append_leader(&split(batch)?, epoch, TimestampType::CreateTime, NOW)?;
        self.begin_sync(index);
        Ok(())
    }

    fn begin_sync(&mut self, index: usize) {
        let Replica { log, job } = &mut self.replicas[index];
        *job = job.take().or_else(|| Some((log.begin_sync()?, true)));
    }

    fn finish_sync(&mut self, index: usize) -> Step {
        let (Replica { log, job }, model) = (&mut self.replicas[index], &mut self.models[index]);
        let Some((job, covers_truncation)) = job.take() else { return Ok(()) };
        let overflows = self.dir.journal().counters().overflows.get();
        block_on(job.run())?;
        model.durable = log.finish_sync(job);
        if covers_truncation && overflows == self.dir.journal().counters().overflows.get() && !log.needs_sync() {
            model.has_unsynced_truncation &= overflows > 0;
        }
        Ok(())
    }

    fn sync(&mut self, index: usize) -> Step {
        self.finish_sync(index)?;
        self.begin_sync(index);
        self.finish_sync(index)
    }

    /// Notes that the records from `end` on are about to be removed.
    fn note_truncation(&mut self, index: usize, end: Offset) {
        let model = &mut self.models[index];
        model.now.retain(|base, _| *base < end);
        model.durable = model.durable.min(end);
        model.epoch += 1;
        model.has_unsynced_truncation = true;
        self.replicas[index].job.iter_mut().for_each(|(_, covers_truncation)| *covers_truncation = false);
    }

    fn recreate(&mut self, index: usize) -> Step {
        self.finish_sync(index)?;
        self.dir.maintain_journal(JOURNAL_BYTES);
        if self.dir.journal().pinned_bytes().is_none() {
            return Ok(());
        }
        // A crash can leave the old log whole, or none.
        self.note_truncation(index, Offset::ZERO);
        block_on(self.dir.delete_partition(partition(index)))?;
        let leader_epoch = LeaderEpoch::new(self.models[index].epoch);
        let new = NewLog { partition: partition(index), leader_epoch, config: config() };
        let created = block_on(self.dir.create_logs(vec![new])).and_then(|mut logs| logs.pop());
        self.replicas[index].log = created.ok_or("the log was not created")?;
        self.models[index] = Model { epoch: leader_epoch.get(), ..Model::default() };
        Ok(())
    }

    fn close(&mut self) -> Step {
        (0..LOGS).try_for_each(|index| self.finish_sync(index))?;
        let mut logs: Vec<Log> = self.replicas.drain(..).map(|replica| replica.log).collect();
        let results = if self.dir.begin_closing(&partitions()) {
            self.dir.close_together(&mut logs)
        } else {
            logs.iter_mut().map(|log| log.flush_and_close(log.checkpointed_hw())).collect()
        };
        assert!(results.iter().all(Result::is_ok) || self.hardware.is_run_over(), "{results:?}");
        results.into_iter().try_for_each(|result| result)?;
        self.models.iter_mut().zip(&logs).for_each(|(model, log)| model.durable = log.end_offset());
        self.dir.remove_journal()?;
        Ok(self.dir.write_clean_marker(BrokerEpoch::new(1))?)
    }

    fn apply(&mut self, index: usize, op: &Op) -> Step {
        let log = &mut self.replicas[index].log;
        let start = log.start_offset();
        let committed = log.checkpointed_hw();
        let end = log.end_offset();
        match *op {
            Op::Append(bytes) => self.append(index, bytes)?,
            Op::FinishSync => self.finish_sync(index)?,
            Op::Write(bytes) => self.append(index, bytes).and_then(|()| self.sync(index))?,
            Op::Checkpoint => log.checkpoint(committed.max(log.durable_offset()))?,
            Op::FlushOverdue => {
                for overdue in self.dir.journal().overdue() {
                    let index = overdue.partition.get() as usize;
                    self.replicas[index].log.request_flush();
                    self.sync(index)?;
                }
            }
            Op::Erase => {
                self.dir.journal().expire_entries();
                while block_on(self.dir.journal().erase_expired()) {}
                if let Some(why) = self.dir.status().offline_reason() {
                    return Err(why.to_string().into());
                }
            }
            Op::Flush => {
                log.request_flush();
                self.begin_sync(index);
            }
            Op::CreateFiles => log.create_files()?,
            Op::Recreate => self.recreate(index)?,
            Op::Truncate(part) => {
                let to = part_of(committed, end, part);
                self.note_truncation(index, to);
                self.replicas[index].log.truncate_to(to)?;
            }
            Op::AdvanceStart(part) => {
                log.note_high_watermark(committed.max(log.durable_offset()));
                log.advance_start(part_of(start, log.checkpointed_hw(), part))?;
            }
            Op::RestartAt(offset) => {
                self.note_truncation(index, Offset::ZERO);
                self.replicas[index].log.restart_at(Offset::new(offset.into()), &[])?;
            }
            // A process that has ended does not come back, also if no operation has returned an error yet:
            // `Log::finish_sync` leaves its errors to the next write.
            Op::EndAfter(_) if self.hardware.is_run_over() => return Err("the process has ended".into()),
            Op::EndAfter(calls) => self.hardware.end_run_after(calls.into()),
            Op::Stop => return self.close().and(Err("a stop".into())),
            Op::Crash => return Err("a crash".into()),
        }
        Ok(())
    }

    /// Crashes twice: the second time during recovery, after `calls` calls to the disk.
    fn crash(&mut self, crash: Crash, calls: u64) {
        self.hardware.crash(crash);
        self.hardware.end_run_after(calls);
        drop(open(&self.hardware, calls.is_multiple_of(2)));
        self.hardware.crash(crash);
        (self.dir, self.replicas) = open(&self.hardware, calls % 4 > 1).unwrap();
    }

    /// Compares the logs with their models after a crash. With `may_lack`, a possibly truncated log may lack durable
    /// records.
    fn check(&mut self, may_lack: bool) {
        for (Replica { log, .. }, model) in self.replicas.iter().zip(&mut self.models) {
            assert_eq!(log.corruption(), None);
            let is_excused = may_lack && log.possibly_truncated_at().is_some();
            assert!(is_excused || log.end_offset() >= model.durable, "{} of {}", log.end_offset(), model.durable);
            let found = read_from(log, log.start_offset());
            for (index, batch) in found.iter().enumerate() {
                let base = batch.header().base_offset;
                if base < model.durable || !model.has_unsynced_truncation {
                    assert_eq!(model.now.get(&base), Some(batch.bytes()), "at {base}");
                }
                let previous = model.previous.get(batch.bytes()).expect("the batch was appended once");
                assert!(index == 0 || previous.as_ref() == Some(found[index - 1].bytes()), "before {base}");
                assert_eq!(log.epochs().epoch_at(base), Some(batch.header().leader_epoch), "at {base}");
            }
            model.now = found.into_iter().map(|batch| (batch.header().base_offset, batch.into_bytes())).collect();
            model.durable = log.durable_offset();
            // The records lost in the crash are truncated, and a leader continues in a new epoch.
            model.has_unsynced_truncation = true;
            model.epoch += 1;
        }
    }
}

fn crash() -> impl Strategy<Value = Crash> {
    prop_oneof![Just(Crash::Process), Just(Crash::Power), Just(Crash::Power), Just(Crash::PowerLosingAll)]
}

#[test]
fn logs_that_are_opened_and_closed_together_need_no_syncs_of_their_own() {
    let syncs_with = |written_logs: usize| {
        let mut world = World::new(1);
        (0..2 * written_logs).for_each(|write| world.apply(write / 2, &Op::Write(100)).unwrap());
        for Replica { log, .. } in &mut world.replicas[..written_logs] {
            log.begin_epoch(LeaderEpoch::new(1)).unwrap();
        }
        let before = world.hardware.sync_count();
        world.crash(Crash::Process, 0);
        world.check(false);
        assert!(world.dir.journal().pinned_bytes().is_some(), "all logs have left the old journal");
        world.close().unwrap();
        world.crash(Crash::PowerLosingAll, 0);
        world.check(false);
        world.hardware.sync_count() - before
    };
    assert_eq!(syncs_with(LOGS), syncs_with(1));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 400,
        max_shrink_iters: 4000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn durable_records_survive_a_crash_at_any_call(
        seed in any::<u64>(),
        steps in prop::collection::vec((0..LOGS, op(), crash(), 0..200u64), 1..150),
    ) {
        let mut world = World::new(seed);
        for (index, op, crash, calls) in steps.into_iter().chain([(0, Op::Crash, Crash::Power, 0)]) {
            if let Err(error) = world.apply(index, &op) {
                assert!(matches!(op, Op::Crash | Op::Stop) || world.hardware.is_run_over(), "{error}");
                world.crash(crash, calls);
                world.check(false);
            }
        }
    }

    #[test]
    fn a_flipped_bit_in_the_journal_gives_no_wrong_record_and_no_silent_loss(
        writes in prop::collection::vec((0..LOGS, 0..5_000usize), 1..12),
        position in any::<u32>(),
    ) {
        let mut world = World::new(0);
        (0..LOGS).for_each(|index| world.sync(index).unwrap());
        writes.into_iter().for_each(|(index, bytes)| world.apply(index, &Op::Write(bytes)).unwrap());
        // Corruption of the newest group can't be told from a torn write. So this one is not acknowledged.
        let bytes = world.dir.journal().counters().bytes.get();
        world.append(0, 10).unwrap();
        block_on(world.replicas[0].job.take().unwrap().0.run()).unwrap();
        prop_assume!(bytes > 0 && world.dir.journal().counters().bytes.get() > bytes);
        // The journal is a ring, so more can be written to it than it holds.
        let position = 4096 + u64::from(position) % bytes.min(JOURNAL_BYTES - 4096);
        world.hardware.flip_bit(Path::new("/data/journal"), position, 0).unwrap();
        world.crash(Crash::PowerLosingAll, 0);
        world.check(true);
    }
}
