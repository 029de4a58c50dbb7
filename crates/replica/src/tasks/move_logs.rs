//! Moves logs between the data directories of this broker, one after the other. The copies have the same rate limit as
//! those for other brokers, so that they do not slow producers down.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use highwater_storage::{DataDir, Log, LogCopy};
use highwater_types::Offset;
use tokio::sync::MutexGuard;
use tokio_util::sync::CancellationToken;

use super::every;
use crate::partition::{MISSING_FILE_PAUSE, Partition, TakeOutcome};
use crate::partitions::Partitions;
use crate::throttles::Throttles;

/// Interval at which the broker looks for disks that are too full.
const LOOK_PERIOD: Duration = Duration::from_secs(10);
/// The number of bytes that are copied at a time.
const PIECE_BYTES: usize = 1 << 20;

/// The parts of the broker that a move uses.
#[derive(Clone)]
pub(crate) struct LogMover {
    pub partitions: Arc<Partitions>,
    pub throttles: Arc<Throttles>,
    pub stopping: CancellationToken,
}

pub(crate) async fn run(mover: LogMover) {
    let mut interval = every(LOOK_PERIOD);
    loop {
        tokio::select! {
            biased;
            () = mover.partitions.log_move_added() => {}
            _ = interval.tick() => mover.partitions.relieve_full_disk(),
        }
        while let Some((partition, to)) = mover.partitions.next_log_move() {
            let owned = mover.clone();
            let tp = partition.tp();
            let new_dir = Arc::clone(&to);
            // If this task is stopped, the move must still come to an end.
            let moving =
                mover.partitions.spawn_directory_work(async move { move_log(&owned, &partition, &new_dir).await });
            if let Err(error) = moving.await {
                tracing::error!(partition = %tp, %error, "the move of a log to another data directory has failed");
            }
            mover.partitions.forget_log_move(tp, &to);
        }
    }
}

/// A log that was taken out of its partition for the last step of its move.
struct TakenLog<'p> {
    log: Box<Log>,
    high_watermark: Offset,
    /// Keeps other work from changing the files.
    files: MutexGuard<'p, ()>,
}

/// Moves one log, unless the copy fails or the move is given up.
async fn move_log(mover: &LogMover, partition: &Arc<Partition>, to: &Arc<DataDir>) {
    let tp = partition.tp();
    let mut copy = match LogCopy::begin(tp, Arc::clone(to)).await {
        Ok(copy) => copy,
        Err(error) => return log_failure(partition, to, &error),
    };
    match copy_log(mover, partition, to, &mut copy).await {
        Ok(Some(TakenLog { log, high_watermark, files: _files })) => {
            mover.partitions.finish_log_move(partition, to, copy, log, high_watermark).await;
        }
        Ok(None) => copy.discard().await,
        Err(error) => {
            log_failure(partition, to, &error);
            copy.discard().await;
        }
    }
}

/// Copies a log until little is left, and then takes it out of its partition. Returns `None` if the move was given up,
/// or if the log can't be moved now.
async fn copy_log<'p>(
    mover: &LogMover,
    partition: &'p Partition,
    to: &Arc<DataDir>,
    copy: &mut LogCopy,
) -> io::Result<Option<TakenLog<'p>>> {
    while copy_in_use(mover, partition, to, copy).await? {
        // The lock is held for the last step only, because nobody may have to wait for the throttle.
        let files = partition.lock_files().await;
        match partition.take_log_to_move(copy).await {
            TakeOutcome::Taken(log, high_watermark) => return Ok(Some(TakenLog { log, high_watermark, files })),
            TakeOutcome::CopyIsBehind => {}
            TakeOutcome::Rejected => break,
        }
    }
    Ok(None)
}

/// Copies a log that is in use until little is left. Returns false where [`copy_log`] returns `None`.
async fn copy_in_use(
    mover: &LogMover,
    partition: &Partition,
    to: &Arc<DataDir>,
    copy: &mut LogCopy,
) -> io::Result<bool> {
    while !mover.stopping.is_cancelled() {
        let Some(source) = partition.copy_source() else { return Ok(false) };
        let progress = copy.update(&source);
        if !mover.partitions.note_log_progress(partition.tp(), to, progress) {
            return Ok(false);
        }
        if progress.is_nearly_complete {
            return Ok(true);
        }
        let may_copy = tokio::select! {
            biased;
            () = mover.stopping.cancelled() => return Ok(false),
            may_copy = acquire(mover) => may_copy,
        };
        if !may_copy {
            continue;
        }
        let copied = copy.copy_piece(&source, PIECE_BYTES as u64).await;
        let bytes = copied.as_ref().map_or(0, |copied| copied.unwrap_or(0));
        mover.throttles.copying.end(PIECE_BYTES, bytes as usize);
        mover.throttles.log_moves.count(bytes);
        if copied?.is_none() {
            tokio::time::sleep(MISSING_FILE_PAUSE).await;
        }
    }
    Ok(false)
}

/// Waits until a piece may be copied. Returns false if it may not be copied yet.
async fn acquire(mover: &LogMover) -> bool {
    let may_copy = mover.throttles.log_moves.wait().await;
    if may_copy {
        mover.throttles.copying.begin(PIECE_BYTES).await;
    }
    may_copy
}

fn log_failure(partition: &Partition, to: &DataDir, error: &io::Error) {
    tracing::error!(
        partition = %partition.tp(), to = %to.path().display(), %error,
        "a log could not be copied to another data directory, and stays where it is"
    );
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use highwater_settings::BrokerSettings;
    use highwater_storage::sim::SimDisk;

    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, eventually, partition_of, settings, soon, three_brokers};

    #[tokio::test(start_paused = true)]
    async fn a_throttled_move_does_not_keep_the_files_locked() {
        let settings = BrokerSettings { data_dirs: vec!["/a".into(), "/b".into()], ..settings(ME) };
        let mut test = TestReplicas::start_with(SimDisk::new(1), three_brokers(), &settings).await;
        let tp = partition_of(test.create_topic(1, &[ME], &[("segment.bytes", "1024")]).await, 0);
        let partition = test.partition(tp);
        let to = if partition.dir().path() == Path::new("/a") { "/b" } else { "/a" };
        // The copy is complete, and falls behind while the move waits for the lock.
        let files = partition.lock_files().await;
        test.partitions.request_log_move(tp, to).unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        test.throttles.log_moves.set_rate(Some(1));
        for _ in 0..12 {
            test.append(tp, Acks::All, None, batch(&[&"v".repeat(600)])).await.unwrap();
        }
        drop(files);
        drop(soon(partition.lock_files()).await);
        assert_ne!(partition.dir().path(), Path::new(to));
        test.throttles.log_moves.set_rate(None);
        eventually(|| partition.dir().path() == Path::new(to)).await;
    }
}
