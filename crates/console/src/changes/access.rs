//! Changes users and ACLs. The broker's requests write the lines of the audit log.

use std::fmt::Display;
use std::str::FromStr;

use highwater_metadata::CredentialChange;
use highwater_security::{
    Acl, AclFilter, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission, Principal, ResourceType,
    SCRAM_ITERATIONS_DEFAULT, SCRAM_SALT_BYTES, ScramCredential, ScramMechanism,
};
use highwater_types::RequestError;
use highwater_types::shell::quote;
use highwater_types::words::count;
use maud::html;

use super::{Applied, Change, Done};
use crate::context::PageContext;
use crate::page::Tab;
use crate::params::Params;
use crate::problem::Problem;
use crate::views::access::acl_table;
use crate::views::preview::{PASSWORD, Preview};

fn check_may_alter_cluster(context: &PageContext) -> Result<(), RequestError> {
    context.access().check_cluster(&context.caller, Operation::Alter)
}

/// Returns the mechanisms for which a user has a password. There are none if there is no such user.
fn mechanisms_of(context: &PageContext, user: &str) -> Vec<ScramMechanism> {
    context.api().image().access.credentials.get(user).into_iter().flat_map(|known| known.keys().copied()).collect()
}

/// Creates a user, or gives one a new password.
pub struct SetPassword {
    user: String,
    /// Empty before the preview, which asks for it. So no page and no address ever has a password.
    password: String,
}

impl Change for SetPassword {
    const PATH: &'static str = "/user/password";

    fn parse(form: &Params) -> Result<Self, Problem> {
        let user = form.exact("user");
        let principal = Principal::user(user);
        if user.is_empty() || user.contains(':') || principal.reserved_for().is_some() {
            return Err(Problem::bad_entry(format!("Invalid user name {user:?}: expected a name such as alice.")));
        }
        principal.check().map_err(|why| Problem::bad_entry(format!("Invalid user name: {why}.")))?;
        Ok(Self { user: user.to_owned(), password: form.exact(PASSWORD).to_owned() })
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        check_may_alter_cluster(context)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let user = &self.user;
        let exists = !mechanisms_of(context, user).is_empty();
        let (question, button, command) = if exists {
            (format!("Set password of {user}?"), "Set password", "set-password")
        } else {
            (format!("Create user {user}?"), "Create user", "create")
        };
        Ok(Preview::new(Tab::Access, question, button, "/users")
            .warn_if(exists, "Clients with the old password are disconnected.")
            .asking_for_password()
            .command(format!("highwater user {command} {}", quote(user))))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        if self.password.is_empty() {
            return Err(Problem::bad_entry("The password must not be empty."));
        }
        let entropy = context.api().env.entropy.clone();
        let change = move |mechanism: &ScramMechanism| {
            let random = std::iter::repeat_with(|| entropy.next_u64().to_be_bytes());
            let salt: Vec<u8> = random.flatten().take(SCRAM_SALT_BYTES).collect();
            let credential =
                ScramCredential::from_password(*mechanism, &self.password, &salt, SCRAM_ITERATIONS_DEFAULT);
            CredentialChange { user: self.user.clone(), mechanism: *mechanism, credential: Some(credential) }
        };
        // Hashing a password takes some milliseconds.
        let changes = tokio::task::spawn_blocking(move || ScramMechanism::VALUES.iter().map(change).collect()).await;
        let changes = changes.map_err(|error| Problem::later(error.to_string()))?;
        context.api().admin.alter_credentials(&context.caller, changes).await?;
        Ok(Applied(Done::PasswordSet, "/users".to_owned()))
    }
}

pub struct DeleteUser {
    user: String,
}

impl DeleteUser {
    fn removals(&self, context: &PageContext) -> Result<Vec<CredentialChange>, Problem> {
        let removal = |mechanism| CredentialChange { user: self.user.clone(), mechanism, credential: None };
        let removals: Vec<_> = mechanisms_of(context, &self.user).into_iter().map(removal).collect();
        if removals.is_empty() {
            return Err(Problem::not_found(format!("User {:?} does not exist.", self.user)));
        }
        Ok(removals)
    }
}

impl Change for DeleteUser {
    const PATH: &'static str = "/user/delete";

    fn parse(form: &Params) -> Result<Self, Problem> {
        Ok(Self { user: form.exact("user").to_owned() })
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        check_may_alter_cluster(context)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        self.removals(context)?;
        let principal = Principal::user(&self.user);
        let acls = context.api().image().access.acls.iter().filter(|acl| acl.principal == principal).count();
        Ok(Preview::new(Tab::Access, format!("Delete user {}?", self.user), "Delete user", "/users")
            .body(html! {
                p {
                    "The user has " (count(acls, "ACL")) ". Those that allow something are deleted too, "
                    "also for a certificate or a token with this name."
                }
            })
            .destructive("Clients with this user's password are disconnected, and can't authenticate again.")
            .warn_if(principal == context.caller.principal, "This is your own user.")
            .command(format!("highwater user delete {}", quote(&self.user))))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        let removals = self.removals(context)?;
        context.api().admin.delete_acls_of_deleted_users(&context.caller, &removals).await?;
        context.api().admin.alter_credentials(&context.caller, removals).await?;
        Ok(Applied(Done::UserDeleted, "/users".to_owned()))
    }
}

fn parse_field<T: FromStr<Err: Display>>(form: &Params, name: &str) -> Result<T, Problem> {
    form.exact(name).parse().map_err(|why| Problem::bad_entry(format!("{why}.")))
}

/// Parses the fields that `views::access` writes.
fn parse_acl(form: &Params) -> Result<Acl, Problem> {
    let resource_type = parse_field(form, "resource")?;
    let name = match form.exact("name") {
        "" if resource_type == ResourceType::Cluster => CLUSTER_NAME,
        name => name,
    };
    Ok(Acl {
        resource_type,
        name: name.to_owned(),
        pattern_type: parse_field(form, "pattern")?,
        principal: parse_field(form, "principal")?,
        host: Some(form.get("host")).filter(|host| !host.is_empty()).unwrap_or("*").to_owned(),
        operation: parse_field(form, "operation")?,
        permission: parse_field(form, "permission")?,
    })
}

/// Returns the filter that finds this ACL and no other.
fn filter_of(acl: &Acl) -> AclFilter {
    AclFilter {
        resource_type: Some(acl.resource_type),
        name: Some(acl.name.clone()),
        pattern_type: match acl.pattern_type {
            PatternType::Literal => PatternFilter::Literal,
            PatternType::Prefixed => PatternFilter::Prefixed,
        },
        principal: Some(acl.principal.clone()),
        host: Some(acl.host.clone()),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}

async fn exists(context: &PageContext, acl: &Acl) -> Result<bool, Problem> {
    Ok(!context.api().admin.describe_acls(&context.caller, &filter_of(acl)).await?.is_empty())
}

fn applies_to_viewer(context: &PageContext, acl: &Acl) -> bool {
    acl.principal == context.caller.principal || acl.principal == Principal::everybody()
}

pub struct CreateAcl(Acl);

impl Change for CreateAcl {
    const PATH: &'static str = "/acl/create";

    fn parse(form: &Params) -> Result<Self, Problem> {
        let acl = parse_acl(form)?;
        acl.check_has_effect().map_err(|why| Problem::bad_entry(format!("{why}.")))?;
        Ok(Self(acl))
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        check_may_alter_cluster(context)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let acl = &self.0;
        let exists = exists(context, acl).await?;
        let denies = acl.permission == Permission::Deny;
        Ok(Preview::new(Tab::Access, "Create ACL?", "Create ACL", "/acls")
            .body(acl_table(&[acl], false))
            .warn_if(exists, "This ACL already exists.")
            .warn_if(denies, "Deny takes precedence over Allow.")
            .warn_if(denies && applies_to_viewer(context, acl), "This ACL also applies to you."))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        context.api().admin.create_acls(&context.caller, vec![self.0]).await?;
        Ok(Applied(Done::AclCreated, "/acls".to_owned()))
    }
}

pub struct DeleteAcl(Acl);

impl Change for DeleteAcl {
    const PATH: &'static str = "/acl/delete";

    fn parse(form: &Params) -> Result<Self, Problem> {
        parse_acl(form).map(Self)
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        check_may_alter_cluster(context)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let acl = &self.0;
        if !exists(context, acl).await? {
            return Err(Problem::not_found("The ACL does not exist."));
        }
        let effect = match acl.permission {
            Permission::Allow => {
                "Clients that need this permission are denied immediately, unless another ACL allows it."
            }
            Permission::Deny => "Clients get this permission immediately, if another ACL allows it.",
        };
        Ok(Preview::new(Tab::Access, "Delete ACL?", "Delete ACL", "/acls")
            .body(acl_table(&[acl], false))
            .destructive(effect)
            .warn_if(applies_to_viewer(context, acl), "This ACL also applies to you."))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        context.api().admin.delete_acls(&context.caller, vec![filter_of(&self.0)]).await?;
        Ok(Applied(Done::AclDeleted, "/acls".to_owned()))
    }
}
