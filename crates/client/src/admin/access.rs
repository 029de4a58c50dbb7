//! Users with passwords, the ACLs that say what users may do, and the quotas that say how much.

use highwater_proto::{scram_mechanism, v1};
use highwater_security::{
    Acl, AclFilter, QuotaEntity, QuotaError, QuotaKey, SCRAM_ITERATIONS_DEFAULT, SCRAM_ITERATIONS_MAX,
    SCRAM_ITERATIONS_MIN, SCRAM_SALT_BYTES, ScramCredential, ScramMechanism,
};
use highwater_types::{ErrorCode, RequestError};

use crate::AdminError;
use crate::admin::{Admin, admin_client};

/// A user who can authenticate with a password.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserDescription {
    /// The user's name. In ACLs, the user is the principal `User:NAME`.
    pub name: String,
    /// The mechanisms by which Kafka clients can authenticate as this user.
    pub mechanisms: Vec<ScramMechanism>,
}

/// A quota: the amount that clients may use of each broker in a second.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct QuotaDescription {
    /// The clients that share the quota.
    pub entity: QuotaEntity,
    /// The use that the quota limits, such as bytes produced.
    pub key: QuotaKey,
    /// The limit, in the unit that `key` has: bytes, changes or connections per second.
    pub value: f64,
}

impl Admin {
    /// Returns the ACLs that match `filter`. [`AclFilter::ALL`] finds all of them.
    ///
    /// This and all other requests about ACLs fail with [`ErrorCode::SecurityDisabled`] if the cluster has no access
    /// control.
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, AdminError> {
        let what = "list ACLs";
        let request = v1::DescribeAclsRequest { filter: Some(filter.into()) };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).describe_acls(request).await }
        };
        let found = self.call_read_only(what, send).await?;
        found.acls.into_iter().map(|acl| acl.try_into().map_err(|error| unreadable(what, &error))).collect()
    }

    /// Adds ACLs. Either all of them are added, or none. Those that exist already stay as they are. When this returns,
    /// all running brokers decide by the new ACLs.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), AdminError> {
        let request = v1::CreateAclsRequest { acls: acls.iter().map(v1::Acl::from).collect() };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).create_acls(request).await }
        };
        self.call_repeatable("create ACLs", send).await.map(drop)
    }

    /// Deletes the ACLs that match any of the filters, and returns them. When this returns, no running broker uses them
    /// any more.
    pub async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, AdminError> {
        let what = "delete ACLs";
        let request = v1::DeleteAclsRequest { filters: filters.iter().map(v1::AclFilter::from).collect() };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).delete_acls(request).await }
        };
        // A second attempt would not find what the first one has deleted, so the result would be wrong.
        let response = self.call_change(what, send).await?;
        response.deleted.into_iter().map(|acl| acl.try_into().map_err(|error| unreadable(what, &error))).collect()
    }

    /// Returns the users who can authenticate with a password, in the order of their names.
    pub async fn describe_users(&self) -> Result<Vec<UserDescription>, AdminError> {
        let what = "list users";
        let users = self.user_infos(what).await?;
        let describe = |user: v1::UserInfo| {
            let mechanisms = user.mechanisms.iter().map(|mechanism| scram_mechanism(mechanism.mechanism));
            let mechanisms = mechanisms.collect::<Result<_, _>>().map_err(|error| unreadable(what, &error))?;
            Ok(UserDescription { name: user.name, mechanisms })
        };
        users.into_iter().map(describe).collect()
    }

    async fn user_infos(&self, what: &str) -> Result<Vec<v1::UserInfo>, AdminError> {
        let send = |channel| async move { admin_client(channel).describe_users(v1::DescribeUsersRequest {}).await };
        Ok(self.call_read_only(what, send).await?.users)
    }

    /// Sets the password of a user. Creates the user if there is none with this name.
    ///
    /// The password does not leave this process. Brokers get a credential for each [`ScramMechanism`]. They can check a
    /// password with it, and can't compute the password from it.
    ///
    /// A new password ends the sessions that use the old one. Setting the same password again does not.
    pub async fn set_password(&self, user: &str, password: &str) -> Result<(), AdminError> {
        let what = format!("set the password of user {user:?}");
        if user.is_empty() || password.is_empty() {
            let message = "a user needs a name, and a password that is not empty";
            return Err(AdminError::new(what, ErrorCode::InvalidRequest, message));
        }
        let known = self.user_infos(&what).await?.into_iter().find(|known| known.name == user);
        let current = known.map(|known| known.mechanisms).unwrap_or_default();
        let change = |mechanism: &ScramMechanism| {
            let salt = self.random_salt();
            let credential = ScramCredential::from_password(*mechanism, password, &salt, SCRAM_ITERATIONS_DEFAULT);
            let mut change = credential_change(user, *mechanism, Some(credential));
            let is_comparable = |current: &&v1::UserMechanism| {
                let has_usual_cost = (SCRAM_ITERATIONS_MIN..=SCRAM_ITERATIONS_MAX).contains(&current.iterations);
                current.mechanism == change.mechanism && has_usual_cost
            };
            if let Some(current) = current.iter().find(is_comparable) {
                let unchanged = ScramCredential::from_password(*mechanism, password, &current.salt, current.iterations);
                change.stored_key_if_unchanged = unchanged.stored_key.into();
            }
            change
        };
        let changes = ScramMechanism::VALUES.iter().map(change).collect();
        let request = v1::AlterUsersRequest { changes, delete_acls: false };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).alter_users(request).await }
        };
        self.call_repeatable(&what, send).await.map(drop)
    }

    /// Deletes a user's password and Allow ACLs, so that the next user of this name inherits no permission. An ACL
    /// stays if everybody would get access without it. Fails with [`ErrorCode::UnknownUser`] if there is no such user.
    pub async fn delete_user(&self, user: &str) -> Result<(), AdminError> {
        self.delete_credentials(user, true).await
    }

    /// Like [`Self::delete_user`], but keeps the ACLs, for a user who goes on with a certificate or a token.
    pub async fn delete_password(&self, user: &str) -> Result<(), AdminError> {
        self.delete_credentials(user, false).await
    }

    async fn delete_credentials(&self, user: &str, delete_acls: bool) -> Result<(), AdminError> {
        let what = format!("delete user {user:?}");
        let known = self.describe_users().await?.into_iter().find(|known| known.name == user);
        // An earlier deletion may have timed out. A request without changes waits until every broker obeys it.
        let mechanisms = known.iter().flat_map(|known| &known.mechanisms);
        let changes = mechanisms.map(|mechanism| credential_change(user, *mechanism, None)).collect();
        let request = v1::AlterUsersRequest { changes, delete_acls };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).alter_users(request).await }
        };
        self.call_change(&what, send).await?;
        known.map(drop).ok_or_else(|| AdminError::new(&what, ErrorCode::UnknownUser, format!("unknown user {user:?}")))
    }

    /// Returns all quotas.
    pub async fn describe_quotas(&self) -> Result<Vec<QuotaDescription>, AdminError> {
        let what = "list quotas";
        let send = |channel| async move { admin_client(channel).describe_quotas(v1::DescribeQuotasRequest {}).await };
        let response = self.call_read_only(what, send).await?;
        let decode = |quota: v1::Quota| {
            let invalid = |error: QuotaError| unreadable(what, &RequestError::invalid(error.to_string()));
            let entity = QuotaEntity::try_from(quota.entity.unwrap_or_default());
            let entity = entity.map_err(|error| unreadable(what, &error))?;
            Ok(QuotaDescription { entity, key: quota.key.parse().map_err(invalid)?, value: quota.value })
        };
        response.quotas.into_iter().map(decode).collect()
    }

    /// Sets quotas of `entity`, or removes them where the value is `None`. Either all changes are made, or none. When
    /// this returns, all running brokers use the new quotas.
    pub async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &[(QuotaKey, Option<f64>)],
    ) -> Result<(), AdminError> {
        let change = |(key, value): &(QuotaKey, Option<f64>)| v1::QuotaChange {
            entity: Some(entity.into()),
            key: key.to_string(),
            value: *value,
        };
        let changes = changes.iter().map(change).collect();
        let request = v1::AlterQuotasRequest { changes, validate_only: false };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).alter_quotas(request).await }
        };
        self.call_repeatable("change quotas", send).await.map(drop)
    }

    fn random_salt(&self) -> Vec<u8> {
        let entropy = &self.client.env.entropy;
        let numbers = std::iter::repeat_with(|| entropy.next_u64().to_be_bytes());
        numbers.flatten().take(SCRAM_SALT_BYTES).collect()
    }
}

fn credential_change(
    user: &str,
    mechanism: ScramMechanism,
    credential: Option<ScramCredential>,
) -> v1::CredentialChange {
    v1::CredentialChange {
        user: user.to_owned(),
        mechanism: mechanism.code().into(),
        credential: credential.map(v1::ScramCredential::from),
        ..Default::default()
    }
}

/// The error if a response has values that only newer versions know.
pub(super) fn unreadable(what: &str, error: &RequestError) -> AdminError {
    AdminError::new(what, ErrorCode::Internal, format!("the broker's response can't be read: {error}")).without_effect()
}
