//! `highwater group remove-member`.

use clap::Args;
use highwater_types::shell::quote;

use crate::args::ConnectArgs;
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

/// Remove a member from a group, and reassign its partitions.
///
/// A static member that has stopped keeps its partitions until its session expires. This command frees them now.
/// Committed offsets do not change. A member that still runs rejoins, and its uncommitted records are processed again.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater group remove-member billing billing-2")]
pub struct RemoveMember {
    /// Group ID.
    #[arg(add = completion::groups())]
    group: String,
    /// Instance ID (group.instance.id) or member ID.
    member: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl RemoveMember {
    pub async fn remove(self) -> Outcome {
        let Self { group, member: name, connect } = self;
        let admin = connect.connect().await?.admin();
        let members = admin.describe_group(&group).await?.members;
        let found =
            members.iter().find(|member| member.instance_id.as_ref() == Some(&name) || member.member_id == name);
        let Some(member) = found else {
            let describe = format!("highwater group describe {}", quote(&group));
            return Err(Failure::failed(format!(
                "group {group} has no member {name:?}; `{describe}` lists its members"
            )));
        };
        admin.remove_group_member(&group, member).await?;
        print_line(format!("member {name} removed from group {group}"))
    }
}
