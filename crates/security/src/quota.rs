//! Quotas: how much a client may use of each broker, and how long it has to wait once it has used more.

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;

use core::net::IpAddr;
use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};

/// The clients that a quota is for. `None` stands for all users, client ids or addresses without a quota of their own.
///
/// For example, `User(None)` with 1 MB/s gives each user 1 MB/s, and not 1 MB/s to all of them together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaEntity {
    /// The name of a user, without `User:`.
    User(Option<String>),
    ClientId(Option<String>),
    /// A client id of a user. Two users can use the same client id, and have a quota each.
    UserAndClientId {
        user: Option<String>,
        client_id: Option<String>,
    },
    Ip(Option<IpAddr>),
}

/// The resource that a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaKey {
    /// Bytes per second that a client may produce.
    ProducerByteRate,
    /// Bytes per second that a client may fetch.
    ConsumerByteRate,
    /// The share of time that a broker spends on a client's requests. 100 is all the time of one thread.
    RequestPercentage,
    /// Partitions per second that a client may create or delete (KIP-599).
    ControllerMutationRate,
    /// Connections per second that an address may open (KIP-612).
    ConnectionCreationRate,
}

/// The value of a quota: a finite number that is not negative.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct QuotaValue(f64);

/// The reason why a quota was rejected.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum QuotaError {
    #[error("a quota must be a number that is not negative, not {0}")]
    Value(f64),
    #[error("the quota {key} must be a whole number, not {value}")]
    Fraction { key: QuotaKey, value: f64 },
    #[error("{0:?} is not a quota; use one of {known}", known = QuotaKey::VALUES.map(QuotaKey::as_str).join(", "))]
    UnknownKey(String),
    #[error(
        "the quota {0} does not exist for this entity: addresses have connection_creation_rate, all others the rest"
    )]
    KeyOfOtherEntity(QuotaKey),
    #[error("a quota is for a user, a client-id, both of them, or an ip, not for {0:?}")]
    Entity(Vec<String>),
    #[error("the {0} of a quota can't be empty; leave the name out for the default")]
    EmptyName(&'static str),
    #[error("the ip of a quota must be an address, not {0:?}")]
    Address(String),
}

impl QuotaEntity {
    /// Creates an entity from the pairs of Kafka's protocol, such as `("user", Some("alice"))`. A pair without a name
    /// stands for the default.
    pub fn from_parts(parts: &[(&str, Option<&str>)]) -> Result<Self, QuotaError> {
        let named = |kind, name: Option<&str>| match name {
            Some("") => Err(QuotaError::EmptyName(kind)),
            name => Ok(name.map(str::to_owned)),
        };
        match *parts {
            [("user", user)] => Ok(Self::User(named("user", user)?)),
            [("client-id", client_id)] => Ok(Self::ClientId(named("client-id", client_id)?)),
            [("user", user), ("client-id", client_id)] | [("client-id", client_id), ("user", user)] => {
                Ok(Self::UserAndClientId { user: named("user", user)?, client_id: named("client-id", client_id)? })
            }
            [("ip", ip)] => {
                let parse = |ip: &str| ip.parse::<IpAddr>().map_err(|_| QuotaError::Address(ip.to_owned()));
                Ok(Self::Ip(ip.map(parse).transpose()?.map(|ip| ip.to_canonical())))
            }
            _ => Err(QuotaError::Entity(parts.iter().map(|(kind, _)| (*kind).to_owned()).collect())),
        }
    }

    /// Returns the pairs of Kafka's protocol for this entity.
    pub fn parts(&self) -> Vec<(&'static str, Option<String>)> {
        match self {
            Self::User(user) => vec![("user", user.clone())],
            Self::ClientId(client_id) => vec![("client-id", client_id.clone())],
            Self::UserAndClientId { user, client_id } => {
                vec![("user", user.clone()), ("client-id", client_id.clone())]
            }
            Self::Ip(ip) => vec![("ip", ip.map(|ip| ip.to_string()))],
        }
    }

    /// Checks that this entity can have a quota.
    pub fn check(&self, key: QuotaKey, value: QuotaValue) -> Result<(), QuotaError> {
        if matches!(self, Self::Ip(_)) != (key == QuotaKey::ConnectionCreationRate) {
            return Err(QuotaError::KeyOfOtherEntity(key));
        }
        let may_be_fraction = matches!(key, QuotaKey::RequestPercentage | QuotaKey::ControllerMutationRate);
        if !may_be_fraction && value.0.fract() != 0.0 {
            return Err(QuotaError::Fraction { key, value: value.0 });
        }
        Ok(())
    }
}

impl QuotaKey {
    pub const VALUES: [Self; 5] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
    ];

    /// Returns the name of the quota in Kafka's protocol.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::ConnectionCreationRate => "connection_creation_rate",
        }
    }
}

impl FromStr for QuotaKey {
    type Err = QuotaError;
    fn from_str(name: &str) -> Result<Self, QuotaError> {
        let found = Self::VALUES.into_iter().find(|key| key.as_str() == name);
        found.ok_or_else(|| QuotaError::UnknownKey(name.to_owned()))
    }
}
impl fmt::Display for QuotaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl QuotaValue {
    pub fn new(value: f64) -> Result<Self, QuotaError> {
        if value.is_finite() && value >= 0.0 { Ok(Self(value)) } else { Err(QuotaError::Value(value)) }
    }

    pub fn get(self) -> f64 {
        self.0
    }
}

/// Every value equals itself, because it is never `NaN`.
impl Eq for QuotaValue {}

impl TryFrom<f64> for QuotaValue {
    type Error = QuotaError;
    fn try_from(value: f64) -> Result<Self, QuotaError> {
        Self::new(value)
    }
}
impl From<QuotaValue> for f64 {
    fn from(value: QuotaValue) -> Self {
        value.0
    }
}

/// All quotas of a cluster, arranged for look-ups. It is built again when one of them changes.
#[derive(Debug, Default)]
pub struct Quotas {
    users: ByName<OfUser>,
    client_ids: ByName<Values>,
    ips: HashMap<IpAddr, Values, FixedState>,
    default_ip: Values,
}

/// The quotas of each name, and those of all other names.
#[derive(Debug, Default)]
struct ByName<T> {
    named: HashMap<String, T, FixedState>,
    default: T,
}

#[derive(Debug, Default)]
struct OfUser {
    values: Values,
    client_ids: ByName<Values>,
}

/// The quotas of one entity, in the order of [`QuotaKey::VALUES`].
type Values = [Option<f64>; QuotaKey::VALUES.len()];

/// The quota that applies to a client.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Quota {
    /// The amount that all clients in `scope` together may use per second.
    pub rate: f64,
    pub scope: QuotaScope,
}

/// Which clients share a quota, and so a [`TokenBucket`](crate::TokenBucket).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum QuotaScope {
    /// All clients of the user.
    User,
    /// All clients with the client id, of all users.
    ClientId,
    /// All clients of the user that have the client id.
    UserAndClientId,
}

impl Quotas {
    pub fn new<'a>(quotas: impl IntoIterator<Item = (&'a QuotaEntity, QuotaKey, QuotaValue)>) -> Self {
        let mut all = Self::default();
        for (entity, key, value) in quotas {
            let values = match entity {
                QuotaEntity::User(user) => &mut all.users.entry(user.as_ref()).values,
                QuotaEntity::ClientId(client_id) => all.client_ids.entry(client_id.as_ref()),
                QuotaEntity::UserAndClientId { user, client_id } => {
                    all.users.entry(user.as_ref()).client_ids.entry(client_id.as_ref())
                }
                QuotaEntity::Ip(None) => &mut all.default_ip,
                QuotaEntity::Ip(Some(ip)) => all.ips.entry(*ip).or_default(),
            };
            values[key as usize] = Some(value.0);
        }
        all
    }

    /// Returns the quota of a client, or `None` if it has no limit. `user` is the name of its principal.
    ///
    /// As in Kafka, the first of these entities that has a quota for `key` counts:
    ///
    /// | | user | client id |
    /// |-|-|-|
    /// | 1 | the client's | the client's |
    /// | 2 | the client's | default |
    /// | 3 | the client's | |
    /// | 4 | default | the client's |
    /// | 5 | default | default |
    /// | 6 | default | |
    /// | 7 | | the client's |
    /// | 8 | | default |
    pub fn quota(&self, key: QuotaKey, user: &str, client_id: &str) -> Option<Quota> {
        let of_client_id = |by_name: &ByName<Values>| by_name.most_specific(client_id).find_map(|v| v[key as usize]);
        let of_user = self.users.most_specific(user).find_map(|of_user| {
            let both = of_client_id(&of_user.client_ids).map(|rate| Quota { rate, scope: QuotaScope::UserAndClientId });
            both.or_else(|| of_user.values[key as usize].map(|rate| Quota { rate, scope: QuotaScope::User }))
        });
        of_user.or_else(|| of_client_id(&self.client_ids).map(|rate| Quota { rate, scope: QuotaScope::ClientId }))
    }

    /// Returns how many connections per second an address may open, or `None` if there is no limit.
    pub fn connection_rate(&self, ip: IpAddr) -> Option<f64> {
        let key = QuotaKey::ConnectionCreationRate as usize;
        self.ips.get(&ip.to_canonical()).and_then(|values| values[key]).or(self.default_ip[key])
    }
}

impl<T: Default> ByName<T> {
    fn entry(&mut self, name: Option<&String>) -> &mut T {
        match name {
            Some(name) => self.named.entry(name.clone()).or_default(),
            None => &mut self.default,
        }
    }

    /// Returns what is known of a name, and then the default.
    fn most_specific(&self, name: &str) -> impl Iterator<Item = &T> {
        self.named.get(name).into_iter().chain([&self.default])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entity(user: Option<&str>, client_id: Option<&str>) -> QuotaEntity {
        // An asterisk stands for the default here.
        let name = |name: &str| (name != "*").then(|| name.to_owned());
        match (user, client_id) {
            (Some(user), Some(client_id)) => {
                QuotaEntity::UserAndClientId { user: name(user), client_id: name(client_id) }
            }
            (Some(user), None) => QuotaEntity::User(name(user)),
            (None, Some(client_id)) => QuotaEntity::ClientId(name(client_id)),
            (None, None) => QuotaEntity::Ip(None),
        }
    }

    #[test]
    fn the_most_specific_quota_counts_in_the_order_of_kafka() {
        use QuotaScope::{ClientId, User, UserAndClientId};
        let order = [
            (Some("alice"), Some("app"), UserAndClientId),
            (Some("alice"), Some("*"), UserAndClientId),
            (Some("alice"), None, User),
            (Some("*"), Some("app"), UserAndClientId),
            (Some("*"), Some("*"), UserAndClientId),
            (Some("*"), None, User),
            (None, Some("app"), ClientId),
            (None, Some("*"), ClientId),
        ];
        let entities = order.map(|(user, client_id, _)| entity(user, client_id));
        let key = QuotaKey::ProducerByteRate;
        let rates = [1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0];
        for first in 0..order.len() {
            let given = entities.iter().zip(rates).skip(first);
            let quotas = Quotas::new(given.map(|(entity, rate)| (entity, key, QuotaValue(rate))));
            let found = quotas.quota(key, "alice", "app");
            assert_eq!(found, Some(Quota { rate: rates[first], scope: order[first].2 }));
            assert_eq!(quotas.quota(QuotaKey::ConsumerByteRate, "alice", "app"), None);
        }
    }

    #[test]
    fn a_quota_for_another_name_or_key_does_not_hide_a_default() {
        let alice = entity(Some("alice"), None);
        let default = entity(Some("*"), None);
        let quotas = Quotas::new([
            (&alice, QuotaKey::ConsumerByteRate, QuotaValue(1.0)),
            (&default, QuotaKey::ProducerByteRate, QuotaValue(2.0)),
        ]);
        let rate = |key, user| quotas.quota(key, user, "app").map(|quota| quota.rate);
        assert_eq!(rate(QuotaKey::ProducerByteRate, "alice"), Some(2.0));
        assert_eq!(rate(QuotaKey::ConsumerByteRate, "alice"), Some(1.0));
        assert_eq!(rate(QuotaKey::ConsumerByteRate, "bob"), None);
    }

    #[test]
    fn addresses_have_a_quota_of_their_own_or_the_default() {
        let one = QuotaEntity::from_parts(&[("ip", Some("::ffff:10.0.0.1"))]).unwrap();
        let key = QuotaKey::ConnectionCreationRate;
        let quotas = Quotas::new([(&one, key, QuotaValue(5.0)), (&QuotaEntity::Ip(None), key, QuotaValue(9.0))]);
        assert_eq!(quotas.connection_rate("10.0.0.1".parse().unwrap()), Some(5.0));
        assert_eq!(quotas.connection_rate("::ffff:10.0.0.1".parse().unwrap()), Some(5.0));
        assert_eq!(quotas.connection_rate("10.0.0.2".parse().unwrap()), Some(9.0));
        assert_eq!(Quotas::default().connection_rate("10.0.0.2".parse().unwrap()), None);
    }

    #[test]
    fn entities_are_the_pairs_of_kafkas_protocol() {
        for parts in [
            vec![("user", Some("alice"))],
            vec![("user", None)],
            vec![("client-id", Some("app"))],
            vec![("user", None), ("client-id", Some("app"))],
            vec![("ip", Some("10.0.0.1"))],
        ] {
            let entity = QuotaEntity::from_parts(&parts).unwrap();
            let owned: Vec<_> = parts.iter().map(|(kind, name)| (*kind, name.map(str::to_owned))).collect();
            assert_eq!(entity.parts(), owned);
        }
        let error = |parts: &[(&str, Option<&str>)]| QuotaEntity::from_parts(parts).unwrap_err();
        assert_eq!(error(&[]), QuotaError::Entity(vec![]));
        assert_eq!(error(&[("user", None), ("ip", None)]), QuotaError::Entity(vec!["user".into(), "ip".into()]));
        assert_eq!(error(&[("user", None), ("user", None)]), QuotaError::Entity(vec!["user".into(), "user".into()]));
        assert_eq!(error(&[("user", Some(""))]), QuotaError::EmptyName("user"));
        assert_eq!(error(&[("ip", Some("db1"))]), QuotaError::Address("db1".into()));
    }

    #[test]
    fn values_that_make_no_sense_are_rejected() {
        for value in [-1.0, f64::NAN, f64::INFINITY] {
            assert!(QuotaValue::new(value).is_err());
        }
        let check = |entity: QuotaEntity, key, value| entity.check(key, QuotaValue::new(value).unwrap());
        let user = || QuotaEntity::User(None);
        assert_eq!(check(user(), QuotaKey::RequestPercentage, 0.5), Ok(()));
        assert_eq!(
            check(user(), QuotaKey::ProducerByteRate, 0.5),
            Err(QuotaError::Fraction { key: QuotaKey::ProducerByteRate, value: 0.5 })
        );
        let connections = QuotaKey::ConnectionCreationRate;
        assert_eq!(check(user(), connections, 1.0), Err(QuotaError::KeyOfOtherEntity(connections)));
        assert_eq!(check(QuotaEntity::Ip(None), connections, 1.0), Ok(()));
    }

    #[test]
    fn keys_have_the_names_of_kafka_also_as_json() {
        for key in QuotaKey::VALUES {
            assert_eq!(key.as_str().parse(), Ok(key));
            assert_eq!(serde_json::to_value(key).unwrap(), key.as_str());
        }
        assert!(
            "bytes".parse::<QuotaKey>().unwrap_err().to_string().contains("producer_byte_rate, consumer_byte_rate")
        );
    }
}
