//! Redrives the dead records of a queue without a dead-letter topic. The partitions' leaders know them.

use highwater_client::{Admin, AdminError, QueuePartition};

use super::{MissingOriginal, MissingReason, Redrive, RedriveReport};

impl Redrive {
    /// Redrives the dead records of `partitions`. Each is redriven once, also if it fails again meanwhile. Returns the
    /// part of `records_max` that is left.
    pub(super) async fn redrive_dead_records(
        &self,
        admin: &Admin,
        partitions: &[QueuePartition],
        report: &mut RedriveReport,
    ) -> Result<u64, AdminError> {
        let mut left = self.records_max;
        for QueuePartition { topic, partition, status, .. } in partitions {
            let mut wanted = status.dead.min(left);
            left -= wanted;
            if self.is_dry_run {
                report.redriven += wanted;
                continue;
            }
            let mut from = status.start_offset;
            while wanted > 0 {
                let most = u32::try_from(wanted).unwrap_or(u32::MAX);
                let taken = admin.redrive_dead_records(&self.group, topic.as_str(), *partition, from, most).await?;
                let Some((last, _)) = taken.last() else { break };
                (from, wanted) = (last.next(), wanted.saturating_sub(taken.len() as u64));
                for (offset, is_in_log) in taken {
                    if is_in_log {
                        report.redriven += 1;
                        continue;
                    }
                    // A dead record has no copy, so there is nothing to stop for.
                    report.skipped += 1;
                    report.list_missing(MissingOriginal {
                        topic: topic.to_string(),
                        partition: partition.get(),
                        offset: offset.get(),
                        reason: MissingReason::RecordDeleted,
                        can_be_republished: false,
                    });
                }
            }
        }
        Ok(left)
    }
}
