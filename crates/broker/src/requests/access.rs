//! Administration of ACLs, users and quotas.

use std::sync::Arc;

use highwater_metadata::{AdminCommand, ClientQuotas, CommandResponse, CredentialChange, QuotaChange};
use highwater_security::{Acl, AclFilter, Operation, ScramCredential, ScramMechanism};
use highwater_types::{ErrorCode, RequestError};

use super::{AdminRequests, Caller, unexpected_response};

/// A user, and how the user can authenticate. Nobody can read passwords or keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedUser {
    pub name: String,
    pub credentials: Vec<DescribedCredential>,
}

/// The parts of a SCRAM credential that are not secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedCredential {
    pub mechanism: ScramMechanism,
    pub iterations: u32,
    pub salt: Vec<u8>,
}

impl AdminRequests {
    /// Fails if this broker has no access control. ACLs would have no effect then.
    fn check_is_enabled(&self) -> Result<(), RequestError> {
        if self.access.is_enabled() {
            return Ok(());
        }
        let message = "there is no access control, because security.super_users names nobody: every client has full \
                       access";
        Err(RequestError::new(ErrorCode::SecurityDisabled, message))
    }

    /// Returns the ACLs that match `filter`.
    pub async fn describe_acls(&self, caller: &Caller, filter: &AclFilter) -> Result<Vec<Acl>, RequestError> {
        self.check_is_enabled()?;
        let image = self.link.known_image().await?;
        self.access.check_cluster(caller, Operation::Describe)?;
        Ok(image.access.acls.iter().filter(|acl| filter.matches(acl)).cloned().collect())
    }

    /// Adds ACLs. Returns once all unfenced brokers use them.
    pub async fn create_acls(&self, caller: &Caller, acls: Vec<Acl>) -> Result<(), RequestError> {
        self.check_is_enabled()?;
        self.access.check_cluster(caller, Operation::Alter)?;
        self.execute(caller, AdminCommand::CreateAcls { acls }).await.map(drop)
    }

    /// Deletes the ACLs that match any of the filters. Returns each with the first filter that matches it, once no
    /// unfenced broker uses them any more.
    /// Fails if that would turn this broker's access control off, unless the caller is a node.
    pub async fn delete_acls(&self, caller: &Caller, filters: Vec<AclFilter>) -> Result<Vec<Vec<Acl>>, RequestError> {
        self.check_is_enabled()?;
        self.access.check_cluster(caller, Operation::Alter)?;
        let must_leave_one = !self.access.has_super_users() && !caller.is_node;
        match self.execute(caller, AdminCommand::DeleteAcls { filters, must_leave_one }).await? {
            CommandResponse::AclsDeleted { deleted } => Ok(deleted),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Describes the users with credentials, in the order of their names.
    pub async fn describe_users(&self, caller: &Caller) -> Result<Vec<DescribedUser>, RequestError> {
        let image = self.link.known_image().await?;
        self.access.check_cluster(caller, Operation::Describe)?;
        let describe = |(mechanism, credential): (&ScramMechanism, &ScramCredential)| DescribedCredential {
            mechanism: *mechanism,
            iterations: credential.iterations,
            salt: credential.salt.clone(),
        };
        let users = image.access.credentials.iter().map(|(name, credentials)| DescribedUser {
            name: name.clone(),
            credentials: credentials.iter().map(describe).collect(),
        });
        Ok(users.collect())
    }

    /// Sets and removes credentials of users. Either all changes apply, or none.
    pub async fn alter_credentials(&self, caller: &Caller, changes: Vec<CredentialChange>) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        self.execute(caller, AdminCommand::AlterCredentials { changes }).await.map(drop)
    }

    /// Like [`Self::alter_credentials`], but keeps the credential of a password that is set again, and with it the
    /// user's sessions. Each change comes with the stored key that its password has under the current salt.
    ///
    /// The kept credential is stored again, and not left out. So the password is right afterwards even if this broker's
    /// metadata is stale.
    pub async fn alter_credentials_unless_unchanged(
        &self,
        caller: &Caller,
        changes: Vec<(CredentialChange, Vec<u8>)>,
    ) -> Result<(), RequestError> {
        let image = self.link.known_image().await?;
        let keep_unchanged = |(change, stored_key): (CredentialChange, Vec<u8>)| {
            let current = image.access.credential(&change.user, change.mechanism);
            let unchanged = current.filter(|current| current.has_stored_key(&stored_key));
            CredentialChange { credential: change.credential.map(|new| unchanged.cloned().unwrap_or(new)), ..change }
        };
        self.alter_credentials(caller, changes.into_iter().map(keep_unchanged).collect()).await
    }

    /// Returns all quotas. They apply with access control and without.
    pub async fn describe_quotas(&self, caller: &Caller) -> Result<Arc<ClientQuotas>, RequestError> {
        let image = self.link.known_image().await?;
        self.access.check_cluster(caller, Operation::DescribeConfigs)?;
        Ok(Arc::clone(&image.quotas))
    }

    /// Sets and removes quotas. Either all changes apply, or none. Returns once all unfenced brokers use them. With
    /// `validate_only`, the changes are only checked.
    pub async fn alter_quotas(
        &self,
        caller: &Caller,
        changes: Vec<QuotaChange>,
        validate_only: bool,
    ) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::AlterConfigs)?;
        self.execute(caller, AdminCommand::AlterQuotas { changes, validate_only }).await.map(drop)
    }
}
