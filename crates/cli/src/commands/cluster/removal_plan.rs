//! Plans how to move all replicas away from a broker.

use highwater_client::{Admin, BrokerId, ReplicaMove};

use super::moves::plan_table;
use super::space::check_space;
use super::stalls::name_some;
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

/// Plans how to move all replicas away from a broker. Fails if other brokers can't take them. With `shows`, prints the
/// plan.
pub async fn plan_removal(admin: &Admin, broker: BrokerId, shows: bool) -> Outcome<Vec<ReplicaMove>> {
    let plan = admin.plan_removal(&[broker]).await?;
    if shows && !plan.moves.is_empty() {
        print_line(plan_table(&plan.moves))?;
    }
    if !plan.impossible.is_empty() {
        return Err(Failure::failed(impossible_text(broker, &plan.impossible)));
    }
    check_space(admin, &plan.moves).await?;
    Ok(plan.moves)
}

fn impossible_text(broker: BrokerId, partitions: &[String]) -> String {
    format!(
        "broker {broker} can't be removed: too few other brokers can take its replicas of {}; start another broker, or \
         give these topics fewer replicas with `highwater topic move`. Brokers take no replicas while they are drained or \
         out of service, if one of their disks is more than 85 % full, or if their limit of open files is reached",
        name_some(partitions)
    )
}
