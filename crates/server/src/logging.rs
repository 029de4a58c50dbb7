//! Writes the log to standard error, on a thread of its own.
//!
//! **Invariant**: no thread that serves requests ever waits for the reader of the log. If nobody reads it, lines are
//! queued up to a limit. Further lines are dropped and counted. Once the log is read again, it says how many are
//! missing. Audit lines about denials have a limit of their own, so no flood of other lines displaces them. Audit
//! lines about changes are never dropped: [`AUDIT_BACKLOG`] limits them by rejecting changes.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use highwater_broker::AUDIT_BACKLOG;
use highwater_metadata::ClusterImage;
use highwater_settings::{LogFormat, LogSettings};
use highwater_types::TimestampMs;
use tokio::sync::watch;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

/// The most bytes of queued lines that are not audit lines.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// The most bytes of queued audit lines about denials.
const QUEUED_DENIAL_BYTES_MAX: usize = 16 << 20;
/// Time that the process waits at its end for the last log lines to be written.
const FLUSH_TIME_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
enum LineKind {
    /// An audit line about a change.
    Change,
    /// An audit line about a denied request or a failed authentication.
    Denial,
    Other,
}

type QueuedLine = (LineKind, Vec<u8>);

/// The log lines that are not yet written.
struct LogQueue {
    lines: Sender<QueuedLine>,
    /// Bytes of the queued lines of each [`LineKind`], including the line that is being written.
    bytes: [AtomicUsize; 3],
    /// Lines that were dropped since the log last said so.
    dropped: AtomicU64,
}

impl LogQueue {
    fn new() -> (Arc<Self>, Receiver<QueuedLine>) {
        let (lines, waiting) = channel();
        (Arc::new(Self { lines, bytes: Default::default(), dropped: AtomicU64::new(0) }), waiting)
    }

    fn push(&self, line: &[u8], kind: LineKind) {
        let bytes_max = match kind {
            LineKind::Change => {
                AUDIT_BACKLOG.note_queued(line.len());
                usize::MAX
            }
            LineKind::Denial => QUEUED_DENIAL_BYTES_MAX,
            LineKind::Other => QUEUED_BYTES_MAX,
        };
        let before = self.bytes[kind as usize].fetch_add(line.len(), Ordering::Relaxed);
        if before + line.len() > bytes_max || self.lines.send((kind, line.to_vec())).is_err() {
            self.release(line, kind);
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Stops counting a line as queued.
    fn release(&self, line: &[u8], kind: LineKind) {
        if kind == LineKind::Change {
            AUDIT_BACKLOG.note_written(line.len());
        }
        self.bytes[kind as usize].fetch_sub(line.len(), Ordering::Release);
    }

    /// Writes queued lines to `out` for as long as the process lives. After lines were dropped, calls `report_dropped`
    /// with their number.
    fn write_to(&self, out: &mut impl Write, waiting: &Receiver<QueuedLine>, report_dropped: impl Fn(u64)) {
        while let Ok((kind, line)) = waiting.recv() {
            write_line(out, &line);
            self.release(&line, kind);
            match self.dropped.swap(0, Ordering::Relaxed) {
                0 => {}
                dropped => report_dropped(dropped),
            }
        }
    }
}

/// Writes a whole line. After an error the rest of the line is lost, because there is no other place to report it.
fn write_line(out: &mut impl Write, mut line: &[u8]) {
    while !line.is_empty() {
        match out.write(line) {
            Ok(0) => return,
            Ok(written) => line = &line[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // The pipe is full, and another process that uses it has made it non-blocking.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(Duration::from_millis(10)),
            Err(_) => return,
        }
    }
}

/// Puts lines into the queue. The formatter hands over each event in one call, so a line is never split.
struct QueueWriter {
    queue: Arc<LogQueue>,
    kind: LineKind,
}

impl MakeWriter<'_> for QueueWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self { queue: Arc::clone(&self.queue), kind: LineKind::Other }
    }

    fn make_writer_for(&self, event: &tracing::Metadata<'_>) -> Self {
        let kind = match (event.target(), *event.level()) {
            ("audit", tracing::Level::INFO) => LineKind::Change,
            ("audit", _) => LineKind::Denial,
            _ => LineKind::Other,
        };
        Self { kind, ..self.make_writer() }
    }
}

impl Write for QueueWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.queue.push(&as_one_line(event), self.kind);
        Ok(event.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Escapes the line breaks within an event. Clients can put them into names, such as that of a group, and the rest of
/// the name would look like an event of its own.
fn as_one_line(event: &[u8]) -> Cow<'_, [u8]> {
    let text = event.strip_suffix(b"\n").unwrap_or(event);
    if !text.iter().any(|byte| matches!(byte, b'\n' | b'\r')) {
        return Cow::Borrowed(event);
    }
    let mut line = Vec::with_capacity(event.len() + 8);
    for byte in text {
        match byte {
            b'\n' => line.extend_from_slice(b"\\n"),
            b'\r' => line.extend_from_slice(b"\\r"),
            other => line.push(*other),
        }
    }
    line.push(b'\n');
    Cow::Owned(line)
}

/// Gives the last lines some time to be written, when it is dropped at the end of the process.
pub struct LogGuard(Arc<LogQueue>);

impl Drop for LogGuard {
    fn drop(&mut self) {
        let until = Instant::now() + FLUSH_TIME_MAX;
        while self.0.bytes.iter().any(|bytes| bytes.load(Ordering::Acquire) > 0) && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// The filter of the running log.
pub struct LogLevel {
    filter: reload::Handle<Targets, Registry>,
    /// The setting `log.level`.
    configured: String,
    /// The cluster config that is in use instead.
    of_cluster: parking_lot::Mutex<Option<String>>,
}

impl LogLevel {
    fn set(&self, of_cluster: Option<&str>) {
        *self.of_cluster.lock() = of_cluster.map(str::to_owned);
        let level = of_cluster.unwrap_or(&self.configured);
        let Ok(filter) = parse_filter(level) else { return };
        // An administrator must not be able to turn the audit log off.
        let filter = filter.with_targets(of_cluster.map(|_| ("audit", tracing::Level::INFO)));
        if self.filter.reload(filter).is_ok() {
            tracing::warn!("the log level is now {level}");
        }
    }

    /// Uses the cluster config `log.level` while it is set, and the node's own setting otherwise.
    pub async fn follow(&self, mut images: watch::Receiver<Arc<ClusterImage>>, now_ms: impl Fn() -> i64) -> ! {
        loop {
            let configs = images.borrow_and_update().cluster_configs.clone();
            let now = now_ms();
            let (level, until) = configs.log_level(TimestampMs::new(now)).unzip();
            if self.of_cluster.lock().as_deref() != level {
                self.set(level);
            }
            let left = until.map_or(Duration::MAX, |until| Duration::from_millis(until.get().abs_diff(now)));
            tokio::select! {
                biased;
                Ok(()) = images.changed() => {}
                () = tokio::time::sleep(left) => {}
            }
        }
    }
}

fn parse_filter(level: &str) -> io::Result<Targets> {
    // The libraries below log much at level "info" that does not help whoever runs a server. openraft logs a dozen
    // errors a second while a controller is down, which the controller reports in its own words. If the configured
    // level holds directives (`target=level`), only these count.
    let quiet = ["sled", "h2", "hyper", "tower", "tonic"].map(|target| format!("{target}=warn")).join(",");
    let directives = if level.contains('=') { level.to_owned() } else { format!("{level},{quiet},openraft=off") };
    directives.parse().map_err(io::Error::other)
}

/// Starts the log of this process.
pub fn start(config: &LogSettings) -> io::Result<(LogGuard, LogLevel)> {
    let (filter, handle) = reload::Layer::new(parse_filter(&config.level.0)?);
    let (queue, waiting) = LogQueue::new();
    // This is a duplicate of standard error. Through `std::io::stderr`, a write that waits would hold a lock that other
    // threads need.
    let mut out = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let writer = Arc::clone(&queue);
    std::thread::Builder::new().name("log".to_owned()).spawn(move || {
        writer.write_to(&mut out, &waiting, |lines| {
            tracing::warn!(lines, "log lines were dropped, because nobody read the log for a while");
        });
    })?;
    let logs =
        tracing_subscriber::fmt::layer().with_writer(QueueWriter { queue: Arc::clone(&queue), kind: LineKind::Other });
    let registry = tracing_subscriber::registry().with(filter);
    match config.format {
        LogFormat::Text => registry.with(logs.with_ansi(console::colors_enabled_stderr())).init(),
        LogFormat::Json => registry.with(logs.json().flatten_event(true)).init(),
    }
    Ok((LogGuard(queue), LogLevel { filter: handle, configured: config.level.0.clone(), of_cluster: None.into() }))
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// An output that can be written to only while the lock is free. It stands for a pipe that nobody reads.
    struct Reader(Arc<Mutex<Vec<u8>>>);

    impl Write for Reader {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.lock().write(line)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_name_with_line_breaks_does_not_make_a_line_of_its_own() {
        assert_eq!(&*as_one_line(b"rejected: a\r\nb\n"), b"rejected: a\\r\\nb\n");
        assert_eq!(&*as_one_line(b"rejected: a\n"), b"rejected: a\n");
    }

    #[test]
    fn a_log_that_nobody_reads_blocks_no_thread_and_reports_dropped_lines_later() {
        let (queue, waiting) = LogQueue::new();
        let read = Arc::new(Mutex::new(Vec::new()));
        let stalled = read.lock();
        let writer = Arc::clone(&queue);
        let mut out = Reader(Arc::clone(&read));
        let (dropped_in, reported) = channel();
        std::thread::spawn(move || writer.write_to(&mut out, &waiting, |dropped| _ = dropped_in.send(dropped)));
        let line = vec![b'x'; 1 << 20];
        (0..10).for_each(|_| queue.push(&line, LineKind::Other));
        queue.push(b"an audit line", LineKind::Denial);
        assert_eq!(queue.dropped.load(Ordering::Relaxed), 6);
        drop(stalled);
        assert_eq!(reported.recv_timeout(Duration::from_secs(30)), Ok(6), "the audit line is not among them");
        drop(LogGuard(queue));
    }
}
