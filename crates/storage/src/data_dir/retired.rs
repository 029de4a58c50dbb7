//! Reads a log that is closed and waits for its deletion, to compare it with the leader's copy.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use highwater_types::Offset;

use super::DataDir;
use crate::disk::{self, Disk, OpenMode};
use crate::dump::base_offset;
use crate::index::{self, OffsetIndex};
use crate::log_directory::segment_paths;
use crate::scan::{Scanned, Scanner};

impl DataDir {
    /// Returns false only if the log in `directory` has intact, empty batches at all offsets of `ranges`, which must
    /// be ascending and not empty. A part that is missing or corrupt counts as records.
    pub async fn may_have_records(&self, directory: PathBuf, ranges: Vec<Range<Offset>>) -> io::Result<bool> {
        let disk = self.disk.clone();
        disk::run_on(&*self.disk, move || may_have_records(&*disk, &directory, &ranges)).await?
    }
}

fn may_have_records(disk: &dyn Disk, directory: &Path, ranges: &[Range<Offset>]) -> io::Result<bool> {
    let paths = segment_paths(disk, directory)?.into_iter();
    let segments: BTreeMap<Offset, PathBuf> = paths.filter_map(|path| Some((base_offset(&path)?, path))).collect();
    let first_wanted =
        |from: Offset| ranges.get(ranges.partition_point(|range| range.end <= from)).map(|range| range.start.max(from));
    let mut checked_to = Offset::ZERO;
    while let Some(from) = first_wanted(checked_to) {
        let Some((base, path)) = segments.range(..=from).next_back() else { return Ok(true) };
        let file = disk.open(path, OpenMode::Read)?;
        let len = file.len()?;
        let (offset, position) =
            OffsetIndex::load(disk, &path.with_extension(index::EXTENSION), len)?.floor(*base, from);
        let mut scanner = Scanner::new(&*file, position, offset, len).headers_only();
        while let Some(wanted) = first_wanted(checked_to)
            && let Scanned::Batch { header, position } = scanner.next()?
        {
            let is_wanted = header.next_offset() > wanted;
            if is_wanted && (header.record_count > 0 || !scanner.has_valid_crc(position, &header)?) {
                return Ok(true);
            }
            checked_to = checked_to.max(header.next_offset());
        }
        if checked_to <= from {
            return Ok(true);
        }
    }
    Ok(false)
}
