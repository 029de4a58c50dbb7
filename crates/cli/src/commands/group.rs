//! `highwater group`: consumer groups, their members, offsets and lag.

mod lag;

use clap::{Args, Subcommand};
use highwater_client::{
    Admin, ErrorCode, GroupDescription, GroupListing, GroupProtocol, MemberDescription, PartitionId, PartitionLag,
};
use highwater_types::shell::quote;
use serde::Serialize;

use self::lag::LagRow;
use crate::args::{ConfirmArgs, ConnectArgs, block_on};
use crate::commands::queue;
use crate::completion;
use crate::failure::Outcome;
use crate::output::{OutputArgs, format_facts, format_table, join_or_dash, print_line, print_message};

mod remove_member;
mod reset;
mod saved_offsets;

pub use reset::print_resets;

/// Manage consumer groups and their offsets.
///
/// Queues are listed with the protocol share. Manage them with `highwater queue`.
#[derive(Debug, Args)]
pub struct Group {
    #[command(subcommand)]
    command: GroupCommand,
}

#[derive(Debug, Subcommand)]
enum GroupCommand {
    #[command(visible_alias = "ls")]
    List(List),
    Describe(Describe),
    ResetOffsets(reset::ResetOffsets),
    SaveOffsets(saved_offsets::SaveOffsets),
    RestoreOffsets(saved_offsets::RestoreOffsets),
    RemoveMember(remove_member::RemoveMember),
    #[command(visible_alias = "rm")]
    Delete(Delete),
}

/// List groups with their state and lag.
///
/// A dash means that the lag is unknown.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater group list
  highwater group list --output json")]
struct List {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Describe a group: state, members, assignments, committed offsets and lag.
///
/// Lag counts from the committed offset or, where nothing is committed, from the log start offset. A queue is shown as
/// by `highwater queue describe`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater group describe billing
  highwater group describe billing --output json")]
struct Describe {
    /// Group ID.
    #[arg(add = completion::groups())]
    group: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Delete a group and its committed offsets. The group must be empty.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater group delete billing")]
struct Delete {
    /// Group ID.
    #[arg(add = completion::groups())]
    group: String,
    /// Succeed if the group does not exist.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Group {
    pub fn run(self) -> Outcome {
        block_on(async {
            match self.command {
                GroupCommand::List(command) => command.list().await,
                GroupCommand::Describe(command) => command.describe().await,
                GroupCommand::ResetOffsets(command) => command.reset().await,
                GroupCommand::SaveOffsets(command) => command.save().await,
                GroupCommand::RestoreOffsets(command) => command.restore().await,
                GroupCommand::RemoveMember(command) => command.remove().await,
                GroupCommand::Delete(command) => command.delete().await,
            }
        })
    }
}

/// A group in a list, as it is printed.
#[derive(Debug, Serialize)]
pub struct GroupListRow {
    #[serde(flatten)]
    group: GroupListing,
    /// The lag over all partitions. `None`: not known.
    lag: Option<u64>,
    /// The position of the group in each partition. Empty in the output of `highwater group list`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    partitions: Vec<LagRow>,
}

impl GroupListRow {
    /// Returns all groups with their partitions, and without the metadata that clients have committed.
    pub async fn fetch_all(admin: &Admin) -> Outcome<Vec<Self>> {
        let groups = admin.list_groups().await?;
        // The lags need a response from every partition's leader. Without it, the groups are listed all the same.
        let mut lags = admin
            .group_lags()
            .await
            .inspect_err(|error| print_message(format!("warning: {error}")))
            .unwrap_or_default();
        let queues = queue::fetch_totals(admin, &groups).await;
        let row = |group: GroupListing| {
            let lags = lags.remove(&group.group_id);
            let lag = match queues.get(&group.group_id) {
                Some(totals) => totals.counts.lag,
                None => lags.as_ref().and_then(|lags| lag::total(lags.iter().map(|lag| lag.lag))),
            };
            let partition = |lag: PartitionLag| {
                let mut row = LagRow::from(lag);
                // This is an application's own text.
                row.metadata.clear();
                row
            };
            Self { group, lag, partitions: lags.into_iter().flatten().map(partition).collect() }
        };
        Ok(groups.into_iter().map(row).collect())
    }
}

impl List {
    async fn list(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let mut rows = GroupListRow::fetch_all(&admin).await?;
        rows.iter_mut().for_each(|row| row.partitions.clear());
        self.output.print(&rows, |rows| {
            format_table(
                &["group", "protocol", "type", "state", "#lag"],
                rows.iter().map(|GroupListRow { group: row, lag, .. }| {
                    let kind = if row.protocol_type.is_empty() { "-" } else { &row.protocol_type };
                    let lag = lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
                    vec![row.group_id.clone(), row.protocol.name().to_owned(), kind.to_owned(), row.state.clone(), lag]
                }),
            )
        })
    }
}

#[derive(Serialize)]
struct GroupOut {
    #[serde(flatten)]
    group: GroupListing,
    /// An explanation of the state.
    meaning: &'static str,
    epoch: i32,
    assignment_epoch: i32,
    assignor: String,
    coordinator: u32,
    members: Vec<MemberRow>,
    partitions: Vec<LagRow>,
    /// The lag over all partitions. `None`: that of a partition is not known.
    lag: Option<u64>,
}

#[derive(Serialize)]
struct MemberRow {
    member: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
    rack: Option<String>,
    epoch: i32,
    protocol: &'static str,
    topics: Vec<String>,
    topic_pattern: String,
    assignment: Vec<String>,
    /// Partitions that the member is still to get (`+`) or to give up (`-`).
    moving: Vec<String>,
}

/// Explains the state of a group to users who don't know the protocols.
fn state_meaning(state: &str) -> &'static str {
    match state {
        "Empty" => "no members; offsets are retained until they expire",
        "Assigning" => "computing the target assignment",
        "Reconciling" => "members are converging on the target assignment",
        "Stable" => "no rebalance in progress",
        "PreparingRebalance" => "waiting for members to join",
        "CompletingRebalance" => "waiting for the group leader's assignment",
        "Dead" => "being deleted",
        _ => "",
    }
}

fn member_row(member: MemberDescription) -> MemberRow {
    let name = |(topic, id): &(highwater_client::TopicName, PartitionId)| format!("{topic}/{id}");
    let not_in = |of: &[(highwater_client::TopicName, PartitionId)],
                  other: &[(highwater_client::TopicName, PartitionId)],
                  sign: char|
     -> Vec<String> {
        of.iter().filter(|it| !other.contains(it)).map(|it| format!("{sign}{}", name(it))).collect()
    };
    let mut moving = not_in(&member.target, &member.assignment, '+');
    moving.extend(not_in(&member.assignment, &member.target, '-'));
    MemberRow {
        assignment: member.assignment.iter().map(name).collect(),
        moving,
        member: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.client_host,
        rack: member.rack,
        epoch: member.epoch,
        protocol: if member.is_classic { "classic" } else { "consumer" },
        topics: member.topics,
        topic_pattern: member.topic_pattern,
    }
}

impl Describe {
    async fn describe(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let description = admin.describe_group(&self.group).await?;
        if description.group.protocol == GroupProtocol::Share {
            return queue::print_description(&admin, description, self.output).await;
        }
        let report = fetch_report(&admin, description).await?;
        let now_ms = highwater_env::Env::real().clock.now_ms();
        self.output.print(&report, |report| report_text(report, now_ms))
    }
}

async fn fetch_report(admin: &Admin, description: GroupDescription) -> Outcome<GroupOut> {
    let GroupDescription { group: listing, epoch, assignment_epoch, assignor, coordinator, members } = description;
    let partitions: Vec<LagRow> = admin.group_lag(&listing.group_id).await?.into_iter().map(LagRow::from).collect();
    Ok(GroupOut {
        meaning: state_meaning(&listing.state),
        group: listing,
        epoch,
        assignment_epoch,
        assignor,
        coordinator,
        members: members.into_iter().map(member_row).collect(),
        lag: lag::total(partitions.iter().map(|row| row.lag)),
        partitions,
    })
}

fn report_text(report: &GroupOut, now_ms: i64) -> String {
    let (assignor, epoch) = match report.group.protocol {
        GroupProtocol::Classic => (("client-side", report.assignor.clone()), ("generation", report.epoch.to_string())),
        _ => {
            let epoch = format!("{} (assignment: {})", report.epoch, report.assignment_epoch);
            (("assignor", report.assignor.clone()), ("epoch", epoch))
        }
    };
    let protocol = match report.group.protocol_type.as_str() {
        "consumer" | "" => report.group.protocol.name().to_owned(),
        other => format!("{} (type {other})", report.group.protocol.name()),
    };
    let head = format_facts(&[
        ("group", report.group.group_id.clone()),
        ("state", report.group.state.clone()),
        ("protocol", protocol),
        assignor,
        epoch,
        ("coordinator", format!("broker {}", report.coordinator)),
        ("lag", lag::summary(&report.partitions)),
    ]);
    let members = format_table(
        &["member", "instance", "client", "host", "#epoch", "partitions", "reconciling"],
        report.members.iter().map(|row| {
            vec![
                row.member.clone(),
                row.instance_id.clone().unwrap_or_else(|| "-".to_owned()),
                row.client_id.clone(),
                row.host.clone(),
                row.epoch.to_string(),
                join_or_dash(&row.assignment),
                join_or_dash(&row.moving),
            ]
        }),
    );
    let still = lag::stalled_members(&report.partitions, now_ms).into_iter().map(|line| format!("\n{line}"));
    format!("{head}{}\n\n{members}\n\n{}", still.collect::<String>(), lag::partition_table(&report.partitions, now_ms))
}

impl Delete {
    async fn delete(self) -> Outcome {
        let effect = format!("This deletes group {} and its committed offsets.", self.group);
        self.confirm.ask(&self.connect, &effect)?;
        let admin = self.connect.connect().await?.admin();
        match admin.delete_group(&self.group).await {
            Err(error) if self.if_exists && error.code == ErrorCode::GroupIdNotFound => {
                print_line(format!("group {} does not exist", self.group))
            }
            Err(error) => Err(error.into()),
            Ok(()) => {
                // Only a note depends on the configs, so it is no failure if the user may not see them.
                let configs = admin.describe_group_configs(&self.group).await.unwrap_or_default();
                if configs.iter().any(|config| config.overridden) {
                    let name = quote(&self.group);
                    print_message(format!("note: its configs are kept; `highwater queue delete {name}` removes them"));
                }
                print_line(format!("group {} deleted", self.group))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_proto::v1;

    use super::*;

    fn group(kind: v1::GroupKind) -> GroupListing {
        let protocol_type = "connect".to_owned();
        v1::ListedGroup { group_id: "g".to_owned(), kind: kind.into(), state: "Empty".to_owned(), protocol_type }.into()
    }

    /// Scripts depend on the names, their order and the forms of the values.
    #[test]
    fn a_listed_group_keeps_its_json() {
        use v1::GroupKind::{Classic, Consumer, Share};
        for (kind, name) in [(Consumer, "consumer"), (Classic, "classic"), (Share, "share")] {
            let row = GroupListRow { group: group(kind), lag: Some(1), partitions: Vec::new() };
            let expected =
                format!(r#"{{"group":"g","protocol":"{name}","protocol_type":"connect","state":"Empty","lag":1}}"#);
            assert_eq!(serde_json::to_string(&row).unwrap(), expected);
        }
    }

    #[test]
    fn a_classic_group_has_a_generation_and_a_protocol_of_its_members() {
        let report = GroupOut {
            group: group(v1::GroupKind::Classic),
            meaning: state_meaning("Empty"),
            epoch: 4,
            assignment_epoch: 4,
            assignor: "sessioned".to_owned(),
            coordinator: 2,
            members: Vec::new(),
            partitions: Vec::new(),
            lag: Some(0),
        };
        let text = report_text(&report, 0);
        for expected in ["classic (type connect)", "generation", "sessioned"] {
            assert!(text.contains(expected), "{text}");
        }
    }
}
