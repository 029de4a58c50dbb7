//! Tests of the link to the controllers, and of the services that rest on it.

pub(crate) mod fake;
mod services;
mod session;

use std::sync::Arc;
use std::time::Duration;

use highwater_broker::controller_link::{ClusterLink, LinkConfig};
use highwater_env::Env;
use highwater_metadata::ClusterImage;
use highwater_types::{BrokerId, HostPort, MetadataVersion};

use fake::Fake;

const DEADLINE: Duration = Duration::from_secs(10);

/// Waits for `what`. Panics after [`DEADLINE`].
async fn within<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, what).await.expect("in time")
}

fn config(controllers: &[HostPort], broker: u32) -> LinkConfig {
    LinkConfig {
        broker: BrokerId::new(broker),
        controllers: controllers.to_vec(),
        client_endpoint: HostPort::new("127.0.0.1", 9),
        internal_endpoint: HostPort::new("127.0.0.1", 9),
        listeners: Vec::new(),
        partitions_max: None,
        rack: None,
        cluster_id: None,
        clean_shutdown: None,
        cluster_time: Arc::default(),
        data_dir_lock: None,
        data_dirs: Default::default(),
        known_metadata: Vec::new(),
        internal_replication_factor: 1,
        is_worker_blocked: Arc::default(),
        session_runtime: None,
    }
}

/// Starts a link that reports each metadata version as applied immediately, as a broker without partitions would.
fn start(config: LinkConfig) -> ClusterLink {
    let link = ClusterLink::start(config, Env::real());
    let mut watch = link.watch();
    let applying = link.clone();
    tokio::spawn(async move {
        while let Some(step) = watch.next().await {
            applying.set_applied(step.image.version);
        }
    });
    link
}

/// Starts `controllers` controllers and a link of broker 1, and waits until that is unfenced.
async fn unfenced(controllers: usize) -> (Fake, ClusterLink) {
    let fake = Fake::start(controllers).await;
    let link = start(config(&fake.endpoints, 1));
    assert!(within(link.unfenced()).await);
    (fake, link)
}

/// Waits until the link's image satisfies `holds`.
async fn image_where(link: &ClusterLink, holds: impl Fn(&ClusterImage) -> bool) -> Arc<ClusterImage> {
    within(link.subscribe().wait_for(|image| holds(image))).await.expect("the link lives").clone()
}

/// Waits until the link has all metadata of the controllers.
async fn caught_up(fake: &Fake, link: &ClusterLink) -> Arc<ClusterImage> {
    let version: MetadataVersion = fake.image().version;
    image_where(link, |image| image.version >= version).await
}
