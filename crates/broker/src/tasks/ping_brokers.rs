//! Pings the other brokers at their port for nodes.
//!
//! Followers notice a leader that they can't reach. Only pings notice a broker that leads nothing, such as one whose
//! name still resolves to its old address. The controllers then keep leadership away from it, and findings name it. A
//! broker without controllers learns from the responses whether it is [isolated](crate::controller_link::Isolation).
//! The responses also renew its access lease, so that it serves its users while all controllers are down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use highwater_metadata::{BrokerState, ClusterImage};
use highwater_proto::internal::PingRequest;
use highwater_proto::internal::reports_client::ReportsClient;
use highwater_types::{BrokerEpoch, BrokerId, MetadataVersion};
use tokio::time::{Instant, sleep, timeout};

use crate::access::AccessControl;
use crate::controller_link::{ClusterLink, PeerSpeed};
use crate::insight::Observer;

const TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a ping with a response, and after one without. Links that break together are reported up to `PAUSE`
/// apart, so it must stay well below the controller's `BROKEN_AFTER`.
const PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Fills an Ethernet frame. A link with a wrong MTU passes small packets, but no records (RFC 2923).
const PADDING: &[u8] = &[0; 1500];

pub(crate) async fn run(observer: Arc<Observer>, link: ClusterLink) {
    let mut images = link.subscribe();
    let mut pinged = BTreeSet::from([link.broker()]);
    let mut pinging = FuturesUnordered::new();
    loop {
        let known: Vec<BrokerId> = images.borrow_and_update().brokers.keys().copied().collect();
        for id in known.into_iter().filter(|id| pinged.insert(*id)) {
            pinging.push(ping_until_removed(&observer, &link, id));
        }
        tokio::select! {
            biased;
            changed = images.changed() => if changed.is_err() { return },
            Some(id) = pinging.next() => {
                pinged.remove(&id);
            }
        }
    }
}

/// Pings a broker until it is removed from the cluster, and then returns its id.
async fn ping_until_removed(observer: &Observer, link: &ClusterLink, id: BrokerId) -> BrokerId {
    let state_of = |broker: &BrokerState| (broker.broker_epoch, broker.is_active());
    let note = |speed: Option<PeerSpeed>| {
        observer.measurements.note_ping(id, speed.map(|speed| speed.round_trip));
        link.set_ping_unanswered(id, speed.is_none());
        link.slowness().note_peer(id, speed);
    };
    let mut images = link.subscribe();
    let mut epoch = BrokerEpoch::NONE;
    while let Some(broker) = link.image().broker(id).cloned() {
        // A new process may have another address, so the responses of the old one say nothing.
        if std::mem::replace(&mut epoch, broker.broker_epoch) != broker.broker_epoch {
            note(None);
        }
        let has_changed = |image: &Arc<ClusterImage>| image.broker(id).map(state_of) != Some(state_of(&broker));
        let ping_and_pause = async {
            let speed = ping(&observer.access, link, &broker).await;
            note(speed);
            sleep(if speed.is_some() { PAUSE } else { RETRY_PAUSE }).await;
        };
        tokio::select! {
            biased;
            true = async { images.wait_for(has_changed).await.is_ok() } => {}
            () = ping_and_pause => {}
        }
    }
    observer.measurements.forget_pings(id);
    link.set_ping_unanswered(id, false);
    link.slowness().note_peer(id, None);
    id
}

/// Returns `None` if there is no response.
async fn ping(access: &AccessControl, link: &ClusterLink, broker: &BrokerState) -> Option<PeerSpeed> {
    let began = Instant::now();
    let mut client = ReportsClient::new(link.peers().channel(&broker.internal_endpoint));
    let request = PingRequest { broker_id: link.broker().get(), padding: PADDING.into() };
    let response = timeout(TIMEOUT, client.ping(link.with_origin(request, None))).await.ok()?.ok()?;
    let fenced_in = MetadataVersion::new(response.get_ref().fenced_in_version);
    link.note_fenced_in(fenced_in);
    if fenced_in == MetadataVersion::ZERO && !link.is_fenced() {
        access.lease().note_voucher(broker.id, began, &link.image());
    }
    Some(PeerSpeed {
        round_trip: began.elapsed(),
        measured_at: Instant::now(),
        has_lower_id: broker.id < link.broker(),
        is_quick: response.get_ref().is_quick,
    })
}
