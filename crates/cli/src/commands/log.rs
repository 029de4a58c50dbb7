//! `highwater log`: shows what is in the files of a partition.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use highwater_record::{Batch, BatchHeader, Record};
use highwater_record_tools::json_bytes;
use highwater_storage::dump::{self, DumpItem};
use highwater_storage::{Disk as _, JOURNAL_FILE, RealDisk};
use highwater_types::{TimestampType, utc};
use serde_json::{Value, json};

use crate::args::{ConnectArgs, block_on};
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, OutputFormat, format_bytes, print_message};

mod journal;
mod topic;

/// The most bytes to which a batch may decompress when its records are shown.
const DECOMPRESSED_MAX: usize = 1 << 30;

/// Inspect log segments.
#[derive(Debug, Args)]
pub struct Log {
    #[command(subcommand)]
    command: LogCommand,
}

#[derive(Debug, Subcommand)]
enum LogCommand {
    Dump(Dump),
}

/// Dump segments and batches, and report corruption.
///
/// Read-only, and safe while the broker runs, although the last batch of an active log may appear truncated. --output
/// json prints JSON Lines. Exits with 4 if it finds corruption.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater log dump orders --partition 0                              # a local broker's replica
  highwater log dump 00000000000000000000.log --records                # a segment file
  highwater log dump highwater-data/broker/journal                     # records to replay at startup
  highwater log dump highwater-data/broker --output json               # all partitions, without a running cluster")]
struct Dump {
    /// Topic with a local replica, or the path of a segment, partition directory, data directory or journal.
    #[arg(value_name = "TOPIC|PATH")]
    what: PathBuf,
    /// Dump only this partition of the topic.
    #[arg(long, short = 'p')]
    partition: Option<u32>,
    #[command(flatten)]
    printer: DumpPrinter,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Output options.
#[derive(Debug, Args)]
struct DumpPrinter {
    /// Show the records of each batch.
    #[arg(long, short = 'r')]
    records: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Log {
    pub fn run(self) -> Outcome {
        match self.command {
            LogCommand::Dump(dump) => dump.run(),
        }
    }
}

/// The numbers of segments and of corrupt regions that were found so far.
#[derive(Default)]
struct DumpCounts {
    segments: u64,
    corrupt: u64,
}

impl Dump {
    fn run(self) -> Outcome {
        let mut out = std::io::BufWriter::new(std::io::stdout());
        if self.what.ends_with(JOURNAL_FILE) && self.what.is_file() {
            return journal::dump(&self.what, self.printer.is_json(), &mut out);
        }
        let mut counts = DumpCounts::default();
        for path in self.paths()? {
            self.printer.dump_path(&path, &mut out, &mut counts)?;
        }
        out.flush()?;
        match counts {
            DumpCounts { segments: 0, .. } => {
                let path = self.what.display();
                let journal = self.what.join(JOURNAL_FILE);
                let hint = if journal.is_file() {
                    format!(
                        ". The logs of a large new topic have no files yet; their records are in {}",
                        journal.display()
                    )
                } else {
                    String::new()
                };
                Err(Failure::usage(format!(
                    "no log found in {path}; specify a .log file or a partition's directory{hint}"
                )))
            }
            DumpCounts { corrupt: 0, .. } => Ok(()),
            DumpCounts { corrupt, .. } => Err(Failure::verification(format!(
                "{corrupt} corrupt region(s); a broker that detects them repairs them from the leader"
            ))),
        }
    }

    /// Returns the files or directories to dump. An argument that exists as a path is one. Any other without a slash is
    /// the name of a topic, and so is every argument with --partition.
    fn paths(&self) -> Outcome<Vec<PathBuf>> {
        let is_path = self.what.exists() || self.what.components().count() != 1;
        if self.partition.is_none() && is_path {
            return Ok(vec![self.what.clone()]);
        }
        let topic = self.what.display().to_string();
        let directories = block_on(topic::find_partition_directories(&self.connect, &topic, self.partition));
        // The message says that the argument is taken for a topic. Otherwise a user who meant a file would wonder why a
        // cluster was asked.
        directories.map_err(|failure| {
            failure.with_context(&format!("path {topic} does not exist, so it is treated as a topic name"))
        })
    }
}

impl DumpPrinter {
    fn dump_path(&self, path: &Path, out: &mut impl std::io::Write, counts: &mut DumpCounts) -> Outcome {
        let cant = |error| Failure::failed(format!("can't read {}: {error}", path.display()));
        if !path.is_dir() {
            return self.dump_segment(path, out, counts);
        }
        let directory = dump::directory(&RealDisk::new(), path).map_err(cant)?;
        if directory.partition.is_some() || !directory.segments.is_empty() {
            self.print_directory(path, &directory, out)?;
            return self.dump_listed_segments(&directory.segments, out, counts);
        }
        let mut inner: Vec<PathBuf> = Vec::new();
        for entry in std::fs::read_dir(path).map_err(cant)? {
            let entry = entry.map_err(cant)?.path();
            if entry.is_dir() {
                inner.push(entry);
            }
        }
        inner.sort();
        for entry in &inner {
            match self.dump_path(entry, out, counts) {
                Err(_) if !entry.exists() => self.print_removed(entry, out)?,
                done => done?,
            }
        }
        Ok(())
    }

    /// Dumps the segments of a directory that was listed before. A running broker may have removed some of them since,
    /// which is not a failure.
    fn dump_listed_segments(
        &self,
        segments: &[PathBuf],
        out: &mut impl std::io::Write,
        counts: &mut DumpCounts,
    ) -> Outcome {
        for segment in segments {
            match self.dump_segment(segment, out, counts) {
                Err(_) if !segment.exists() => self.print_removed(segment, out)?,
                done => done?,
            }
        }
        Ok(())
    }

    fn print_removed(&self, path: &Path, out: &mut impl std::io::Write) -> Outcome {
        let name = path.display().to_string();
        if self.is_json() {
            writeln!(out, "{}", json!({"kind": "gone", "path": name}))?;
        } else {
            writeln!(out, "{name} no longer exists: retention, compaction or a deletion removed it")?;
        }
        Ok(())
    }

    fn is_json(&self) -> bool {
        self.output.output == OutputFormat::Json
    }

    fn print_directory(&self, path: &Path, directory: &dump::DirectoryDump, out: &mut impl std::io::Write) -> Outcome {
        let partition = directory.partition.as_deref();
        let checkpoint = directory.checkpoint;
        if self.is_json() {
            let epochs = directory.epochs.iter().map(|(epoch, start)| json!({"epoch": epoch, "start_offset": start}));
            let checkpoint = checkpoint.map(|checkpoint| {
                json!({
                    "start_offset": checkpoint.start_offset,
                    "recovery_point": checkpoint.recovery_point,
                    "high_watermark": checkpoint.high_watermark,
                    "closed_at": checkpoint.closed_at,
                })
            });
            let line = json!({
                "kind": "partition",
                "path": path.display().to_string(),
                "partition": partition,
                "checkpoint": checkpoint,
                "leader_epochs": epochs.collect::<Vec<_>>(),
                "segments": directory.segments.len(),
            });
            return Ok(writeln!(out, "{line}")?);
        }
        writeln!(out, "\npartition {} in {}", partition.unwrap_or("(no topic-id file)"), path.display())?;
        match checkpoint {
            None => writeln!(out, "  no checkpoint")?,
            Some(it) => {
                let closed = match it.closed_at {
                    Some(at) => format!("closed cleanly at {at}"),
                    None => "open, or not closed cleanly".to_owned(),
                };
                let start = it.start_offset;
                let recovery = it.recovery_point;
                let hw = it.high_watermark;
                writeln!(out, "  start {start}, recovery point {recovery}, high watermark {hw}; {closed}")?;
            }
        }
        let epochs: Vec<String> =
            directory.epochs.iter().map(|(epoch, start)| format!("{epoch} from {start}")).collect();
        writeln!(out, "  leader epochs: {}", crate::output::join_or_dash(epochs))?;
        Ok(())
    }

    fn dump_segment(&self, path: &Path, out: &mut impl std::io::Write, counts: &mut DumpCounts) -> Outcome {
        let disk = RealDisk::new();
        let name = path.display().to_string();
        let cant = |error| Failure::failed(format!("can't read {name}: {error}"));
        let size = std::fs::metadata(path).map_err(cant)?.len();
        counts.segments += 1;
        if self.is_json() {
            writeln!(out, "{}", json!({"kind": "segment", "path": name, "size_bytes": size}))?;
        } else {
            writeln!(out, "segment {name}, {}", format_bytes(size))?;
        }
        let file = disk.file_id(path).map_err(cant)?;
        let mut written = Ok(());
        let mut is_removed = false;
        dump::segment(&disk, path, |item| {
            if matches!(item, DumpItem::Bad { .. } | DumpItem::Batch { crc_ok: false, .. }) {
                // A running broker shortens the files that it has removed.
                is_removed = disk.file_id(path).ok().flatten() != file;
                if is_removed {
                    return false;
                }
                counts.corrupt += 1;
            }
            written = self.print_item(&item, out);
            written.is_ok()
        })
        .map_err(cant)?;
        if is_removed {
            print_message(format!("note: the broker removed {name} while it was read, so its end is not shown"));
        }
        written
    }

    fn print_item(&self, item: &DumpItem, out: &mut impl std::io::Write) -> Outcome {
        match item {
            DumpItem::Bad { position, len, fault } if self.is_json() => {
                let line =
                    json!({"kind": "corruption", "position": position, "length": len, "fault": fault.to_string()});
                writeln!(out, "{line}")?;
            }
            DumpItem::Bad { position, len, fault } => {
                writeln!(out, "  @{position:<10} CORRUPT, {len} bytes: {fault}")?;
            }
            DumpItem::Batch { position, header, crc_ok, bytes } => {
                if self.is_json() {
                    writeln!(out, "{}", batch_json(*position, header, *crc_ok))?;
                } else {
                    writeln!(out, "  @{position:<10} {}", batch_text(header, *crc_ok))?;
                }
                if self.records {
                    self.print_records(bytes.clone(), out)?;
                }
            }
        }
        Ok(())
    }

    fn print_records(&self, batch: bytes::Bytes, out: &mut impl std::io::Write) -> Outcome {
        let records = Batch::from_bytes_unchecked_crc(batch).and_then(|batch| batch.records(DECOMPRESSED_MAX));
        let fault = match records {
            Err(error) => Some(error),
            Ok(records) => {
                let mut fault = None;
                for record in records {
                    match record {
                        Ok(record) if self.is_json() => writeln!(out, "{}", record_json(&record))?,
                        Ok(record) => writeln!(out, "      {}", record_text(&record))?,
                        Err(error) => {
                            fault = Some(error);
                            break;
                        }
                    }
                }
                fault
            }
        };
        match fault {
            None => {}
            Some(error) if self.is_json() => {
                writeln!(out, "{}", json!({"kind": "corruption", "fault": error.to_string()}))?;
            }
            Some(error) => writeln!(out, "      can't be read further: {error}")?,
        }
        Ok(())
    }
}

fn batch_text(header: &BatchHeader, crc_ok: bool) -> String {
    let attributes = header.attributes;
    let mut text = format!(
        "offsets {} to {}, {} record(s), {} bytes, compression {}, leader epoch {}, {}",
        header.base_offset,
        header.last_offset(),
        header.record_count,
        header.total_len(),
        attributes.compression(),
        header.leader_epoch,
        utc::format(header.max_timestamp.get())
    );
    for (is, word) in [
        (attributes.timestamp_type() == TimestampType::LogAppendTime, "append time"),
        (attributes.is_transactional(), "transactional"),
        (attributes.is_control(), "control"),
        (!crc_ok, "CRC MISMATCH"),
    ] {
        if is {
            text.push_str(", ");
            text.push_str(word);
        }
    }
    text
}

fn batch_json(position: u64, header: &BatchHeader, crc_ok: bool) -> Value {
    json!({
        "kind": "batch",
        "position": position,
        "size_bytes": header.total_len(),
        "base_offset": header.base_offset,
        "last_offset": header.last_offset(),
        "records": header.record_count,
        "leader_epoch": header.leader_epoch,
        "compression": header.attributes.compression().to_string(),
        "log_append_time": header.attributes.timestamp_type() == TimestampType::LogAppendTime,
        "transactional": header.attributes.is_transactional(),
        "control": header.attributes.is_control(),
        "base_timestamp_ms": header.base_timestamp,
        "max_timestamp_ms": header.max_timestamp,
        "producer_id": header.producer_id,
        "producer_epoch": header.producer_epoch,
        "base_sequence": header.base_sequence,
        "crc": format!("{:08x}", header.crc),
        "crc_ok": crc_ok,
    })
}

fn record_text(record: &Record) -> String {
    let text = |bytes: Option<&bytes::Bytes>| match bytes {
        None => "null".to_owned(),
        Some(bytes) => format!("{:?}", String::from_utf8_lossy(bytes)),
    };
    let mut line = format!("{}: {} = {}", record.offset, text(record.key.as_ref()), text(record.value.as_ref()));
    for header in &record.headers {
        line.push_str(&format!(", {}={}", header.name_str(), text(header.value.as_ref())));
    }
    line
}

fn record_json(record: &Record) -> Value {
    let header = |header: &highwater_record::Header| {
        json!({
            "name": header.name_str(), "value": json_bytes(header.value.as_ref())
        })
    };
    json!({
        "kind": "record",
        "offset": record.offset,
        "timestamp_ms": record.timestamp,
        "key": json_bytes(record.key.as_ref()),
        "value": json_bytes(record.value.as_ref()),
        "headers": record.headers.iter().map(header).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::OutputArgs;

    #[test]
    fn a_dump_goes_on_after_a_segment_that_a_broker_has_removed() {
        let dir = tempfile::tempdir().unwrap();
        let segments = [0, 10, 20].map(|offset| dir.path().join(format!("{offset:020}.log")));
        for there in [&segments[0], &segments[2]] {
            std::fs::write(there, []).unwrap();
        }
        let output = OutputArgs { output: OutputFormat::Json };
        let printer = DumpPrinter { records: false, output };
        let mut out = Vec::new();
        let mut counts = DumpCounts::default();
        printer.dump_listed_segments(&segments, &mut out, &mut counts).unwrap();
        let kinds: Vec<Value> =
            out.split(|it| *it == b'\n').filter_map(|part| serde_json::from_slice(part).ok()).collect();
        assert_eq!(kinds.iter().map(|kind| &kind["kind"]).collect::<Vec<_>>(), ["segment", "gone", "segment"]);
        assert_eq!((counts.segments, counts.corrupt), (2, 0));
        assert!(printer.dump_segment(&segments[1], &mut out, &mut counts).is_err(), "one that was asked for by name");
    }
}
