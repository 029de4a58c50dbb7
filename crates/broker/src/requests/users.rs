//! The permissions of deleted users.

use highwater_metadata::CredentialChange;
use highwater_security::{AclFilter, Operation};
use highwater_types::RequestError;

use super::{AdminRequests, Caller};

impl AdminRequests {
    /// Deletes the permissions of the users that `changes` will delete. Call it before [`Self::alter_credentials`], so
    /// that the users still exist if it fails, and their deletion can be repeated.
    pub async fn delete_acls_of_deleted_users(
        &self,
        caller: &Caller,
        changes: &[CredentialChange],
    ) -> Result<(), RequestError> {
        let image = self.link.known_image().await?;
        self.access.check_cluster(caller, Operation::Alter)?;
        let allows_everyone = self.access.acls_of(&image).is_some_and(|index| index.allows_everyone_if_no_acl());
        let acls = image.access.acls_of_deleted_users(changes, self.access.has_super_users(), allows_everyone);
        if acls.is_empty() {
            return Ok(());
        }
        let deleted = self.delete_acls(caller, acls.into_iter().map(AclFilter::exactly).collect()).await;
        deleted.map(drop).map_err(|error| {
            let message = format!("the user still exists, because its ACLs are deleted first: {}", error.message);
            RequestError { message, ..error }
        })
    }
}
