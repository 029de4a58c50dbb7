//! Closes the connections of clients whenever this broker returns after it was fenced. The controllers reject all
//! commands from those connections.

use std::sync::Arc;

use highwater_transport::ConnectionLimiter;

use crate::controller_link::ClusterLink;

pub(crate) async fn run(connections: Arc<ConnectionLimiter>, link: ClusterLink) {
    let mut images = link.subscribe();
    loop {
        let returned_in = images.borrow_and_update().returned_in(link.broker());
        connections.close_clients_from_before(returned_in);
        if images.changed().await.is_err() {
            return;
        }
    }
}
