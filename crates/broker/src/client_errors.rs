//! Remembers the clients whose requests this broker has rejected or delayed, so that operators can find out why.
//!
//! **Invariants**
//! - The number of clients that are remembered is limited, also if clients make up new names all the time.
//! - The reasons are the error messages that the clients got. So they contain no passwords and no tokens.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use highwater_diagnostics::{ClientErrorKind, ClientErrorReport};
use highwater_security::Principal;
use highwater_types::TimestampMs;
use parking_lot::Mutex;
use tokio::time::Instant;

const CLIENTS_MAX: usize = 256;
/// Requests are counted in the current period and in the one before: so in the last 5 to 10 minutes.
const PERIOD: Duration = Duration::from_secs(5 * 60);
/// Longer names are truncated. Clients choose their client ids freely.
const NAME_BYTES_MAX: usize = 256;
/// Longer reasons are truncated, and longer commands are left out. They contain the name that a client has asked for,
/// which can have several megabytes. A report with that would be too large to be sent.
const TEXT_BYTES_MAX: usize = 4096;

/// The latest rejections and delays, by client.
#[derive(Debug, Default)]
pub(crate) struct RecentClientErrors(Mutex<BTreeMap<ClientKey, NotedError>>);

/// A client with one kind of trouble.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ClientKey {
    kind: ClientErrorKind,
    /// Empty: the client has not authenticated.
    principal: String,
    address: Option<IpAddr>,
    client_id: String,
}

#[derive(Debug)]
struct NotedError {
    /// The newest error message that the client got, without the command in it.
    reason: String,
    command: String,
    period_began: Instant,
    /// The requests in the current period, and in the one before.
    requests: [u64; 2],
    last_at: Instant,
}

impl NotedError {
    fn new(now: Instant) -> Self {
        Self { reason: String::new(), command: String::new(), period_began: now, requests: [0; 2], last_at: now }
    }

    /// Begins a new period if it is time for that.
    fn advance(&mut self, now: Instant) {
        while now.saturating_duration_since(self.period_began) >= PERIOD {
            self.period_began += PERIOD;
            self.requests = [0, self.requests[0]];
        }
    }

    /// Returns the number of requests in the last minutes.
    fn recent_requests(&self) -> u64 {
        self.requests.iter().sum()
    }
}

impl RecentClientErrors {
    /// Notes that a request was rejected or delayed. `principal` is the user whose name the client has stated. `reason`
    /// is what the client was told, and `command` is one that helps. Empty: none.
    pub fn note(
        &self,
        kind: ClientErrorKind,
        principal: &Principal,
        address: Option<IpAddr>,
        client_id: &str,
        reason: &str,
        command: &str,
    ) {
        let principal = if *principal == Principal::anonymous() { "" } else { principal.as_str() };
        let address = address.map(|address| address.to_canonical());
        let client = ClientKey { kind, principal: cut(principal), address, client_id: cut(client_id) };
        let reason = &reason[..reason.floor_char_boundary(TEXT_BYTES_MAX)];
        let command = if command.len() <= TEXT_BYTES_MAX { command } else { "" };
        let now = Instant::now();
        let mut all = self.0.lock();
        if all.len() >= CLIENTS_MAX && !all.contains_key(&client) {
            make_room(&mut all, now);
        }
        let trouble = all.entry(client).or_insert_with(|| NotedError::new(now));
        trouble.advance(now);
        trouble.requests[0] += 1;
        trouble.last_at = now;
        if trouble.reason != reason {
            reason.clone_into(&mut trouble.reason);
            command.clone_into(&mut trouble.command);
        }
    }

    /// Returns what was noted in the last minutes. `now` is the current time.
    pub fn list(&self, now: TimestampMs) -> Vec<ClientErrorReport> {
        let mut all = self.0.lock();
        forget_old(&mut all, Instant::now());
        let describe = |(client, trouble): (&ClientKey, &NotedError)| {
            let age_ms = i64::try_from(trouble.last_at.elapsed().as_millis()).unwrap_or(i64::MAX);
            ClientErrorReport {
                kind: client.kind,
                principal: client.principal.clone(),
                address: client.address.map(|address| address.to_string()).unwrap_or_default(),
                client_id: client.client_id.clone(),
                reason: trouble.reason.clone(),
                command: trouble.command.clone(),
                requests: trouble.recent_requests(),
                last_at: TimestampMs::new(now.get().saturating_sub(age_ms)),
            }
        };
        all.iter().map(describe).collect()
    }
}

fn cut(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

/// Forgets the clients without a request in the last minutes.
fn forget_old(all: &mut BTreeMap<ClientKey, NotedError>, now: Instant) {
    all.retain(|_, trouble| {
        trouble.advance(now);
        trouble.recent_requests() > 0
    });
}

/// Forgets the client with the fewest requests; among several, the one whose last request is the oldest. So a client
/// that makes up a new name for each request does not push out one that has the same trouble again and again.
fn make_room(all: &mut BTreeMap<ClientKey, NotedError>, now: Instant) {
    forget_old(all, now);
    let least = all.iter().min_by_key(|(_, trouble)| (trouble.recent_requests(), trouble.last_at));
    if let Some(client) = least.map(|(client, _)| client.clone()) {
        all.remove(&client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_is_rejected_again_and_again_stays_among_many_made_up_names() {
        let clients = RecentClientErrors::default();
        let address = Some(IpAddr::from([10, 0, 0, 7]));
        let alice = Principal::user("alice");
        for reason in ["first", "second"] {
            clients.note(ClientErrorKind::Denied, &alice, address, "billing", reason, "");
        }
        for n in 0..2 * CLIENTS_MAX {
            clients.note(
                ClientErrorKind::AuthenticationFailed,
                &Principal::user(&n.to_string()),
                address,
                "",
                "wrong",
                "",
            );
        }
        tokio::time::advance(Duration::from_secs(5)).await;
        let listed = clients.list(TimestampMs::new(60_000));
        assert_eq!(listed.len(), CLIENTS_MAX);
        let alice = listed.into_iter().find(|trouble| trouble.principal == "User:alice").unwrap();
        let expected = ClientErrorReport {
            kind: ClientErrorKind::Denied,
            principal: "User:alice".to_owned(),
            address: "10.0.0.7".to_owned(),
            client_id: "billing".to_owned(),
            reason: "second".to_owned(),
            command: String::new(),
            requests: 2,
            last_at: TimestampMs::new(55_000),
        };
        assert_eq!(alice, expected);
        tokio::time::advance(2 * PERIOD).await;
        assert!(clients.list(TimestampMs::new(0)).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_is_rejected_all_day_is_reported_with_the_requests_of_the_last_minutes() {
        let clients = RecentClientErrors::default();
        for _ in 0..24 * 60 {
            clients.note(ClientErrorKind::Denied, &Principal::user("alice"), None, "", "no", "");
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        let requests = clients.list(TimestampMs::new(0))[0].requests;
        assert!((5..=10).contains(&requests), "{requests}");
    }

    #[test]
    fn a_client_that_has_not_logged_in_has_no_user_and_a_long_client_id_is_cut() {
        let clients = RecentClientErrors::default();
        clients.note(ClientErrorKind::Denied, &Principal::anonymous(), None, &"ü".repeat(1_000), "no", "");
        let listed = clients.list(TimestampMs::new(0));
        assert_eq!((&*listed[0].principal, &*listed[0].address, listed[0].client_id.len()), ("", "", NAME_BYTES_MAX));
    }

    #[test]
    fn a_very_long_name_in_a_request_does_not_make_the_report_large() {
        let clients = RecentClientErrors::default();
        let long = "ü".repeat(1_000_000);
        clients.note(ClientErrorKind::Denied, &Principal::user("alice"), None, "", &long, &long);
        let listed = clients.list(TimestampMs::new(0));
        assert_eq!((listed[0].reason.len(), &*listed[0].command), (TEXT_BYTES_MAX, ""));
    }
}
