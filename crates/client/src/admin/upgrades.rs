//! Finalizes an upgrade of the cluster.

use highwater_proto::v1;

use super::{Admin, admin_client};
use crate::AdminError;

/// The feature level of a cluster before and after [`Admin::finalize_upgrade`]. They are equal if there was nothing to
/// finalize.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinalizedUpgrade {
    /// The level before the call.
    pub previous_feature_level: u32,
    /// The level that all nodes support.
    pub feature_level: u32,
}

impl Admin {
    /// Raises the cluster's feature level (KIP-584) to that of its nodes, which enables the features of a new release.
    /// After that, no node can be rolled back. With `validate_only`, returns the same result and changes nothing.
    ///
    /// Fails with [`InvalidRequest`](crate::ErrorCode::InvalidRequest) while some nodes run an older release. The
    /// message names them.
    pub async fn finalize_upgrade(&self, validate_only: bool) -> Result<FinalizedUpgrade, AdminError> {
        let request = v1::FinalizeUpgradeRequest { validate_only };
        let send = |channel| async move { admin_client(channel).finalize_upgrade(request).await };
        let v1::FinalizeUpgradeResponse { previous_feature_level, feature_level } =
            self.call_repeatable("finalize the upgrade", send).await?;
        Ok(FinalizedUpgrade { previous_feature_level, feature_level })
    }
}
