//! Opens a log that has no checkpoint: the log is new, the file was removed, or both of its slots are corrupt.

use std::io;
use std::path::Path;

use highwater_types::Offset;

use crate::checkpoint::{self, Checkpoint, CheckpointFile};
use crate::disk::{Disk, OpenMode};
use crate::log::LogOpenOptions;
use crate::{index, segment};

/// Opens the checkpoint of a log whose segments have the base offsets `bases`. Also returns its state, and whether the
/// log has had one. Without one, all segments are scanned.
///
/// The first segment does not tell the log start offset, because earlier ones may have been removed with the
/// checkpoint. So their offsets count as synced and missing. They are corrupt until they are repaired, or the log start
/// passes them.
///
/// The file is created before the first segment. So a log with segments and without the file has lost files, perhaps
/// also its last segments. It is possibly truncated. So is a log with records and no valid slot after a clean shutdown:
/// that spares it the comparison with other replicas, and nothing says where it ended.
pub(super) fn open_checkpoint(
    disk: &dyn Disk,
    dir: &Path,
    bases: &[Offset],
    options: LogOpenOptions,
) -> io::Result<(CheckpointFile, Checkpoint, bool)> {
    let first = bases.first().copied().unwrap_or_default();
    let mut substitute = Checkpoint { recovery_point: first, high_watermark: first, ..Checkpoint::default() };
    let was_removed = !bases.is_empty() && disk.file_id(&dir.join(checkpoint::FILE_NAME))?.is_none();
    if was_removed {
        tracing::error!(
            path = %dir.display(),
            "the checkpoint of this log was removed, and perhaps other files. The log may be missing its newest \
             records. This replica fetches them from the leader, and does not lead while a complete replica could \
             still return"
        );
        // The file must not exist without the mark of a possible truncation, because its absence is the only evidence.
        CheckpointFile::create_durably(disk, dir, Checkpoint { possibly_truncated_at: Some(first), ..substitute })?;
    }
    let (mut file, found) = CheckpointFile::open_with(disk, dir, options.is_synced)?;
    if found.is_none() {
        let first_segment = index::path(dir, first, segment::EXTENSION);
        if bases.is_empty() {
            disk.open(&first_segment, OpenMode::Create)?;
        } else if options.clean && (first > Offset::ZERO || !disk.open(&first_segment, OpenMode::Read)?.is_empty()?) {
            tracing::error!(
                path = %dir.display(),
                "the checkpoint of this log is corrupt. The log may be missing its newest records. This replica \
                 fetches them from the leader, and does not lead while a complete replica could still return"
            );
            substitute.possibly_truncated_at = Some(first);
            file.write_durably(disk, substitute)?;
        } else if first > Offset::ZERO {
            // The scan creates an empty first segment, after which the files no longer show what is missing.
            file.write_durably(disk, substitute)?;
        }
        // A valid checkpoint without a segment means that files were removed. So both names of a new log are durable
        // before its first checkpoint is written.
        disk.sync_dir_blocking(dir)?;
    }
    Ok((file, found.unwrap_or(substitute), found.is_some() && !was_removed))
}
