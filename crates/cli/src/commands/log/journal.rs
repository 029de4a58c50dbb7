//! Shows which records of each log the journal of a data directory keeps.

use std::io::Write;
use std::path::Path;

use highwater_storage::{RealDisk, dump};
use serde_json::json;

use crate::failure::{Failure, Outcome};
use crate::output::format_bytes;

pub(super) fn dump(path: &Path, is_json: bool, out: &mut impl Write) -> Outcome {
    let content = dump::journal(&RealDisk::new(), path)
        .map_err(|error| Failure::failed(format!("can't read {}: {error}", path.display())))?;
    if !is_json {
        writeln!(out, "the journal {} has records of {} log(s)", path.display(), content.runs.len())?;
    }
    for (partition, run) in content.runs.iter().flat_map(|(tp, runs)| runs.iter().map(move |run| (tp, run))) {
        let first = run.start();
        let last = run.end().plus(-1);
        let batches = run.batches.len();
        let bytes: u64 = run.batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        if is_json {
            let line = json!({
                "kind": "journaled",
                "partition": partition.to_string(),
                "first_offset": first,
                "last_offset": last,
                "batches": batches,
                "bytes": bytes,
            });
            writeln!(out, "{line}")?;
        } else {
            writeln!(out, "  {partition}: offsets {first} to {last}, {batches} batch(es), {}", format_bytes(bytes))?;
        }
    }
    out.flush()?;
    if content.is_corrupt || content.id.is_none() {
        return Err(Failure::verification(
            "pages of the journal are corrupt, unless a running broker has overwritten them meanwhile; after a crash \
             its logs may be missing their newest records, which the broker then fetches from other replicas",
        ));
    }
    Ok(())
}
