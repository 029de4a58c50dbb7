//! The move of a cluster from plaintext to TLS.

use highwater_env::ListenerRole;
use highwater_tls::ClusterTlsMode::{self, Accept, Off, Prefer, Require};

use crate::harness::{Ca, Echo, connect_and_ping, node};

/// Connects node 2 to node 1. Returns whether the connection is encrypted. `None`: it was rejected.
async fn connect(ca: &Ca, from: ClusterTlsMode, to: ClusterTlsMode) -> Option<bool> {
    let mut echo = Echo::start(&node(ca, ca.node(1), to), ListenerRole::Nodes).await;
    connect_and_ping(&node(ca, ca.node(2), from), "localhost", echo.port).await.ok()?;
    let names = echo.seen().await.unwrap();
    assert!(names.as_ref().is_none_or(|names| names.uris == ["highwater://broker/2"]));
    Some(names.is_some())
}

#[tokio::test]
async fn nodes_that_are_one_step_apart_can_always_connect_in_both_directions() {
    let ca = Ca::new();
    let steps = [Off, Accept, Prefer, Require];
    let mut found = Vec::new();
    for pair in steps.windows(2) {
        found.push([connect(&ca, pair[0], pair[1]).await, connect(&ca, pair[1], pair[0]).await]);
    }
    let plaintext = Some(false);
    let encrypted = Some(true);
    assert_eq!(found, [[plaintext, plaintext], [plaintext, encrypted], [encrypted, encrypted]]);
}

#[tokio::test]
async fn a_node_that_prefers_tls_reaches_one_without_it_and_one_that_requires_it_does_not() {
    let ca = Ca::new();
    assert_eq!(connect(&ca, Off, Off).await, Some(false));
    assert_eq!(connect(&ca, Accept, Require).await, None);
    assert_eq!(connect(&ca, Require, Require).await, Some(true));
}

#[tokio::test]
async fn a_node_that_prefers_tls_does_not_fall_back_to_plaintext_on_a_wrong_certificate() {
    let ca = Ca::new();
    let foreign = Ca::named("Other CA");
    let echo = Echo::start(&node(&foreign, foreign.node(1), Accept), ListenerRole::Nodes).await;
    let error = connect_and_ping(&node(&ca, ca.node(2), Prefer), "localhost", echo.port).await.err().unwrap();
    assert_eq!(error, format!("the certificate of localhost:{} is signed by an unknown CA", echo.port));
}
