//! Tells the operator what recovery found in a partition's log.

use highwater_storage::{CorruptRange, RecoveryReport};
use highwater_types::TopicPartition;

pub(super) fn log_recovery_report(tp: TopicPartition, report: &RecoveryReport) {
    if !report.corruption.is_empty() {
        tracing::error!(
            partition = %tp, corruption = CorruptRange::describe_all(&report.corruption),
            "records that were synced are corrupt; they are fetched from another replica"
        );
    } else if report.good_after_cut {
        tracing::error!(
            partition = %tp, cut_bytes = report.cut_bytes, cut_because = ?report.cut_because,
            "the log was truncated at a corrupt batch after an unclean stop, and intact batches followed it. Records \
             that were synced may be missing, so this replica is treated as possibly truncated until it has caught \
             up with the leader"
        );
    } else if report.cut_bytes > 0 {
        tracing::warn!(
            partition = %tp, cut_bytes = report.cut_bytes, cut_because = ?report.cut_because,
            "removed an incomplete end of the log, which was never synced"
        );
    } else if !report.clean && !report.created {
        tracing::debug!(
            partition = %tp, scanned_bytes = report.scanned_bytes,
            "recovered the log after an unclean stop; nothing was missing"
        );
    }
}
