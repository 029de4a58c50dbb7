//! Decides changes of users and ACLs.

use std::collections::BTreeSet;

use highwater_security::{Acl, AclFilter, Principal, ScramMechanism};
use highwater_types::TEXT_ID_BYTES_MAX;

use super::Decision;
use crate::access::{ACLS_MAX, USERS_MAX};
use crate::command::{CommandResponse, CredentialChange};
use crate::error::CommandError;
use crate::image::ClusterImage;
use crate::placement::mix;
use crate::record::Record;

/// The most comparisons of a filter with an ACL in one deletion, during which no other change is decided.
const ACL_COMPARISONS_MAX: usize = 20_000_000;
/// The longest salt of a credential. Clients make salts of up to 64 bytes.
const SALT_BYTES_MAX: usize = 1024;

/// Adds ACLs. Those that exist already stay as they are.
pub(super) fn create_acls(image: &ClusterImage, acls: &[Acl]) -> Result<Decision, CommandError> {
    for acl in acls {
        acl.check().map_err(|why| CommandError::InvalidRequest { message: format!("{acl}: {why}") })?;
    }
    let new: BTreeSet<&Acl> = acls.iter().filter(|acl| !image.access.acls.contains(acl)).collect();
    if image.access.acls.len() + new.len() > ACLS_MAX {
        let message = format!("a cluster can have {ACLS_MAX} ACLs at most; use prefixes to have fewer");
        return Err(CommandError::InvalidRequest { message });
    }
    let records = if new.is_empty() {
        Vec::new()
    } else {
        vec![Record::AclsCreated { acls: new.into_iter().cloned().collect() }]
    };
    Ok(Decision::new(records, CommandResponse::Done))
}

/// Deletes the ACLs that match any of the filters. Returns each of them once, with the first filter that matches it.
pub(super) fn delete_acls(
    image: &ClusterImage,
    filters: &[AclFilter],
    must_leave_one: bool,
) -> Result<Decision, CommandError> {
    let searches = filters.iter().filter(|filter| filter.only_match().is_none()).count();
    if searches * image.access.acls.len() > ACL_COMPARISONS_MAX {
        let message = format!(
            "{searches} filters that do not state all fields are too many for {} ACLs; send at most {} at a time",
            image.access.acls.len(),
            ACL_COMPARISONS_MAX / image.access.acls.len()
        );
        return Err(CommandError::InvalidRequest { message });
    }
    let mut all: BTreeSet<&Acl> = BTreeSet::new();
    let mut deleted = Vec::with_capacity(filters.len());
    for filter in filters {
        let is_deleted = |acl: &&_| filter.matches(acl);
        let matches: Vec<&Acl> = match filter.only_match() {
            Some(acl) => image.access.acls.get(&acl).into_iter().filter(is_deleted).collect(),
            None => image.access.acls.iter().filter(is_deleted).collect(),
        };
        deleted.push(matches.into_iter().filter(|acl| all.insert(acl)).cloned().collect());
    }
    if must_leave_one && !all.is_empty() && all.len() == image.access.acls.len() {
        let message = "no ACL would be left, and security.super_users is empty on the broker that was asked, so every \
                       client would have full access; set security.super_users on all brokers first";
        return Err(CommandError::InvalidRequest { message: message.to_owned() });
    }
    let records = if all.is_empty() {
        Vec::new()
    } else {
        vec![Record::AclsDeleted { acls: all.into_iter().cloned().collect() }]
    };
    Ok(Decision::new(records, CommandResponse::AclsDeleted { deleted }))
}

/// Sets and removes credentials of users. Either all changes apply, or none. `seed` must be random.
///
/// Kafka's tools name one mechanism. If the user has one password for all mechanisms, the other credential is removed,
/// so that the old password stops working.
pub(super) fn alter_credentials(
    image: &ClusterImage,
    changes: &[CredentialChange],
    seed: u64,
) -> Result<Decision, CommandError> {
    let mut seen = BTreeSet::new();
    for change in changes {
        if change.user.is_empty() {
            return Err(CommandError::InvalidRequest { message: "a user needs a name".to_owned() });
        }
        if change.credential.is_some()
            && let Some(meaning) = Principal::user(&change.user).reserved_for()
        {
            let message = format!("the user name {:?} stands for {meaning}; choose another one", change.user);
            return Err(CommandError::InvalidRequest { message });
        }
        if let Some(credential) = &change.credential {
            check_length("user name", change.user.len(), TEXT_ID_BYTES_MAX)?;
            check_length("salt", credential.salt.len(), SALT_BYTES_MAX)?;
        }
        if !seen.insert((&change.user, change.mechanism)) {
            let message = format!("user {:?} has two changes for {}", change.user, change.mechanism);
            return Err(CommandError::InvalidRequest { message });
        }
        if change.credential.is_none() && image.access.credential(&change.user, change.mechanism).is_none() {
            return Err(CommandError::UnknownUser { user: change.user.clone() });
        }
    }
    let set = changes.iter().filter(|change| change.credential.is_some()).map(|change| &change.user);
    let new: BTreeSet<_> = set.filter(|user| !image.access.credentials.contains_key(*user)).collect();
    if !new.is_empty() && image.access.credentials.len() + new.len() > USERS_MAX {
        let message = format!("a cluster can have {USERS_MAX} users with passwords; tokens and certificates need none");
        return Err(CommandError::InvalidRequest { message });
    }
    let chosen = image.access.login_secret.is_none().then(|| Record::LoginSecretChosen { secret: mix(seed) });
    let mut outdated = Vec::new();
    for change in changes.iter().filter(|change| image.access.has_one_password(&change.user)) {
        if change.credential.as_ref() != image.access.credential(&change.user, change.mechanism) {
            let others = ScramMechanism::VALUES.iter().filter(|other| seen.insert((&change.user, **other)));
            let removal = |&mechanism| CredentialChange { user: change.user.clone(), mechanism, credential: None };
            outdated.extend(others.map(removal));
        }
    }
    let changes = changes.iter().cloned().chain(outdated).map(Record::CredentialChanged);
    Ok(Decision::new(chosen.into_iter().chain(changes).collect(), CommandResponse::Done))
}

/// Rejects a name or a value that each node would have to keep in memory.
pub(super) fn check_length(what: &str, length: usize, max: usize) -> Result<(), CommandError> {
    if length <= max {
        return Ok(());
    }
    Err(CommandError::InvalidRequest { message: format!("the {what} has {length} bytes; at most {max} are allowed") })
}
