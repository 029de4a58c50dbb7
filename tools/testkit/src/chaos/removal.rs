//! Removes a broker from the cluster during a round, and adds it again as a new one.
//!
//! A removal takes many seconds, during which other faults begin and end. So the driver calls [`Removal::advance`]
//! again and again, and each call takes a few seconds at most.

use highwater_client::{Admin, AdminError, BrokerId, Client};
use tokio::time::{Instant, timeout};

use super::ChaosError;
use super::cluster_change::REQUEST_MAX;
use super::cluster_under_test::ClusterUnderTest;
use super::load::until;
use crate::local_cluster::{Action, NodeId};

/// A broker that is being removed, or added again.
pub struct Removal {
    pub broker: BrokerId,
    pub since: Instant,
    /// The cluster has forgotten the broker, and its process runs again.
    was_unregistered: bool,
}

impl Removal {
    pub fn new(broker: BrokerId) -> Self {
        Self { broker, since: Instant::now(), was_unregistered: false }
    }

    /// Takes the next step. Returns what the removal still waits for, or `None` once the broker is back and its share
    /// of the replicas has begun to move. No other fault may have killed, paused or stopped the broker's process.
    pub async fn advance(
        &mut self,
        client: &Client,
        subject: &mut ClusterUnderTest,
    ) -> Result<Option<String>, ChaosError> {
        let admin = client.admin();
        if self.was_unregistered {
            let is_online = client.metadata().broker(self.broker).is_some_and(|broker| !broker.fenced);
            if !is_online {
                return Ok(Some("the broker has not joined again".to_owned()));
            }
            return Ok(briefly(begin_balancing(&admin, self.broker)).await.err());
        }
        match briefly(move_replicas_away(&admin, self.broker)).await {
            Ok(0) => {}
            Ok(left) => return Ok(Some(format!("{left} partition(s) have not left the broker"))),
            Err(why) => return Ok(Some(why)),
        }
        let node = NodeId::Broker(self.broker);
        subject.act(node, Action::Kill).await?;
        // The controllers reject until they have noticed that the broker is dead.
        let unregister = async || briefly(admin.unregister_broker(self.broker)).await.is_ok();
        self.was_unregistered = until(REQUEST_MAX, unregister).await.is_some();
        subject.act(node, Action::Start).await?;
        Ok(Some("the broker has not been unregistered, or has not joined again".to_owned()))
    }
}

/// Waits for `requests` for at most [`REQUEST_MAX`]. An error is returned as text.
async fn briefly<T>(requests: impl Future<Output = Result<T, AdminError>>) -> Result<T, String> {
    match timeout(REQUEST_MAX, requests).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {REQUEST_MAX:?}")),
    }
}

/// Drains the broker, and begins the moves that the cluster plans for its removal. Returns the number of partitions
/// that still have a replica there.
async fn move_replicas_away(admin: &Admin, broker: BrokerId) -> Result<usize, AdminError> {
    admin.set_broker_drained(broker, true).await?;
    let plan = admin.plan_removal(&[broker]).await?;
    let moving =
        admin.moving_partitions().await?.iter().filter(|partition| partition.removing.contains(&broker)).count();
    if !plan.moves.is_empty() {
        // A move that is rejected is in the next plan again.
        admin.move_as_planned(&plan.moves).await?;
    }
    Ok(plan.moves.len() + plan.impossible.len() + moving)
}

/// Undrains the broker that has returned with its old data directory, and begins the moves that even out the cluster.
async fn begin_balancing(admin: &Admin, returned: BrokerId) -> Result<(), AdminError> {
    admin.set_broker_drained(returned, false).await?;
    let plan = admin.plan_balance().await?;
    if plan.moves.is_empty() {
        return Ok(());
    }
    admin.move_as_planned(&plan.moves).await?.into_iter().collect()
}
