//! Plans how to move all replicas away from a broker.

use std::time::Duration;

use highwater_client::{Admin, BrokerCheck, BrokerId, ErrorCode, MovePlan, ReplicaMove};
use tokio::time::Instant;

use super::moves::plan_table;
use super::space::check_space;
use super::stalls::{OBSTACLE_TIMEOUT, name_some};
use crate::failure::{Failure, Outcome};
use crate::output::{join_or_dash, print_line};
use crate::progress::Status;

const REPLAN_INTERVAL: Duration = Duration::from_millis(500);

/// Plans how to move all replicas away from a broker. Fails if other brokers can't take them. With `shows`, prints the
/// plan.
pub async fn plan_removal(admin: &Admin, broker: BrokerId, shows: bool) -> Outcome<Vec<ReplicaMove>> {
    let plan = admin.plan_removal(&[broker]).await?;
    if shows && !plan.moves.is_empty() {
        print_line(plan_table(&plan.moves))?;
    }
    check_plan(admin, broker, plan).await
}

/// Plans the rest of a removal that is under way. If replicas have no place, waits as long as the restart of another
/// broker takes. Fails if the broker is not drained any more.
pub async fn replan_removal(admin: &Admin, broker: BrokerId) -> Outcome<Vec<ReplicaMove>> {
    let deadline = Instant::now() + OBSTACLE_TIMEOUT;
    let mut status = Status::new();
    loop {
        if find_drained_broker(admin, broker).await?.is_none() {
            return Ok(Vec::new());
        }
        match admin.plan_removal(&[broker]).await {
            Err(error) if error.code == ErrorCode::UnknownBroker => return Ok(Vec::new()),
            Ok(plan) if !plan.impossible.is_empty() && Instant::now() < deadline => {}
            plan => return check_plan(admin, broker, plan?).await,
        }
        status.set(|| format!("waiting for a broker that can take the replicas of broker {broker}"));
        tokio::time::sleep(REPLAN_INTERVAL).await;
    }
}

/// Returns the broker that is being removed, or `None` if another command has removed it. Fails if it is not drained
/// any more, because that means that somebody wants to keep it.
pub async fn find_drained_broker(admin: &Admin, broker: BrokerId) -> Outcome<Option<BrokerCheck>> {
    match find_broker(admin, broker).await? {
        Some(found) if !found.is_drained => {
            Err(Failure::failed(format!("broker {broker} is not removed, because it was undrained")))
        }
        found => Ok(found),
    }
}

pub async fn find_broker(admin: &Admin, broker: BrokerId) -> Outcome<Option<BrokerCheck>> {
    Ok(admin.check_cluster().await?.brokers.into_iter().find(|found| found.id == broker))
}

async fn check_plan(admin: &Admin, broker: BrokerId, plan: MovePlan) -> Outcome<Vec<ReplicaMove>> {
    if !plan.impossible.is_empty() {
        let failure = Failure::failed(impossible_text(broker, &plan.impossible));
        let brokers = admin.describe_cluster().await?.brokers;
        let down: Vec<BrokerId> =
            brokers.iter().filter(|other| other.fenced && other.id != broker).map(|other| other.id).collect();
        if down.is_empty() {
            return Err(failure);
        }
        return Err(failure.with_note(&format!("these brokers are down: {}", join_or_dash(down))));
    }
    check_space(admin, &plan.moves).await?;
    Ok(plan.moves)
}

fn impossible_text(broker: BrokerId, partitions: &[String]) -> String {
    format!(
        "broker {broker} can't be removed: too few other brokers can take its replicas of {}; start another broker, \
         or lower their replication factor with `highwater topic move`. Brokers take no replicas while they are \
         drained or fenced, if one of their disks is more than 85 % full, or if their open file limit is reached",
        name_some(partitions)
    )
}
