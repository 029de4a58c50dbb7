//! Finds out early that a broker is dead when the active controller changes.
//!
//! Normally a broker's closed stream tells the active controller that the broker has died. But a broker can die
//! together with the active controller, for example on the same machine. The new active controller has no
//! stream of that broker, and would wait for the whole session timeout. So it tries to connect to every
//! broker's port. A refused connection means that the machine is up and no process listens: the broker is dead.
//! Any other result proves nothing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use highwater_env::Net;
use highwater_metadata::ClusterImage;
use highwater_types::{BrokerEpoch, BrokerId, HostPort};
use tokio::task::JoinSet;

/// The connection attempts that are in progress. Dropping them ends them.
#[derive(Default)]
pub(super) struct PortProbes(JoinSet<Option<(BrokerId, BrokerEpoch)>>);

impl PortProbes {
    /// Tries to connect to every unfenced broker, after `delay`. In that time most brokers register by
    /// themselves.
    pub(super) fn start(image: &ClusterImage, net: &Arc<dyn Net>, delay: Duration) -> Self {
        let mut probes = JoinSet::new();
        for broker in image.brokers.values().filter(|broker| !broker.fenced) {
            let id = broker.id;
            let epoch = broker.broker_epoch;
            let endpoint = broker.internal_endpoint.clone();
            let net = Arc::clone(net);
            probes.spawn(async move {
                tokio::time::sleep(delay).await;
                is_rejected(&*net, &endpoint).await.then_some((id, epoch))
            });
        }
        Self(probes)
    }

    /// Returns the next broker that refuses connections. Never resolves once all attempts are over. The future
    /// can be dropped and the method called again.
    pub(super) async fn next_rejected(&mut self) -> (BrokerId, BrokerEpoch) {
        loop {
            match self.0.join_next().await {
                Some(Ok(Some(found))) => return found,
                Some(_) => {}
                None => std::future::pending().await,
            }
        }
    }
}

async fn is_rejected(net: &dyn Net, endpoint: &HostPort) -> bool {
    match net.connect(&endpoint.host, endpoint.port).await {
        Err(error) => error.kind() == io::ErrorKind::ConnectionRefused,
        Ok(_) => false,
    }
}
