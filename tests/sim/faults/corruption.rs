//! Chooses the files and bytes of a broker's disk that go bad.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use highwater_storage::sim::{SimDisk, View};

use crate::cluster::DATA_DIRS;
use crate::rng::Rng;

/// Half of the flips hit this many bytes at the end of a file's content, where they look like a torn write.
const TAIL_BYTES: u64 = 64;

pub fn is_segment(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "log")
}

/// Draws a file and one of its bytes. Half of the files are segments. All other kinds of files are equally likely, so
/// that a journal is hit as often as all checkpoints together.
pub fn draw_byte(disk: &SimDisk, rng: &Rng) -> Option<(PathBuf, u64)> {
    let wants_segment = rng.chance(50);
    let files = mounted_files(disk);
    let mut kinds: BTreeMap<Option<&OsStr>, Vec<&PathBuf>> = BTreeMap::new();
    for file in files.iter().filter(|file| is_segment(file) == wants_segment) {
        kinds.entry(file.extension().or(file.file_name())).or_default().push(file);
    }
    rng.shuffled(kinds.into_values()).into_iter().flat_map(|files| rng.shuffled(files)).find_map(|file| {
        let last = last_used_byte(disk, file)?;
        let distance = rng.below(if rng.chance(50) { TAIL_BYTES } else { last + 1 });
        Some((file.clone(), last.saturating_sub(distance)))
    })
}

/// Returns a segment and a byte in the last batch of each log.
pub fn newest_bytes(disk: &SimDisk) -> Vec<(PathBuf, u64)> {
    let with_last_byte = |file: PathBuf| last_used_byte(disk, &file).map(|byte| (file, byte));
    logs(disk).into_iter().filter_map(|segments| segments.into_iter().rev().find_map(with_last_byte)).collect()
}

/// Returns the first half of each log's segments.
pub fn old_segments(disk: &SimDisk) -> Vec<PathBuf> {
    logs(disk).iter().flat_map(|segments| &segments[..segments.len() / 2]).cloned().collect()
}

/// Flips a bit in a segment. In half of the cases, a bit flips in one of its indexes too.
pub fn flip_bit_in_segment(disk: &SimDisk, file: &Path) {
    // An empty file has no bit to flip.
    let Ok(Some(byte)) = disk.flip_random_bit(file) else { return };
    let Some(extension) = ["index", "timeindex"].get(byte as usize % 4) else { return };
    let index = file.with_extension(extension);
    let len = content(disk, &index).len() as u64;
    if len > 0 {
        let _ = disk.flip_bit(&index, byte / 32 % len, (byte / 4 % 8) as u8);
    }
}

/// Bad blocks also hit active segments and coordinators' logs. They excuse nothing: the run has no other fault.
pub fn add_bad_blocks(disk: &SimDisk, seed: u64) {
    let rng = Rng::new(seed, "bad blocks");
    for file in logs(disk).into_iter().flatten().filter(|_| rng.chance(50)) {
        let len = content(disk, &file).len() as u64;
        if len > 0 {
            disk.make_unreadable(&file, rng.below(len)).expect("the segment exists");
        }
    }
}

/// Flips a bit in every batch of a segment.
pub fn spoil(disk: &SimDisk, file: &Path) {
    // `flip_bit` fails at the end of the file.
    let _ = (0..).step_by(16).try_for_each(|byte| disk.flip_bit(file, byte, 0));
}

/// Returns the segments of each log, in the order of their offsets.
fn logs(disk: &SimDisk) -> Vec<Vec<PathBuf>> {
    let mut logs: BTreeMap<Option<PathBuf>, Vec<PathBuf>> = BTreeMap::new();
    for file in mounted_files(disk).into_iter().filter(|file| is_segment(file)) {
        logs.entry(file.parent().map(Path::to_owned)).or_default().push(file);
    }
    logs.into_values().collect()
}

fn mounted_files(disk: &SimDisk) -> Vec<PathBuf> {
    disk.files().into_iter().filter(|file| DATA_DIRS.iter().any(|data_dir| file.starts_with(data_dir))).collect()
}

/// Returns the position of the last byte that is not zero. Files are extended with zeroes ahead of their content.
fn last_used_byte(disk: &SimDisk, file: &Path) -> Option<u64> {
    content(disk, file).iter().rposition(|byte| *byte != 0).map(|position| position as u64)
}

/// Returns no bytes if the file does not exist.
fn content(disk: &SimDisk, file: &Path) -> Vec<u8> {
    let files = disk.files_in(file.parent().expect("a file is in a directory"), View::Cached);
    files.into_iter().find(|(name, _)| file.ends_with(name)).map(|(_, content)| content).unwrap_or_default()
}
