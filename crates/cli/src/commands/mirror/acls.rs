//! `highwater mirror copy-acls`: creates the source's ACLs here, with the permissions of the user who runs it.

use std::collections::BTreeSet;

use clap::Args;
use highwater_client::{Acl, AclFilter, Permission, ResourceType};
use highwater_types::words::count;
use serde::Serialize;

use super::{join_lines, join_sections};
use crate::args::{ConfirmArgs, ConnectArgs};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, OutputFormat, print_line};
use crate::prompt;

/// Copy the source's ACLs for the mirrored topics and groups, and for transactional IDs.
///
/// Only adds ACLs, so it can be repeated. The mirror's fences and permissions to administer the source are left out.
/// This cluster needs security.super_users. Users must be created again, because the source does not reveal passwords.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror copy-acls old --dry-run
  highwater mirror copy-acls old")]
pub struct CopyAcls {
    /// Mirror name.
    #[arg(add = completion::mirrors())]
    name: String,
    /// Print the missing ACLs, without creating them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The source's ACLs, by what becomes of them.
#[derive(Debug, Default, Serialize)]
pub(super) struct AclPlan {
    missing: Vec<Acl>,
    rejected: Vec<RejectedAcl>,
    /// The number of those that this cluster has already.
    existing: usize,
    /// One of the missing ACLs is the first on the cluster resource. If `security.allow_everyone_if_no_acl` has let the
    /// user administer the cluster, that ends with this ACL.
    pub may_lock_out: bool,
}

#[derive(Debug, Serialize)]
struct RejectedAcl {
    acl: Acl,
    reason: String,
}

impl CopyAcls {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let at_source = admin.describe_source_acls(&self.name).await?;
        // This fails if the cluster has no access control, so the copy never turns it on.
        let here = admin.describe_acls(&AclFilter::ALL).await?;
        let plan = AclPlan::new(at_source, &here.into_iter().collect());
        self.output.print(&plan, AclPlan::format)?;
        let number = count(plan.missing.len(), "ACL");
        let outcome = if plan.missing.is_empty() {
            "no ACL was created".to_owned()
        } else if self.dry_run {
            format!("dry run: nothing was changed; without --dry-run, this creates {number}")
        } else {
            if plan.may_lock_out && !self.confirm.yes {
                prompt::confirm(
                    "This creates the first ACL on the cluster resource. After that, only super users can administer \
                     the cluster.",
                )?;
            } else {
                self.confirm.ask(&self.connect, &format!("This creates {number}, and changes client permissions."))?;
            }
            admin.create_acls(&plan.missing).await?;
            format!("created {number}")
        };
        if self.output.output == OutputFormat::Table {
            print_line(outcome)?;
        }
        if plan.rejected.iter().any(|rejected| rejected.acl.permission == Permission::Deny) {
            return Err(Failure::failed(
                "a Deny of the source can't exist here: check the Allows that it limits, and create narrower ones by \
                 hand",
            ));
        }
        Ok(())
    }
}

impl AclPlan {
    pub fn new(at_source: Vec<Acl>, here: &BTreeSet<Acl>) -> Self {
        let mut plan = Self::default();
        let invalid: Vec<Acl> = at_source.iter().filter(|acl| acl.check().is_err()).cloned().collect();
        for acl in at_source {
            match (acl.check(), invalid.iter().find(|deny| deny.may_override(&acl))) {
                (Err(why), _) => plan.rejected.push(RejectedAcl { reason: why.to_string(), acl }),
                (Ok(()), _) if here.contains(&acl) => plan.existing += 1,
                (Ok(()), Some(deny)) => {
                    plan.rejected
                        .push(RejectedAcl { reason: format!("it would allow too much without `{deny}`"), acl });
                }
                (Ok(()), None) => plan.missing.push(acl),
            }
        }
        let is_on_cluster = |acl: &Acl| acl.resource_type == ResourceType::Cluster;
        plan.may_lock_out = plan.missing.iter().any(is_on_cluster) && !here.iter().any(is_on_cluster);
        plan
    }

    pub fn format(&self) -> String {
        let missing = self.missing.iter().map(|acl| format!("missing: {acl}"));
        let rejected = self.rejected.iter().map(|RejectedAcl { acl, reason }| format!("rejected: {acl}: {reason}"));
        let total = format!(
            "the source has {} for this mirror: {} missing, {} here already, {} rejected by this cluster",
            count(self.missing.len() + self.existing + self.rejected.len(), "ACL"),
            self.missing.len(),
            self.existing,
            self.rejected.len()
        );
        join_sections([join_lines(missing.chain(rejected)), total])
    }
}
