//! `highwater user`: the users who authenticate with a password.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use highwater_client::{AclFilter, Admin, ErrorCode, Permission, Principal, UserDescription};
use serde::Serialize;

use crate::args::{ConfirmArgs, ConnectArgs, block_on, parse_password_user, parse_user_name};
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_table, join_or_dash, print_line, print_message};
use crate::prompt;

/// Manage users and passwords.
///
/// `highwater acl` manages permissions. Users who authenticate with a TLS certificate are not listed here.
#[derive(Debug, Args)]
pub struct User {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    Create(Create),
    #[command(visible_alias = "ls")]
    List(List),
    SetPassword(SetPassword),
    #[command(visible_alias = "rm")]
    Delete(Delete),
}

/// The source of a new password.
#[derive(Debug, Args)]
struct NewPassword {
    /// File whose first line is the new password. [default: standard input, or a prompt]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
}

/// Create a user.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater user create alice                   # asks for the password
  highwater user create billing --new-password-file billing.password
  highwater user create billing --if-not-exists < billing.password")]
struct Create {
    /// User name. Its ACL principal is User:NAME.
    #[arg(value_parser = parse_password_user)]
    name: String,
    /// Succeed, and keep the password, if the user already exists. `set-password --create` replaces the password.
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    password: NewPassword,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// List users and their SASL mechanisms.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater user list
  highwater user list --output json")]
struct List {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Change a user's password. Connections and streams that use the old password are closed.
///
/// The password is replaced for both SCRAM mechanisms. Setting the same password again closes nothing.
///
/// Requires permission to alter the cluster, even for your own password.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater user set-password alice
  highwater user set-password billing --new-password-file billing.password")]
struct SetPassword {
    /// User name.
    #[arg(value_parser = parse_user_name)]
    name: String,
    /// Create the user if it has no password yet.
    #[arg(long)]
    create: bool,
    #[command(flatten)]
    password: NewPassword,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Delete a user's password and the ACLs that allow it something.
///
/// Connections and streams that use the user's password are closed. A certificate or a token with the same name stays
/// valid, but loses these permissions. Deny ACLs are kept.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater user delete alice
  highwater user delete billing --keep-acls   # it has moved to a certificate")]
struct Delete {
    /// User name.
    name: String,
    /// Succeed if the user does not exist.
    #[arg(long)]
    if_exists: bool,
    /// Delete only the password. The ACLs then also apply to the next user with this name.
    #[arg(long)]
    keep_acls: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl User {
    pub fn run(self) -> Outcome {
        match self.command {
            UserCommand::Create(command) => block_on(command.run()),
            UserCommand::List(command) => block_on(command.run()),
            UserCommand::SetPassword(command) => block_on(command.run()),
            UserCommand::Delete(command) => block_on(command.run()),
        }
    }
}

/// Returns whether there is a user `name`. Changes of users ask this first, and they need more than the permission to
/// list the users. So a denial also names that permission.
async fn exists(admin: &Admin, name: &str) -> Outcome<bool> {
    let users = admin.describe_users().await.map_err(|error| {
        let is_rejected = error.code == ErrorCode::ClusterNotAuthorized;
        let failure = Failure::from(error);
        let note = "changing users and passwords, including your own, requires: --operation alter --cluster";
        if is_rejected { failure.with_note(note) } else { failure }
    })?;
    Ok(users.iter().any(|user| user.name == name))
}

impl Create {
    async fn run(self) -> Outcome {
        let name = &self.name;
        let admin = self.connect.connect().await?.admin();
        if exists(&admin, name).await? {
            if self.if_not_exists {
                return print_line(format!("user {name} already exists; password unchanged"));
            }
            let message = "the user already exists; `highwater user set-password` changes the password";
            return Err(Failure::failed(format!("create user {name:?}: {message}")));
        }
        let password = prompt::new_password(name, self.password.new_password_file.as_deref())?;
        admin.set_password(name, &password).await?;
        print_line(format!("user {name} created"))
    }
}

#[derive(Serialize)]
struct UserRow {
    name: String,
    mechanisms: Vec<&'static str>,
}

impl From<UserDescription> for UserRow {
    fn from(user: UserDescription) -> Self {
        Self { name: user.name, mechanisms: user.mechanisms.into_iter().map(|mechanism| mechanism.as_str()).collect() }
    }
}

impl List {
    async fn run(self) -> Outcome {
        let users = self.connect.connect().await?.admin().describe_users().await?;
        let rows: Vec<UserRow> = users.into_iter().map(UserRow::from).collect();
        self.output.print(&rows, |rows| {
            format_table(
                &["user", "mechanisms"],
                rows.iter().map(|row| vec![row.name.clone(), join_or_dash(&row.mechanisms)]),
            )
        })
    }
}

impl SetPassword {
    async fn run(self) -> Outcome {
        let name = &self.name;
        let admin = self.connect.connect().await?.admin();
        if !exists(&admin, name).await? {
            if !self.create {
                let message = "the user does not exist; `highwater user create` or --create creates it";
                return Err(Failure::failed(format!("set the password of user {name:?}: {message}")));
            }
            parse_password_user(name).map_err(|why| Failure::usage(format!("user name {name:?}: {why}")))?;
        }
        let password = prompt::new_password(name, self.password.new_password_file.as_deref())?;
        admin.set_password(name, &password).await?;
        print_line(format!("password of user {name} changed"))
    }
}

impl Delete {
    async fn run(self) -> Outcome {
        let name = &self.name;
        let what = if self.keep_acls { "password" } else { "password and permissions" };
        self.confirm.ask(&self.connect, &format!("This deletes user {name} and its {what}."))?;
        let admin = self.connect.connect().await?.admin();
        let deleted = if self.keep_acls { admin.delete_password(name).await } else { admin.delete_user(name).await };
        match deleted {
            Err(error) if self.if_exists && error.code == ErrorCode::UnknownUser => {
                print_line(format!("user {name} does not exist"))
            }
            // Kafka's tools can make a user "User:alice", so that name is tried before the hint is given.
            Err(error) if error.code == ErrorCode::UnknownUser => {
                let failure = Failure::from(error);
                Err(match parse_user_name(name) {
                    Err(hint) => failure.with_note(&hint),
                    Ok(_) => failure,
                })
            }
            Err(error) => Err(error.into()),
            Ok(()) => {
                warn_of_remaining_acls(&admin, name).await;
                print_line(format!("user {name} deleted"))
            }
        }
    }
}

/// Names the permissions that the next user `name` would get.
async fn warn_of_remaining_acls(admin: &Admin, name: &str) {
    let filter =
        AclFilter { principal: Some(Principal::user(name)), permission: Some(Permission::Allow), ..AclFilter::ALL };
    // This fails without access control, and for a user who has deleted itself.
    for acl in admin.describe_acls(&filter).await.unwrap_or_default() {
        print_message(format!("note: this ACL is kept, and applies to the next user with this name: {acl}"));
    }
}
