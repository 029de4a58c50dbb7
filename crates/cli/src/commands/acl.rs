//! `highwater acl`: creates, lists and deletes ACLs, which say what users may do.

mod rules;

use std::collections::BTreeSet;

use clap::{Args, Parser, Subcommand};
use highwater_client::{Acl, AclFilter, PatternFilter, Principal};

use self::rules::{RuleArgs, Shortcuts};
use crate::args::{ConfirmArgs, ConnectArgs, block_on};
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_table, print_line};
use crate::prompt;

/// Manage ACLs.
///
/// If security.super_users is set, all other users are denied unless an ACL allows the operation. Deny takes precedence
/// over allow.
#[derive(Debug, Args)]
pub struct AclCommands {
    #[command(subcommand)]
    command: AclCommand,
}

#[derive(Debug, Subcommand)]
enum AclCommand {
    Create(Create),
    #[command(visible_alias = "ls")]
    List(List),
    #[command(visible_alias = "rm")]
    Delete(Delete),
}

/// Create ACLs. Existing ACLs are unchanged.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater acl create --allow User:alice --operation read,describe --topic orders
  highwater acl create --allow User:alice --producer --topic orders --prefix
  highwater acl create --allow User:bob --consumer --topic orders --group billing
  highwater acl create --deny 'User:*' --operation delete --topic '*'
  highwater acl create --allow User:carol --operation all --cluster")]
struct Create {
    #[command(flatten)]
    rules: RuleArgs,
    #[command(flatten)]
    shortcuts: Shortcuts,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// List ACLs, optionally filtered.
///
/// A name matches all ACLs that apply to it. So `--topic orders` also lists ACLs for the prefix `ord` and for all
/// topics.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater acl list
  highwater acl list --topic orders             # ACLs that apply to the topic
  highwater acl list --principal User:alice --output json")]
struct List {
    /// Filter by principal, allowed or denied (repeatable).
    #[arg(long, value_name = "PRINCIPAL")]
    principal: Vec<Principal>,
    #[command(flatten)]
    rules: RuleArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Delete matching ACLs.
///
/// Takes the same options as `acl create`. A name matches only literal ACLs with exactly this name or, with --prefix,
/// only prefixed ones.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater acl delete --allow User:alice --operation read,describe --topic orders
  highwater acl delete --principal User:alice   # all ACLs of the principal
  highwater acl delete --topic orders --prefix")]
struct Delete {
    /// Filter by principal, allowed or denied (repeatable).
    #[arg(long, value_name = "PRINCIPAL")]
    principal: Vec<Principal>,
    #[command(flatten)]
    rules: RuleArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl AclCommands {
    pub fn run(self) -> Outcome {
        match self.command {
            AclCommand::Create(command) => block_on(command.run()),
            AclCommand::List(command) => block_on(command.run()),
            AclCommand::Delete(command) => block_on(command.run()),
        }
    }
}

impl Create {
    async fn run(self) -> Outcome {
        let acls = self.rules.to_acls(self.shortcuts).map_err(Failure::usage)?;
        self.connect.connect().await?.admin().create_acls(&acls).await?;
        print_line(describe("created", &acls))
    }
}

/// Returns the ACLs that `acl create` makes of these options, which are separated by spaces.
pub(super) fn parse_acls(options: &str) -> Result<Vec<Acl>, String> {
    #[derive(Parser)]
    #[command(no_binary_name = true)]
    struct Options {
        #[command(flatten)]
        rules: RuleArgs,
        #[command(flatten)]
        shortcuts: Shortcuts,
    }

    let first_line = |error: clap::Error| error.to_string().lines().take(1).collect::<String>();
    let Options { rules, shortcuts } = Options::try_parse_from(options.split_whitespace()).map_err(first_line)?;
    rules.to_acls(shortcuts)
}

impl List {
    async fn run(self) -> Outcome {
        let filters = self.rules.to_filters(&self.principal, PatternFilter::Match);
        let admin = self.connect.connect().await?.admin();
        let mut found = BTreeSet::new();
        for filter in &filters {
            found.extend(admin.describe_acls(filter).await?);
        }
        self.output.print(&found, |acls| {
            let heads = ["principal", "permission", "operation", "resource", "name", "pattern", "host"];
            format_table(&heads, acls.iter().map(row))
        })
    }
}

fn row(acl: &Acl) -> Vec<String> {
    vec![
        acl.principal.to_string(),
        acl.permission.to_string(),
        acl.operation.to_string(),
        acl.resource_type.to_string(),
        acl.name.clone(),
        acl.pattern_type.to_string(),
        acl.host.clone(),
    ]
}

impl Delete {
    async fn run(self) -> Outcome {
        let filters = self.rules.to_filters(&self.principal, PatternFilter::Literal);
        // A command without filters deletes all ACLs, perhaps because an option was forgotten. So it asks in each
        // cluster, not only in those for production.
        if filters == [AclFilter::ALL] && !self.confirm.yes {
            prompt::confirm("This deletes all ACLs of the cluster.")?;
        } else {
            self.confirm.ask(&self.connect, "This deletes ACLs, and changes client permissions.")?;
        }
        let deleted = self.connect.connect().await?.admin().delete_acls(&filters).await?;
        if deleted.is_empty() {
            print_line("no matching ACLs; nothing was deleted")
        } else {
            print_line(describe("deleted", &deleted))
        }
    }
}

/// Returns a line for each ACL, which says what was done with it.
fn describe(done: &str, acls: &[Acl]) -> String {
    acls.iter().map(|acl| format!("{done}: {acl}")).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use highwater_broker::access::allowing_command;
    use highwater_client::{CLUSTER_NAME, PatternType, Permission, ResourceType};

    use super::*;
    use crate::commands::{Cli, Command};

    /// A broker that denies a request names the command that would allow it.
    #[test]
    fn the_command_in_a_brokers_rejection_creates_the_missing_acl() {
        let principal = Principal::user("alice");
        let resources = [
            (ResourceType::Topic, "orders"),
            (ResourceType::Group, "billing"),
            (ResourceType::TransactionalId, "tx-1"),
            (ResourceType::Cluster, CLUSTER_NAME),
        ];
        for (resource_type, name) in resources {
            for operation in resource_type.operations() {
                let line = allowing_command(&principal, *operation, resource_type, name);
                let cli = Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
                let Command::Acl(AclCommands { command: AclCommand::Create(create) }) = cli.command else {
                    panic!("{line}")
                };
                let expected = Acl {
                    resource_type,
                    name: name.to_owned(),
                    pattern_type: PatternType::Literal,
                    principal: principal.clone(),
                    host: "*".to_owned(),
                    operation: *operation,
                    permission: Permission::Allow,
                };
                assert_eq!(create.rules.to_acls(create.shortcuts), Ok(vec![expected]), "{line}");
            }
        }
    }

    #[test]
    fn a_shortcut_and_an_operation_exclude_each_other() {
        let parse = |line: &str| Cli::try_parse_from(line.split(' ')).is_ok();
        let line = "highwater acl create --allow User:alice --topic orders --producer";
        assert!(parse(line) && !parse(&format!("{line} --operation read")));
    }
}
