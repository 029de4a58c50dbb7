//! Tests of the limits on connections.

use std::task::Waker;

use highwater_metadata::DEFAULT_LISTENER;

use super::*;

fn limiter(connections_max: usize, connections_per_address_max: usize) -> Arc<ConnectionLimiter> {
    ConnectionLimiter::new(&Limits { connections_max, connections_per_address_max, ..Limits::default() })
}

fn host(number: u8) -> Option<IpAddr> {
    Some(IpAddr::from([10, 0, 0, number]))
}

/// Connects as a node that makes a call immediately.
fn admit_node(limiter: &Arc<ConnectionLimiter>, address: Option<IpAddr>) -> Result<AdmittedConnection, Rejection> {
    let slot = limiter.admit(address, NODES_LISTENER)?;
    slot.slot.mark_authenticated();
    Ok(slot)
}

/// Connects as a client that authenticates immediately.
fn admit_client(limiter: &Arc<ConnectionLimiter>, address: Option<IpAddr>) -> Result<AdmittedConnection, Rejection> {
    limiter.admit(address, DEFAULT_LISTENER).inspect(|slot| slot.slot.mark_authenticated())
}

fn is_evicted(slot: &mut AdmittedConnection) -> bool {
    slot.eviction.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[test]
fn a_user_at_many_addresses_leaves_connections_for_other_users() {
    let limiter = limiter(64, 64);
    let connect = |user: &str, number| {
        let admitted = limiter.admit(host(number), DEFAULT_LISTENER).unwrap();
        let (slot, user_slot) = (Arc::downgrade(&admitted.slot), Arc::downgrade(&admitted.user));
        let info = ConnectionInfo { slot, user: user_slot, ..ConnectionInfo::by(DEFAULT_LISTENER) };
        info.note_user(&Principal::user(user)).map(|()| admitted)
    };
    let mut greedy: Vec<_> = (0..48).map_while(|number| connect("greedy", number).ok()).collect();
    assert_eq!(greedy.len(), 36);
    greedy.pop();
    greedy.push(connect("greedy", 1).unwrap());
    assert!(connect("other", 1).is_ok());
}

#[test]
fn clients_can_t_take_the_connections_reserved_for_nodes() {
    let limiter = limiter(64, 64);
    let _clients: Vec<_> = (0..48).map(|_| admit_client(&limiter, host(1)).unwrap()).collect();
    assert_eq!(admit_client(&limiter, host(2)).err(), Some(Rejection::Full));
    let _nodes: Vec<_> = (0..16).map(|_| admit_node(&limiter, host(3)).unwrap()).collect();
    assert_eq!(limiter.admit(host(4), NODES_LISTENER).err(), Some(Rejection::Full));
}

#[test]
fn connections_without_a_call_give_way_to_nodes_and_take_no_places_of_clients() {
    let limiter = limiter(64, 64);
    let mut node = admit_node(&limiter, host(1)).unwrap();
    let mut silent: Vec<_> = (0..1_000).map(|_| limiter.admit(host(2), NODES_LISTENER).unwrap()).collect();
    let mut second = limiter.admit(host(1), NODES_LISTENER).unwrap();
    silent.extend((0..1_000).map(|_| limiter.admit(host(2), NODES_LISTENER).unwrap()));
    assert!(!is_evicted(&mut node) && !is_evicted(&mut second), "only the address with many of them loses some");
    assert_eq!(silent.iter_mut().map(is_evicted).filter(|is_evicted| !is_evicted).count(), 15);
    // A silent connection occupies one slot that clients have left free.
    let _clients: Vec<_> = (0..47).map(|_| admit_client(&limiter, host(3)).unwrap()).collect();
    assert_eq!(admit_client(&limiter, host(3)).err(), Some(Rejection::Full));
    assert!(admit_node(&limiter, host(4)).is_ok());
}

#[test]
fn unauthenticated_connections_of_clients_are_limited_and_the_oldest_are_evicted() {
    let limiter = ConnectionLimiter::new(&Limits::default());
    let mut client = admit_client(&limiter, host(1)).unwrap();
    let mut authenticating = limiter.admit(host(3), DEFAULT_LISTENER).unwrap();
    let mut silent: Vec<_> =
        (1..=2).cycle().take(4_500).map(|number| limiter.admit(host(number), "OTHER").unwrap()).collect();
    assert!(!is_evicted(&mut client) && !is_evicted(&mut authenticating));
    let evicted: Vec<bool> = silent.iter_mut().map(is_evicted).collect();
    assert_eq!(evicted, [vec![true; 4_500 - 511], vec![false; 511]].concat());
    assert_eq!(limiter.count_clients(), 1 + 512);
    drop((silent, authenticating, client));
    assert_eq!(limiter.count_clients(), 0);
}

#[test]
fn a_full_broker_evicts_an_unauthenticated_connection_for_a_new_client() {
    let limiter = limiter(64, 64);
    let _clients: Vec<_> = (0..47).map(|_| admit_client(&limiter, host(1)).unwrap()).collect();
    let mut silent = limiter.admit(host(2), DEFAULT_LISTENER).unwrap();
    let _last = admit_client(&limiter, host(3)).unwrap();
    assert!(is_evicted(&mut silent));
    silent.slot.mark_authenticated();
    assert_eq!(admit_client(&limiter, host(3)).err(), Some(Rejection::Full));
}

#[test]
fn nodes_also_use_the_connections_that_clients_leave_free() {
    let limiter = limiter(64, 64);
    let client = admit_client(&limiter, host(1)).unwrap();
    let _nodes: Vec<_> = (0..63).map(|_| admit_node(&limiter, host(2)).unwrap()).collect();
    assert_eq!(limiter.admit(host(2), NODES_LISTENER).err(), Some(Rejection::Full));
    drop(client);
    assert!(limiter.admit(host(2), NODES_LISTENER).is_ok());
}

#[test]
fn a_broker_with_few_connections_reserves_half_of_them_for_nodes() {
    for connections_max in [1, 2, 3, 16, 31] {
        let limiter = limiter(connections_max, 32);
        let admitted = || admit_client(&limiter, host(1)).ok();
        let clients: Vec<_> = std::iter::from_fn(admitted).collect();
        assert_eq!(clients.len(), connections_max.div_ceil(2));
        assert!(limiter.admit(host(2), NODES_LISTENER).is_ok());
    }
}

#[test]
fn one_address_can_open_only_its_share_of_connections() {
    let limiter = limiter(32, 2);
    let first = admit_client(&limiter, host(1)).unwrap();
    let _second = admit_client(&limiter, host(1)).unwrap();
    assert_eq!(admit_client(&limiter, host(1)).err(), Some(Rejection::Address));
    assert!(admit_client(&limiter, host(2)).is_ok());
    // A node can share its address with many clients, for example if all run on one machine.
    assert!(limiter.admit(host(1), NODES_LISTENER).is_ok());
    drop(first);
    assert!(admit_client(&limiter, host(1)).is_ok());
}
