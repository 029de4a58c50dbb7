//! Divides a server's file descriptors between connections and partitions, so that neither of them can use up all.
//!
//! T56: a shortage in the process must not look like the failure of a disk. Without a free descriptor, no segment could
//! be begun and no other broker could connect.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors that are kept for listeners, connections to other nodes, the controller's store, and files that are open
/// for a moment only.
const RESERVED: u64 = 128;

/// The numbers of connections and partitions that fit into the process's limit of open files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescriptorShares {
    pub connections_max: usize,
    /// The number of partitions, each of which holds one descriptor while it is open. `None`: there is no limit.
    pub partitions_max: Option<u32>,
}

impl DescriptorShares {
    /// Divides `limit` descriptors. Connections get as many as are configured, but no more than a third of what is
    /// free. Partitions get the rest.
    ///
    /// Example: 4096 connections are configured, and the limit is 1024. Of these, 128 and a sixteenth (64) are
    /// reserved, so 832 are free. A third, 277, are for connections, and 555 for partitions.
    fn compute(limit: Option<u64>, connections: usize) -> Self {
        let Some(limit) = limit else { return Self { connections_max: connections, partitions_max: None } };
        // Reads of old segments and fsyncs open files for a moment. There are more of them the more partitions there
        // are, so a sixteenth of the limit is kept for them.
        let free = limit.saturating_sub(RESERVED + limit / 16);
        let connections_max = connections.min(usize::try_from(free / 3).unwrap_or(usize::MAX)).max(1);
        let partitions = free.saturating_sub(connections_max as u64).max(1);
        Self { connections_max, partitions_max: Some(u32::try_from(partitions).unwrap_or(u32::MAX)) }
    }
}

/// Returns the soft limits that are worth trying, the highest first. macOS begins with 256 and no hard limit, but can
/// reject a value above `kern.maxfilesperproc`.
fn limits_to_try(limit: Rlimit) -> impl Iterator<Item = u64> {
    let halves = std::iter::successors(Some(limit.maximum.unwrap_or(1 << 20)), |higher| Some(higher / 2));
    halves.take_while(move |higher| limit.current.is_some_and(|current| current < *higher))
}

/// Raises this process's limit of open files as far as the system allows.
pub fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    // If all fail, the limit stays as the system has set it.
    limits_to_try(limit).any(|higher| setrlimit(Resource::Nofile, Rlimit { current: Some(higher), ..limit }).is_ok());
}

/// Raises the limit of open files, and divides it between connections and partitions.
/// `connections` is the configured maximum.
pub fn share_out(connections: usize) -> DescriptorShares {
    raise_open_files_limit();
    let open_files = getrlimit(Resource::Nofile).current;
    let shares = DescriptorShares::compute(open_files, connections);
    let DescriptorShares { connections_max, partitions_max } = shares;
    if let (Some(open_files), Some(partitions_max)) = (open_files, partitions_max) {
        tracing::info!(open_files, partitions_max, connections_max, "what fits into the limit of open files");
        if connections_max < connections {
            tracing::warn!(
                "limits.connections_max is {connections}, and only {connections_max} connections fit into the limit of \
                 {open_files} open files: raise it (ulimit -n, LimitNOFILE)"
            );
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_also_where_the_hard_limit_is_rejected() {
        let raised = |current, maximum| limits_to_try(Rlimit { current, maximum }).find(|limit| *limit <= 24_576);
        assert_eq!(raised(Some(256), None), Some(16_384));
        assert_eq!(raised(Some(1024), Some(5000)), Some(5000));
        assert_eq!(raised(Some(20_000), None), None, "it is never lowered");
    }

    #[test]
    fn connections_and_partitions_together_leave_descriptors_for_the_rest() {
        let shares = |limit| DescriptorShares::compute(Some(limit), 4096);
        assert_eq!(shares(1024), DescriptorShares { connections_max: 277, partitions_max: Some(555) });
        assert_eq!(shares(20_000), DescriptorShares { connections_max: 4096, partitions_max: Some(14_526) });
        assert_eq!(shares(64), DescriptorShares { connections_max: 1, partitions_max: Some(1) });
        assert_eq!(
            DescriptorShares::compute(None, 4096),
            DescriptorShares { connections_max: 4096, partitions_max: None }
        );
    }
}
