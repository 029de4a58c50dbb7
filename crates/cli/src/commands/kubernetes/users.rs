//! Makes the users and ACLs of a release follow the chart's values.
//!
//! A Secret lists what the values have named, so that users and ACLs of other origins are left alone.
//!
//! **Invariant**: an entry is in that list before it is created, and until it is deleted. So a step that fails leaves
//! nothing behind that the next one would overlook.

use std::collections::BTreeSet;

use clap::Args;
use highwater_client::{Acl, AclFilter, ErrorCode};
use serde::{Deserialize, Serialize};

use super::api::{KubernetesApi, Secret};
use crate::args::ConnectArgs;
use crate::commands::acl::parse_acls;
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

/// The key of the list in the Secret.
const KEY: &str = "managed.json";

/// Create ACLs, and delete the users and ACLs that an earlier run has named and this one does not.
///
/// Other users and ACLs are left alone. `highwater user set-password --create` creates the users.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater kubernetes users highwater-users --keep billing --keep shop")]
pub struct Users {
    /// The Secret that lists the users and ACLs of the last run.
    secret: String,
    /// A user of the release (repeatable).
    #[arg(long = "keep", value_name = "NAME")]
    users: Vec<String>,
    /// Options of `highwater acl create`, as in "--allow=User:shop --producer --topic orders" (repeatable).
    #[arg(long = "acl", value_name = "OPTIONS", allow_hyphen_values = true)]
    acls: Vec<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The users and ACLs of a release.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Managed {
    users: BTreeSet<String>,
    acls: BTreeSet<Acl>,
}

impl Managed {
    fn parse(users: &[String], acls: &[String]) -> Outcome<Self> {
        let mut managed = Self { users: users.iter().cloned().collect(), acls: BTreeSet::new() };
        for options in acls {
            let invalid = |why| Failure::usage(format!("the ACL {options:?} is invalid: {why}"));
            managed.acls.extend(parse_acls(options).map_err(invalid)?);
        }
        Ok(managed)
    }

    fn with(&self, other: &Self) -> Self {
        Self { users: &self.users | &other.users, acls: &self.acls | &other.acls }
    }

    fn without(&self, other: &Self) -> Self {
        Self { users: &self.users - &other.users, acls: &self.acls - &other.acls }
    }

    async fn load(api: &KubernetesApi, secret: &str) -> Outcome<Self> {
        let Some(stored) = api.secret(secret).await? else { return Ok(Self::default()) };
        serde_json::from_str(&stored.text(KEY).unwrap_or_default()).map_err(|error| {
            Failure::usage(format!(
                "Secret {secret} has no list of users in {KEY} ({error}); set secrets.users to an unused name"
            ))
        })
    }

    async fn store(&self, api: &KubernetesApi, secret: &str) -> Outcome {
        let text = serde_json::to_string(self).expect("users and ACLs serialize");
        api.apply_secret(secret, &Secret::default().with_text(KEY, &text)).await
    }
}

impl Users {
    pub async fn run(self, api: &KubernetesApi) -> Outcome {
        let wanted = Managed::parse(&self.users, &self.acls)?;
        let known = Managed::load(api, &self.secret).await?.with(&wanted);
        known.store(api, &self.secret).await?;
        let admin = self.connect.connect().await?.admin();
        // New ACLs come first, so that a permission that is only written differently is never missing.
        if !wanted.acls.is_empty() {
            admin.create_acls(&Vec::from_iter(wanted.acls.iter().cloned())).await?;
        }
        let removed = known.without(&wanted);
        for user in &removed.users {
            match admin.delete_user(user).await {
                Ok(()) => print_line(format!("user {user} deleted"))?,
                Err(error) if error.code == ErrorCode::UnknownUser => {}
                Err(error) => return Err(error.into()),
            }
        }
        if !removed.acls.is_empty() {
            for acl in admin.delete_acls(&Vec::from_iter(removed.acls.iter().map(AclFilter::exactly))).await? {
                print_line(format!("deleted: {acl}"))?;
            }
        }
        wanted.store(api, &self.secret).await?;
        print_line(format!("the release has {} user(s) and {} ACL(s)", wanted.users.len(), wanted.acls.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn managed(users: &str, acls: &[&str]) -> Managed {
        let users: Vec<String> = users.split_whitespace().map(str::to_owned).collect();
        Managed::parse(&users, &Vec::from_iter(acls.iter().map(|acl| format!("--allow=User:{acl}")))).unwrap()
    }

    #[test]
    fn only_what_the_values_no_longer_imply_is_removed() {
        let before = managed("a b", &["a --operation read,describe --topic t", "b --producer  --topic t"]);
        let after = managed("a", &["a --producer --topic t"]);
        let stored: Managed = serde_json::from_str(&serde_json::to_string(&before).unwrap()).unwrap();
        let removed = managed("b", &["a --operation read --topic t", "b --producer --topic t"]);
        assert_eq!(stored.with(&after).without(&after), removed);
        assert!(Managed::parse(&[], &["--allow=User:a --topik t".to_owned()]).is_err());
    }
}
