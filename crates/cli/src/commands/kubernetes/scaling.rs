//! Makes a change of the number of brokers safe. The id of a broker is the number of its pod, so a StatefulSet that
//! shrinks from 5 pods to 3 stops the brokers 4 and 5.

use std::time::Duration;

use clap::Args;
use highwater_client::{Admin, BrokerId};

use super::api::{KubernetesApi, StatefulSet};
use crate::args::ConnectArgs;
use crate::commands::cluster::{ConcurrencyArgs, RemoveBroker};
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

const ROLLOUT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The arguments of both steps.
#[derive(Debug, Args)]
struct ReleaseArgs {
    /// The StatefulSet of the brokers.
    #[arg(long, value_name = "NAME")]
    broker_set: String,
    /// The StatefulSet of the controllers.
    #[arg(long, value_name = "NAME")]
    controller_set: String,
    #[command(flatten)]
    limit: ConcurrencyArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Move all replicas away from the brokers that an upgrade will stop, and reject a change of the controller count.
///
/// Unless brokers leave, this does not connect to Highwater. So an upgrade can repair a cluster that is down.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater kubernetes before-scaling --broker-set b --brokers 3 --controller-set c --controllers 3")]
// Here --brokers is a count, and not an alias of --bootstrap.
#[command(mut_arg("bootstrap", |bootstrap| bootstrap.alias(None::<&'static str>)))]
pub struct BeforeScaling {
    /// Number of brokers after the upgrade.
    #[arg(long, value_name = "COUNT")]
    brokers: u32,
    /// Number of controllers after the upgrade.
    #[arg(long, value_name = "COUNT")]
    controllers: u32,
    #[command(flatten)]
    release: ReleaseArgs,
}

/// Wait until all pods are up to date and ready. Then remove the brokers that have left, and undrain those that are
/// back.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater kubernetes after-scaling --broker-set highwater-broker --controller-set highwater-controller")]
pub struct AfterScaling {
    #[command(flatten)]
    release: ReleaseArgs,
}

impl BeforeScaling {
    pub async fn run(self, api: &KubernetesApi) -> Outcome {
        let Self { brokers, controllers, release } = self;
        let current = api.stateful_set(&release.controller_set).await?.map(|set| set.spec.replicas);
        if current == Some(0) {
            let set = &release.controller_set;
            return Err(Failure::usage(format!(
                "the cluster is stopped, because StatefulSet {set} has no pods; scale it and {} back with `kubectl \
                 scale`, and then upgrade",
                release.broker_set
            )));
        }
        if let Some(current) = current.filter(|current| *current != controllers) {
            return Err(Failure::usage(format!(
                "the upgrade asks for {controllers} controller(s), but the cluster has {current}, and the chart can't \
                 resize the quorum; set controllers.replicas to {current}"
            )));
        }
        if api.stateful_set(&release.broker_set).await?.is_none_or(|set| set.spec.replicas <= brokers) {
            return print_line("no brokers to remove");
        }
        let admin = release.connect.connect().await?.admin();
        release.remove_brokers_above(&admin, brokers, true).await
    }
}

impl AfterScaling {
    pub async fn run(self, api: &KubernetesApi) -> Outcome {
        let release = self.release;
        wait_for_rollout(api, &release.controller_set).await?;
        let brokers = wait_for_rollout(api, &release.broker_set).await?;
        let admin = release.connect.connect().await?.admin();
        // Old volumes of a larger cluster were installed with fewer brokers, so nobody has emptied the missing ones.
        let known = admin.check_cluster().await?.brokers;
        if let Some(missing) = known.iter().filter(|it| it.id.get() > brokers && !it.is_drained).map(|it| it.id).max() {
            return Err(Failure::usage(format!(
                "broker {missing} belongs to the cluster, has no pod, and was not emptied; upgrade with \
                 brokers.replicas set to {missing}, and scale down from there"
            )));
        }
        undrain_returned_brokers(&admin, brokers).await?;
        release.remove_brokers_above(&admin, brokers, false).await
    }
}

impl ReleaseArgs {
    /// Runs `cluster remove-broker` for all brokers whose id is above `count`. The removals run concurrently, so that
    /// none of these brokers gets the replicas of another one.
    async fn remove_brokers_above(&self, admin: &Admin, count: u32, no_wait: bool) -> Outcome {
        let brokers = admin.describe_cluster().await?.brokers;
        let leaving = brokers.iter().map(|broker| broker.id).filter(|id| id.get() > count);
        let removals =
            leaving.map(|id| Box::pin(RemoveBroker::new(id, no_wait, self.limit, self.connect.clone()).run()));
        Failure::join(futures::future::join_all(removals).await.into_iter().filter_map(Result::err).collect())
    }
}

/// Undrains the brokers up to the id `count` that are drained and empty. A removed broker registers in that state when
/// it returns with its old volume. A broker that an operator has drained still has its replicas, and stays drained.
async fn undrain_returned_brokers(admin: &Admin, count: u32) -> Outcome {
    let topics = admin.list_topics().await?;
    let has_replicas = |id: BrokerId| {
        topics.iter().flat_map(|topic| &topic.partitions).any(|partition| partition.replicas.contains(&id))
    };
    for broker in admin.check_cluster().await?.brokers {
        if broker.id.get() <= count && broker.is_drained && !has_replicas(broker.id) {
            admin.set_broker_drained(broker.id, false).await?;
            print_line(format!("broker {} is back, and was undrained", broker.id))?;
        }
    }
    Ok(())
}

/// Waits until the StatefulSet `name` is rolled out, and returns its number of pods. Prints each change. Helm sets the
/// timeout.
async fn wait_for_rollout(api: &KubernetesApi, name: &str) -> Outcome<u32> {
    let mut printed = String::new();
    loop {
        let set = api.stateful_set(name).await?;
        let set = set.ok_or_else(|| Failure::failed(format!("StatefulSet {name} does not exist")))?;
        let wanted = set.spec.replicas;
        let status = &set.status;
        let progress = format!(
            "{name} needs {wanted} pod(s), and has {}: {} up to date, {} ready",
            status.replicas, status.updated_replicas, status.ready_replicas
        );
        if progress != printed {
            print_line(&progress)?;
            printed = progress;
        }
        if is_rolled_out(&set) {
            return Ok(wanted);
        }
        tokio::time::sleep(ROLLOUT_POLL_INTERVAL).await;
    }
}

fn is_rolled_out(StatefulSet { metadata, spec, status }: &StatefulSet) -> bool {
    // Right after an upgrade, the status is still that of the previous generation.
    status.observed_generation == metadata.generation
        && [status.replicas, status.updated_replicas, status.ready_replicas] == [spec.replicas; 3]
}
