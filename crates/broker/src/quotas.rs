//! Quotas: measures how much clients use of this broker, and says how long they have to wait.
//!
//! - A quota limits what a client uses of each broker. With three brokers, it can use three times as much in all.
//! - The clients that share a quota share a [`TokenBucket`], however many connections they have.
//! - Other nodes of the cluster have no quotas.
//!
//! This module only tells the time. The protocols respond to a request immediately, and begin no further one for that
//! time, as KIP-219 demands. A [`QuotaGate`] keeps a client from escaping that pause through other connections.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_diagnostics::ClientErrorKind;
use highwater_limits::{FairSlots, Slot};
use highwater_metadata::ClientQuotas;
use highwater_replica::Clock;
use highwater_security::{
    ClientIdentity, Principal, Quota, QuotaKey, QuotaScope, Quotas, ShareOwner, THROTTLE_MAX, TokenBucket, UsageMeter,
};
use highwater_types::{ErrorCode, RequestError};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::access::Caller;
use crate::client_errors::RecentClientErrors;

/// The most buckets for client ids, of which each user gets a share. Clients choose their client ids freely, so they
/// could fill the memory otherwise.
const CLIENT_ID_BUCKETS_MAX: usize = 1 << 15;
/// The most buckets of a broker, including those of users and addresses.
const BUCKETS_MAX: usize = 2 * CLIENT_ID_BUCKETS_MAX;
/// If there are too many buckets, full ones are looked for at most once in this time.
const CLEANING_INTERVAL: Duration = Duration::from_secs(1);
/// Client ids that differ only behind this many bytes share a bucket.
const CLIENT_ID_BYTES_MAX: usize = 256;
/// The longest time that a client has to wait at a time because of its quota for time. It is as short as in Kafka.
const TIME_THROTTLE_MAX: Duration = Duration::from_secs(1);
/// The interval at which a [`QuotaGate`] checks a debt that is too large to be told to the client.
pub const DEBT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work`, and returns for how long it was worked on. The time for which it waited does not count.
pub async fn measure_time<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let mut work = pin!(work);
    let mut spent = Duration::ZERO;
    let result = poll_fn(|cx| {
        let began = Instant::now();
        let polled = work.as_mut().poll(cx);
        spent += began.elapsed();
        polled
    });
    let result = result.await;
    (result, spent)
}

/// Measures how much the clients of one broker use. `now` is the time since any fixed start, in all methods.
#[derive(Default)]
pub struct QuotaMeter {
    /// The cluster has at least one quota. Otherwise requests check only this flag.
    has_quotas: AtomicBool,
    state: Mutex<MeterState>,
    client_errors: RecentClientErrors,
}

struct MeterState {
    /// The quotas of the newest metadata that this broker has applied.
    applied: Arc<ClientQuotas>,
    /// `applied`, arranged for look-ups.
    quotas: Quotas,
    buckets: BTreeMap<Sharers, Bucket>,
    /// Full buckets are not looked for before this time.
    next_cleaning: Duration,
    client_id_slots: FairSlots<ShareOwner>,
}

impl Default for MeterState {
    fn default() -> Self {
        Self {
            applied: Arc::default(),
            quotas: Quotas::default(),
            buckets: BTreeMap::new(),
            next_cleaning: Duration::ZERO,
            client_id_slots: FairSlots::new(CLIENT_ID_BUCKETS_MAX),
        }
    }
}

/// The clients that share a bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Sharers {
    /// `None` stands for all users, or for all client ids.
    Clients {
        key: QuotaKey,
        user: Option<Principal>,
        client_id: Option<String>,
    },
    Address(IpAddr),
    /// The further client ids of a user who has its share of [`CLIENT_ID_BUCKETS_MAX`].
    OtherClientIds(QuotaKey, ShareOwner),
    /// The clients that have no bucket of their own, because there are [`BUCKETS_MAX`] already.
    Others(QuotaKey),
}

impl Sharers {
    fn key(&self) -> QuotaKey {
        match self {
            Self::Clients { key, .. } | Self::OtherClientIds(key, _) | Self::Others(key) => *key,
            Self::Address(_) => QuotaKey::ConnectionCreationRate,
        }
    }
}

struct Bucket {
    tokens: TokenBucket,
    /// The quota by which the bucket was used last.
    rate: f64,
    /// The bucket of a client id counts for the user who has used it first.
    _slot: Option<Slot<ShareOwner>>,
}

impl QuotaMeter {
    /// Uses these quotas from now on. What clients have used so far still counts.
    pub fn apply(&self, quotas: &Arc<ClientQuotas>) {
        let mut state = self.state.lock();
        if Arc::ptr_eq(&state.applied, quotas) {
            return;
        }
        state.applied = Arc::clone(quotas);
        state.quotas = quotas.arrange();
        if quotas.is_empty() {
            state.buckets.clear();
        }
        self.has_quotas.store(!quotas.is_empty(), Ordering::Relaxed);
    }

    /// Returns whether the cluster has any quota.
    pub fn has_quotas(&self) -> bool {
        self.has_quotas.load(Ordering::Relaxed)
    }

    /// Returns the meter of a client. Returns `None` if nothing limits it. `client_id` is empty for gRPC clients.
    pub fn client<'a>(&'a self, caller: &Caller, client_id: &'a str) -> Option<MeteredClient<'a>> {
        if !self.has_quotas() || !caller.is_direct_client() {
            return None;
        }
        Some(MeteredClient { meter: self, user: caller.principal.clone(), address: caller.address, client_id })
    }

    /// Returns the clients that had to wait because of their quotas.
    pub(crate) fn client_errors(&self) -> &RecentClientErrors {
        &self.client_errors
    }

    /// Counts a new connection from `address`. Returns false if the address opens connections faster than its quota
    /// allows (KIP-612).
    pub fn admits_connection(&self, address: IpAddr, now: Duration) -> bool {
        if !self.has_quotas() {
            return true;
        }
        let mut state = self.state.lock();
        let Some(rate) = state.quotas.connection_rate(address) else { return true };
        let sharers = Sharers::Address(address.to_canonical());
        let is_admitted = state.bucket(sharers, None, rate, now).try_take(rate, 1.0, now).is_ok();
        drop(state);
        if !is_admitted {
            self.note_delay(QuotaKey::ConnectionCreationRate, &Principal::anonymous(), Some(address), "");
        }
        is_admitted
    }

    /// Remembers for reports that a client has used up its quota.
    fn note_delay(&self, key: QuotaKey, user: &Principal, address: Option<IpAddr>, client_id: &str) {
        self.client_errors.note(ClientErrorKind::Throttled, user, address, client_id, &used_up(key), "");
    }
}

/// Measures the clients of services in this process. They share their quotas with their other connections.
pub struct ServiceQuotas {
    pub meter: Arc<QuotaMeter>,
    pub clock: Clock,
}

impl UsageMeter for ServiceQuotas {
    fn charge(&self, client: &ClientIdentity, key: QuotaKey, amount: usize) -> Duration {
        if !self.meter.has_quotas() {
            return Duration::ZERO;
        }
        let user = client.principal.clone();
        let client = MeteredClient { meter: &self.meter, user, address: client.address, client_id: "" };
        client.charge(key, amount, self.clock.now())
    }

    fn has_quota(&self, client: &ClientIdentity, key: QuotaKey) -> bool {
        self.meter.has_quotas() && self.meter.state.lock().quotas.quota(key, client.principal.name(), "").is_some()
    }
}

/// A client whose use is measured.
pub struct MeteredClient<'a> {
    meter: &'a QuotaMeter,
    user: Principal,
    address: Option<IpAddr>,
    client_id: &'a str,
}

/// Says what has happened to a client that has to wait.
fn used_up(key: QuotaKey) -> String {
    format!("the quota {key} of this client is exceeded")
}

impl MeteredClient<'_> {
    /// Charges the client for what it has used, and returns how long it has to wait: at most
    /// [`THROTTLE_MAX`]. With an `amount` of 0, this only asks for the time.
    pub fn charge(&self, key: QuotaKey, amount: usize, now: Duration) -> Duration {
        self.charge_amount(key, amount as f64, now)
    }

    /// Charges the client for the time for which this broker has worked on a request (KIP-124), and returns how long it
    /// has to wait.
    pub fn charge_time(&self, spent: Duration, now: Duration) -> Duration {
        // A quota of 100 percent is all the time of one CPU.
        let percent_seconds = spent.as_secs_f64() * 100.0;
        self.charge_amount(QuotaKey::RequestPercentage, percent_seconds, now).min(TIME_THROTTLE_MAX)
    }

    fn charge_amount(&self, key: QuotaKey, amount: f64, now: Duration) -> Duration {
        let wait = self.with_bucket(key, now, |bucket, rate| bucket.take(rate, amount, now)).unwrap_or_default();
        if !wait.is_zero() {
            self.meter.note_delay(key, &self.user, self.address, self.client_id);
        }
        wait
    }

    /// Returns the most bytes that one response with records may have: the quota of one second. So the client never has
    /// to wait long for the next response.
    pub fn fetch_bytes_max(&self) -> usize {
        let state = self.meter.state.lock();
        let quota = state.quotas.quota(QuotaKey::ConsumerByteRate, self.user.name(), self.client_id);
        // The conversion saturates.
        quota.map_or(usize::MAX, |quota| (quota.rate as usize).max(1))
    }

    /// Charges the client for partitions that it is about to create or delete. Fails and charges nothing if it has to
    /// wait first (KIP-599). Both are one step, so that parallel requests see each other's charges.
    pub(crate) fn try_charge_mutations(&self, partitions: usize, now: Duration) -> Result<(), RequestError> {
        let key = QuotaKey::ControllerMutationRate;
        let taken = self.with_bucket(key, now, |bucket, rate| bucket.try_take(rate, partitions as f64, now));
        let Some(Err(wait)) = taken else { return Ok(()) };
        self.meter.note_delay(key, &self.user, self.address, self.client_id);
        let message = format!("{}; try again in {} ms", used_up(key), wait.as_millis());
        Err(RequestError::new(ErrorCode::Throttled, message))
    }

    /// Takes back a charge for what the client has not used.
    pub(crate) fn refund(&self, key: QuotaKey, amount: usize, now: Duration) {
        self.with_bucket(key, now, |bucket, _| bucket.refund(amount as f64));
    }

    /// Calls `work` with the client's bucket and its rate. Returns `None` if the client has no such quota.
    fn with_bucket<T>(&self, key: QuotaKey, now: Duration, work: impl FnOnce(&mut TokenBucket, f64) -> T) -> Option<T> {
        let mut state = self.meter.state.lock();
        let Quota { rate, scope } = state.quotas.quota(key, self.user.name(), self.client_id)?;
        let user = (scope != QuotaScope::User).then(|| ShareOwner::new(&self.user, self.address));
        Some(work(state.bucket(self.sharers(key, scope), user, rate, now), rate))
    }

    fn sharers(&self, key: QuotaKey, scope: QuotaScope) -> Sharers {
        let user = (scope != QuotaScope::ClientId).then(|| self.user.clone());
        let client_id = (scope != QuotaScope::User).then(|| {
            let end = self.client_id.floor_char_boundary(CLIENT_ID_BYTES_MAX);
            self.client_id[..end].to_owned()
        });
        Sharers::Clients { key, user, client_id }
    }
}

/// Delays the requests of one connection or stream for the debt that its client has on all of them.
///
/// The pause after a response holds up only the connection that got the response, and for at most [`THROTTLE_MAX`]. So:
/// - The first request waits once for the debt that it finds. Other connections can't starve it by adding to the debt.
/// - No request starts while the debt is [`THROTTLE_MAX`] or more, however many connections the client has.
///
/// Example: the quota is 50 kB/s, and the bucket is empty. A client sends 100 kB, is told to wait 2 s, and connects
/// again instead. The first request of the new connection waits for these 2 s.
#[derive(Debug, Default)]
pub struct QuotaGate {
    has_waited: bool,
}

impl QuotaGate {
    /// Returns the time after which to ask again. Zero: the request may start. `client` is `None` if nothing limits it.
    pub fn delay(&mut self, client: Option<&MeteredClient<'_>>, key: QuotaKey, now: Duration) -> Duration {
        let debt = client.map_or(Duration::ZERO, |client| client.charge(key, 0, now));
        if debt >= THROTTLE_MAX {
            return DEBT_CHECK_INTERVAL;
        }
        if std::mem::replace(&mut self.has_waited, true) { Duration::ZERO } else { debt }
    }
}

impl MeterState {
    /// Returns the bucket of `sharers`. If there are too many buckets, it is one that many clients share. `user` is
    /// given for the bucket of a client id.
    fn bucket(&mut self, mut sharers: Sharers, user: Option<ShareOwner>, rate: f64, now: Duration) -> &mut TokenBucket {
        let mut slot = None;
        if let Some(user) = user.filter(|_| !self.buckets.contains_key(&sharers)) {
            slot = self.client_id_slots.try_acquire(user.clone()).or_else(|| {
                self.remove_full_buckets(now);
                self.client_id_slots.try_acquire(user.clone())
            });
            if slot.is_none() {
                sharers = Sharers::OtherClientIds(sharers.key(), user);
            }
        }
        if !self.has_room_for(&sharers, now) {
            (sharers, slot) = (Sharers::Others(sharers.key()), None);
        }
        let new = || Bucket { tokens: TokenBucket::new(now), rate, _slot: slot };
        let bucket = self.buckets.entry(sharers).or_insert_with(new);
        bucket.rate = rate;
        &mut bucket.tokens
    }

    fn has_room_for(&mut self, sharers: &Sharers, now: Duration) -> bool {
        if self.buckets.len() < BUCKETS_MAX || self.buckets.contains_key(sharers) {
            return true;
        }
        self.remove_full_buckets(now);
        self.buckets.len() < BUCKETS_MAX
    }

    /// A full bucket says no more than a new one.
    fn remove_full_buckets(&mut self, now: Duration) {
        if now >= self.next_cleaning {
            self.next_cleaning = now + CLEANING_INTERVAL;
            self.buckets.retain(|_, bucket| !bucket.tokens.is_full(bucket.rate, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_metadata::{ClusterImage, QuotaChange, Record};
    use highwater_security::{QuotaEntity, QuotaValue};
    use highwater_types::TimestampMs;

    use super::*;

    const KEY: QuotaKey = QuotaKey::ProducerByteRate;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// An entity in the form of [`QuotaEntity::from_parts`].
    type Parts<'a> = &'a [(&'a str, Option<&'a str>)];

    /// Creates a meter with these quotas.
    fn meter(quotas: &[(Parts<'_>, QuotaKey, f64)]) -> QuotaMeter {
        let mut image = ClusterImage::default();
        for (parts, key, value) in quotas {
            let entity = QuotaEntity::from_parts(parts).unwrap();
            let value = Some(QuotaValue::new(*value).unwrap());
            image.replay(&Record::QuotaChanged(QuotaChange { entity, key: *key, value })).unwrap();
        }
        let meter = QuotaMeter::default();
        meter.apply(&image.quotas);
        meter
    }

    fn user(name: &str) -> Caller {
        Caller { principal: Principal::user(name), is_node: false, ..Caller::local() }
    }

    /// Charges a client for `amount` bytes that it produces.
    fn charge(meter: &QuotaMeter, name: &str, client_id: &str, amount: usize, now: Duration) -> Duration {
        meter.client(&user(name), client_id).map_or(Duration::ZERO, |client| client.charge(KEY, amount, now))
    }

    #[test]
    fn all_connections_of_a_user_share_its_quota_and_other_users_have_their_own() {
        let meter = meter(&[(&[("user", None)], KEY, 100.0)]);
        assert_eq!(charge(&meter, "alice", "a", 1_000, seconds(0)), Duration::ZERO);
        assert_eq!(charge(&meter, "alice", "b", 500, seconds(0)), seconds(5));
        assert_eq!(charge(&meter, "bob", "a", 500, seconds(0)), Duration::ZERO);
        assert_eq!(charge(&meter, "alice", "c", 0, seconds(5)), Duration::ZERO);
        let delayed = meter.client_errors().list(TimestampMs::new(0));
        let delayed: Vec<_> =
            delayed.iter().map(|client| (&*client.principal, &*client.client_id, &*client.reason)).collect();
        assert_eq!(delayed, [("User:alice", "b", "the quota producer_byte_rate of this client is exceeded")]);
    }

    #[test]
    fn a_new_connection_waits_once_for_the_debt_and_all_wait_while_it_exceeds_the_longest_pause() {
        let meter = meter(&[(&[("user", None)], KEY, 100.0)]);
        let alice = meter.client(&user("alice"), "").unwrap();
        let delay = |gate: &mut QuotaGate, now| gate.delay(Some(&alice), KEY, seconds(now));
        let mut old = QuotaGate::default();
        let mut new = QuotaGate::default();
        assert_eq!(delay(&mut old, 0), Duration::ZERO);
        alice.charge(KEY, 1_200, seconds(0));
        assert_eq!(delay(&mut new, 0), seconds(2));
        alice.charge(KEY, 500, seconds(2));
        assert_eq!(delay(&mut new, 2), Duration::ZERO, "later debts of other connections do not starve it");
        alice.charge(KEY, 5_000, seconds(7));
        assert_eq!([delay(&mut old, 7), delay(&mut new, 27)], [DEBT_CHECK_INTERVAL; 2]);
        assert_eq!(delay(&mut old, 28), Duration::ZERO);
    }

    #[test]
    fn a_client_id_of_one_user_has_a_quota_of_its_own() {
        let meter = meter(&[(&[("user", None), ("client-id", None)], KEY, 100.0)]);
        assert_eq!(charge(&meter, "alice", "a", 2_000, seconds(0)), seconds(10));
        assert_eq!(charge(&meter, "alice", "b", 0, seconds(0)), Duration::ZERO);
        assert_eq!(charge(&meter, "bob", "a", 0, seconds(0)), Duration::ZERO);
    }

    #[test]
    fn nodes_and_clusters_without_quotas_are_not_measured() {
        let with_quota = meter(&[(&[("user", None)], KEY, 1.0)]);
        assert!(with_quota.client(&Caller::local(), "").is_none());
        assert!(with_quota.client(&user("alice"), "").is_some());
        with_quota.apply(&Arc::default());
        assert!(with_quota.client(&user("alice"), "").is_none());
    }

    #[test]
    fn a_new_quota_applies_to_what_was_used_before() {
        let meter = meter(&[(&[("user", None)], KEY, 100.0)]);
        assert_eq!(charge(&meter, "alice", "", 2_000, seconds(0)), seconds(10));
        let mut image = ClusterImage::default();
        let entity = QuotaEntity::User(Some("alice".to_owned()));
        let value = Some(QuotaValue::new(200.0).unwrap());
        image.replay(&Record::QuotaChanged(QuotaChange { entity, key: KEY, value })).unwrap();
        meter.apply(&image.quotas);
        assert_eq!(charge(&meter, "alice", "", 200, seconds(0)), seconds(1));
    }

    #[test]
    fn a_user_with_many_client_ids_does_not_throttle_the_new_clients_of_others() {
        let meter = meter(&[(&[("user", None), ("client-id", None)], KEY, 1.0)]);
        for id in 0..=BUCKETS_MAX {
            charge(&meter, "alice", &id.to_string(), 5, seconds(0));
        }
        assert_eq!(charge(&meter, "alice", "x", 1_000, seconds(0)), THROTTLE_MAX);
        assert_eq!(charge(&meter, "bob", "y", 5, seconds(0)), Duration::ZERO);
        assert_eq!(meter.state.lock().buckets.len(), CLIENT_ID_BUCKETS_MAX / 4 * 3 + 2);
        // The first client ids have been idle for so long that their buckets are full again.
        assert_eq!(charge(&meter, "alice", "x", 0, seconds(5)), Duration::ZERO);
    }

    #[test]
    fn clients_beyond_the_largest_number_of_buckets_share_one() {
        let meter = meter(&[(&[("user", None)], KEY, 1.0)]);
        for name in 0..BUCKETS_MAX {
            charge(&meter, &name.to_string(), "", 5, seconds(0));
        }
        assert_eq!(charge(&meter, "alice", "x", 11, seconds(0)), seconds(1));
        assert_eq!(charge(&meter, "bob", "y", 0, seconds(0)), seconds(1));
        assert_eq!(meter.state.lock().buckets.len(), BUCKETS_MAX + 1);
        // The other clients have been idle for so long that their buckets are full again.
        assert_eq!(charge(&meter, "bob", "y", 0, seconds(5)), Duration::ZERO);
        assert_eq!(meter.state.lock().buckets.len(), 2);
    }

    #[test]
    fn an_address_can_open_only_so_many_connections_in_a_second() {
        let key = QuotaKey::ConnectionCreationRate;
        let meter = meter(&[(&[("ip", Some("10.0.0.1"))], key, 1.0)]);
        let [limited, other] = [1_u8, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let admitted = |address, now| (0..100).filter(|_| meter.admits_connection(address, now)).count();
        assert_eq!(admitted(limited, seconds(0)), 11);
        assert_eq!(admitted(limited, seconds(3)), 3);
        assert_eq!(admitted(other, seconds(0)), 100);
    }

    #[test]
    fn the_time_of_requests_counts_in_percent_of_one_cpu_and_the_wait_is_short() {
        let meter = meter(&[(&[("user", None)], QuotaKey::RequestPercentage, 50.0)]);
        let alice = meter.client(&user("alice"), "").unwrap();
        // The client was idle, and may use half of a CPU for 10 s in one burst.
        assert_eq!(alice.charge_time(seconds(5), seconds(0)), Duration::ZERO);
        assert_eq!(alice.charge_time(Duration::from_millis(100), seconds(0)), Duration::from_millis(200));
        assert_eq!(alice.charge_time(seconds(5), seconds(0)), TIME_THROTTLE_MAX);
        assert_eq!(alice.charge(KEY, 1_000_000, seconds(0)), Duration::ZERO, "its bytes are not limited");
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_for_which_a_request_waits_does_not_count() {
        let (result, spent) = measure_time(async {
            tokio::time::sleep(seconds(60)).await;
            7
        })
        .await;
        assert_eq!((result, spent), (7, Duration::ZERO));
    }

    #[test]
    fn a_client_that_has_made_too_many_partitions_is_told_when_to_try_again() {
        let key = QuotaKey::ControllerMutationRate;
        let meter = meter(&[(&[("user", Some("alice"))], key, 0.5)]);
        let alice = meter.client(&user("alice"), "").unwrap();
        assert_eq!(alice.try_charge_mutations(100, seconds(0)), Ok(()));
        alice.refund(key, 100, seconds(0));
        assert_eq!(alice.try_charge_mutations(6, seconds(0)), Ok(()));
        let rejected = alice.try_charge_mutations(1, seconds(0)).unwrap_err();
        assert_eq!(rejected.code, ErrorCode::Throttled);
        assert!(rejected.message.contains("2000 ms"), "{}", rejected.message);
        assert_eq!(alice.try_charge_mutations(1, seconds(2)), Ok(()));
    }
}
