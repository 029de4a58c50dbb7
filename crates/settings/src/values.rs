//! The types of the values that settings have. Each can be read from a file, an environment variable or a flag, and
//! written into a configuration file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use highwater_security::Principal;
use highwater_types::{BrokerId, ControllerId, HostPort};

use crate::addresses::ConsoleAddress;

/// A value as it was written, before it is converted to the type of its setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RawValue {
    Text(String),
    Number(i64),
    Flag(bool),
    List(Vec<String>),
}

impl RawValue {
    /// Names the kind of the value, for messages.
    fn kind(&self) -> &'static str {
        match self {
            Self::Text(_) => "text",
            Self::Number(_) => "a number",
            Self::Flag(_) => "true or false",
            Self::List(_) => "a list",
        }
    }
}

/// Formats the value as a flag gives it: the items of a list are separated by commas.
impl fmt::Display for RawValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Number(number) => write!(f, "{number}"),
            Self::Flag(flag) => write!(f, "{flag}"),
            Self::List(items) => f.write_str(&items.join(",")),
        }
    }
}

/// A type that a setting can have. An error text begins with "must be", as in `must be a path, not true or false`. The
/// caller puts the name of the setting before it.
pub trait SettingValue: Sized {
    /// Returns the word that stands for a value in help texts, such as `HOST:PORT`.
    fn placeholder() -> String;
    fn from_raw(raw: &RawValue) -> Result<Self, String>;
    fn to_raw(&self) -> RawValue;
    /// Reads a value as a flag or an environment variable gives it: everything is text, and the items of a list are
    /// separated by commas.
    fn from_text(text: &str) -> Result<Self, String> {
        Self::from_raw(&RawValue::Text(text.to_owned()))
    }
    /// Returns the items of a list of such values. Types whose values can contain commas split a text differently.
    fn split_list(raw: &RawValue) -> Result<Vec<String>, String> {
        list_items(raw, "a list")
    }
}

pub(crate) fn expected<T>(what: &str, raw: &RawValue) -> Result<T, String> {
    match raw {
        RawValue::Text(text) => Err(format!("must be {what}, not {text:?}")),
        RawValue::Number(number) => Err(format!("must be {what}, not {number}")),
        other => Err(format!("must be {what}, not {}", other.kind())),
    }
}

macro_rules! whole_number {
    ($($int:ty),*) => {$(
        impl SettingValue for $int {
            fn placeholder() -> String {
                "COUNT".to_owned()
            }
            fn from_raw(raw: &RawValue) -> Result<Self, String> {
                let number = match raw {
                    RawValue::Number(number) => Self::try_from(*number).ok(),
                    RawValue::Text(text) => text.parse().ok(),
                    _ => None,
                };
                number.map_or_else(|| expected(&format!("a whole number up to {}", Self::MAX), raw), Ok)
            }
            fn to_raw(&self) -> RawValue {
                RawValue::Number(i64::try_from(*self).unwrap_or(i64::MAX))
            }
        }
    )*};
}
whole_number!(u32, u64, usize);

macro_rules! id {
    ($($id:ty),*) => {$(
        impl SettingValue for $id {
            fn placeholder() -> String {
                "ID".to_owned()
            }
            fn from_raw(raw: &RawValue) -> Result<Self, String> {
                SettingValue::from_raw(raw).map(Self::new)
            }
            fn to_raw(&self) -> RawValue {
                self.get().to_raw()
            }
        }
    )*};
}
id!(BrokerId, ControllerId);

impl SettingValue for bool {
    fn placeholder() -> String {
        "BOOL".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        match raw {
            RawValue::Flag(flag) => Ok(*flag),
            RawValue::Text(text) if text == "true" => Ok(true),
            RawValue::Text(text) if text == "false" => Ok(false),
            _ => expected("true or false", raw),
        }
    }
    fn to_raw(&self) -> RawValue {
        RawValue::Flag(*self)
    }
}

impl SettingValue for String {
    fn placeholder() -> String {
        "TEXT".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        match raw {
            RawValue::Text(text) => Ok(text.clone()),
            _ => expected("text", raw),
        }
    }
    fn to_raw(&self) -> RawValue {
        RawValue::Text(self.clone())
    }
}

impl SettingValue for PathBuf {
    fn placeholder() -> String {
        "PATH".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        match raw {
            RawValue::Text(text) if !text.is_empty() => Ok(Self::from(text)),
            _ => expected("a path", raw),
        }
    }
    fn to_raw(&self) -> RawValue {
        RawValue::Text(self.display().to_string())
    }
}

/// A setting that may be absent. Empty text stands for `None`.
impl<T: SettingValue> SettingValue for Option<T> {
    fn placeholder() -> String {
        T::placeholder()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        if *raw == RawValue::Text(String::new()) { Ok(None) } else { T::from_raw(raw).map(Some) }
    }
    fn to_raw(&self) -> RawValue {
        self.as_ref().map_or_else(|| RawValue::Text(String::new()), T::to_raw)
    }
}

/// Describes the values of a list of principals, in error messages.
const USERS: &str = "users, as in User:alice";

/// A single user, as in `User:alice`. A list of users is split by [`Principal::split_list`].
impl SettingValue for Principal {
    fn placeholder() -> String {
        "User:NAME".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        let RawValue::Text(text) = raw else { return expected(USERS, raw) };
        match text.parse::<Self>() {
            Ok(user) if user != Self::everybody() => match user.check() {
                Ok(()) => Ok(user),
                Err(why) => Err(format!("must be {USERS}: {why}")),
            },
            _ => expected(USERS, raw),
        }
    }
    fn split_list(raw: &RawValue) -> Result<Vec<String>, String> {
        let RawValue::Text(text) = raw else { return list_items(raw, "a list") };
        let items = Self::split_list(text);
        // `User:admin,ops` lacks a prefix. A comma is part of a name only in a distinguished name, or in a list that
        // has semicolons.
        match items.iter().find(|item| item.contains(',') && !item.contains('=') && !text.contains(';')) {
            Some(item) => Err(format!(
                "must be {USERS}, not {item:?}; write User: before each name, or a semicolon after a name with a comma"
            )),
            None => Ok(items.into_iter().map(str::to_owned).collect()),
        }
    }
    fn to_raw(&self) -> RawValue {
        RawValue::Text(self.to_string())
    }
}

/// A share, such as the share of requests that are traced: a number from 0 to 1 with up to six decimals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ratio {
    millionths: u32,
}

impl Ratio {
    /// Creates a ratio from a number of millionths. More than a million count as a million.
    pub const fn from_millionths(millionths: u32) -> Self {
        Self { millionths }
    }

    /// Returns whether a random number is within this share of all numbers.
    pub const fn includes(self, random: u64) -> bool {
        random % 1_000_000 < self.millionths as u64
    }
}

impl SettingValue for Ratio {
    fn placeholder() -> String {
        "RATIO".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        let ratio = match raw {
            RawValue::Text(text) => text.parse().ok(),
            RawValue::Number(number) => Some(*number as f64),
            _ => None,
        };
        match ratio.filter(|ratio| (0.0..=1.0).contains(ratio)) {
            Some(ratio) => Ok(Self::from_millionths((ratio * 1e6).round() as u32)),
            None => expected("a number from 0 to 1, as in 0.01", raw),
        }
    }
    fn to_raw(&self) -> RawValue {
        RawValue::Text((f64::from(self.millionths) / 1e6).to_string())
    }
}

/// Returns the items of a list. `what` is the list in an error text, as in `a list of roles`.
pub(crate) fn list_items(raw: &RawValue, what: &str) -> Result<Vec<String>, String> {
    match raw {
        RawValue::List(items) => Ok(items.clone()),
        RawValue::Text(text) => {
            Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect())
        }
        _ => expected(what, raw),
    }
}

/// Reads a list. In a file it is a TOML array of strings. In a flag or an environment variable, its items are separated
/// by commas.
impl<T: SettingValue> SettingValue for Vec<T> {
    fn placeholder() -> String {
        format!("{},...", T::placeholder())
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        T::split_list(raw)?.into_iter().map(|item| T::from_raw(&RawValue::Text(item))).collect()
    }
    fn to_raw(&self) -> RawValue {
        RawValue::List(self.iter().map(|item| item.to_raw().to_string()).collect())
    }
}

macro_rules! keyword_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name { $($(#[$variant_doc])* $variant,)* }

        impl FromStr for $name {
            type Err = String;
            fn from_str(text: &str) -> Result<Self, String> {
                match text {
                    $($word => Ok(Self::$variant),)*
                    _ => Err(format!("must be one of {}, not {text:?}", [$($word),*].join(", "))),
                }
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $(Self::$variant => $word,)* })
            }
        }
    };
}

keyword_enum! {
    /// The role of a process in the cluster.
    Role { Controller = "controller", Broker = "broker" }
}
keyword_enum! {
    LogFormat { Text = "text", Json = "json" }
}

keyword_enum! {
    /// The way in which nodes connect to each other.
    ClusterTls {
        /// Nodes do not use TLS.
        Off = "off",
        /// Nodes accept connections with and without TLS, and connect without.
        Accept = "accept",
        /// Nodes accept connections with and without TLS, and connect by TLS where the other node speaks it.
        Prefer = "prefer",
        /// Nodes use only TLS.
        Require = "require",
    }
}

keyword_enum! {
    /// The rule of a listener for certificates of clients. The names are those of Kafka's `ssl.client.auth`.
    ClientAuthMode {
        /// Clients are not asked for a certificate.
        None = "none",
        /// Clients may connect without a certificate. One that they present must be valid.
        Requested = "requested",
        /// Clients need a valid certificate.
        Required = "required",
    }
}

keyword_enum! {
    /// The way in which clients connect to a listener. The names are Kafka's.
    SecurityProtocol {
        /// There is neither encryption nor authentication.
        Plaintext = "PLAINTEXT",
        /// TLS. A client can show a certificate.
        Ssl = "SSL",
        /// Authentication without encryption.
        SaslPlaintext = "SASL_PLAINTEXT",
        /// TLS and authentication.
        SaslSsl = "SASL_SSL",
    }
}

impl SecurityProtocol {
    pub fn is_encrypted(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    pub fn needs_login(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

/// The way in which clients connect to each listener, by the listener's name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListenerProtocols(pub BTreeMap<String, SecurityProtocol>);

impl ListenerProtocols {
    /// Returns how clients connect to the listener `name`.
    pub fn get(&self, name: &str) -> SecurityProtocol {
        self.0.get(name).copied().unwrap_or(SecurityProtocol::Plaintext)
    }
}

impl SettingValue for ListenerProtocols {
    fn placeholder() -> String {
        "NAME:PROTOCOL,...".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        let mut protocols = BTreeMap::new();
        for item in list_items(raw, "a list of NAME:PROTOCOL")? {
            let wrong = || format!("must be a list of NAME:PROTOCOL, as in \"DEFAULT:SASL_SSL\", not {item:?}");
            let (name, protocol) = item.split_once(':').ok_or_else(wrong)?;
            protocols.insert(name.to_ascii_uppercase(), protocol.to_ascii_uppercase().parse()?);
        }
        Ok(Self(protocols))
    }
    fn to_raw(&self) -> RawValue {
        RawValue::List(self.0.iter().map(|(name, protocol)| format!("{name}:{protocol}")).collect())
    }
}

macro_rules! as_text {
    ($($type:ty: $placeholder:literal),*) => {$(
        impl SettingValue for $type {
            fn placeholder() -> String {
                $placeholder.to_owned()
            }
            fn from_raw(raw: &RawValue) -> Result<Self, String> {
                match raw {
                    RawValue::Text(text) => text.parse(),
                    _ => expected("text", raw),
                }
            }
            fn to_raw(&self) -> RawValue {
                RawValue::Text(self.to_string())
            }
        }
    )*};
}
as_text!(HostPort: "HOST:PORT", ConsoleAddress: "HOST:PORT", LogFormat: "FORMAT", ClusterTls: "MODE");
as_text!(ClientAuthMode: "MODE");

/// The roles of a process: controller, broker, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roles(pub BTreeSet<Role>);

impl Roles {
    pub fn controller(&self) -> bool {
        self.0.contains(&Role::Controller)
    }
    pub fn broker(&self) -> bool {
        self.0.contains(&Role::Broker)
    }
}

impl SettingValue for Roles {
    fn placeholder() -> String {
        "ROLES".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        let items = list_items(raw, "a list of roles")?;
        let roles = items.iter().map(|item| item.parse()).collect::<Result<BTreeSet<_>, _>>()?;
        if roles.is_empty() { Err("must hold controller, broker or both".to_owned()) } else { Ok(Self(roles)) }
    }
    fn to_raw(&self) -> RawValue {
        RawValue::List(self.0.iter().map(Role::to_string).collect())
    }
}

/// The filter of the log: a level, or directives `target=level` separated by commas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFilter(pub String);

impl SettingValue for LogFilter {
    fn placeholder() -> String {
        "LEVEL".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        let text = String::from_raw(raw)?;
        // A word that is not a level would be taken for a target, and nothing else would be logged.
        let words_are_levels = text.split(',').all(|part| part.contains('=') || part.parse::<tracing::Level>().is_ok());
        match text.parse::<tracing_subscriber::filter::Targets>() {
            Ok(_) if words_are_levels => Ok(Self(text)),
            _ => {
                expected("error, warn, info, debug or trace, or directives as in \"info,highwater_broker=debug\"", raw)
            }
        }
    }
    fn to_raw(&self) -> RawValue {
        RawValue::Text(self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_filter_is_a_level_or_directives() {
        for good in ["info", "warn,highwater_broker=debug", "h2=off"] {
            assert!(LogFilter::from_text(good).is_ok(), "{good:?}");
        }
        for bad in ["", "loud", "info,loud", "h2=loud"] {
            assert!(LogFilter::from_text(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_ratio_is_a_number_from_0_to_1() {
        for (raw, millionths) in [("0", 0), ("1", 1_000_000), ("0.001", 1_000), ("5e-6", 5)] {
            assert_eq!(Ratio::from_text(raw), Ok(Ratio::from_millionths(millionths)), "{raw}");
        }
        assert_eq!(Ratio::from_raw(&RawValue::Number(1)), Ok(Ratio::from_millionths(1_000_000)));
        assert_eq!(Ratio::from_millionths(1_000).to_raw(), RawValue::Text("0.001".to_owned()));
        for bad in ["", "2", "-0.1", "NaN", "1%"] {
            assert!(Ratio::from_text(bad).is_err(), "{bad}");
        }
        let share = Ratio::from_millionths(250_000);
        assert_eq!((0..4_000_000).step_by(1_000).filter(|random| share.includes(*random)).count(), 1_000);
    }

    #[test]
    fn numbers_out_of_range_are_rejected() {
        assert!(u32::from_raw(&RawValue::Number(-1)).is_err());
        assert!(u32::from_text("4294967296").is_err());
        assert!(u32::from_raw(&RawValue::Flag(true)).is_err());
    }

    #[test]
    fn super_users_are_read_in_kafkas_spelling_and_names_that_never_match_are_rejected() {
        let read = |text| Vec::<Principal>::from_text(text);
        let users = |names: [&str; 2]| Ok(names.map(Principal::user).to_vec());
        assert_eq!(read("User:admin;User:other"), users(["admin", "other"]));
        assert_eq!(read("User:admin, User:other"), users(["admin", "other"]));
        assert_eq!(read("User:CN=a,O=b,User:c"), users(["CN=a,O=b", "c"]));
        assert_eq!(read("User:Billing, EU;User:c"), users(["Billing, EU", "c"]));
        for wrong in ["user:admin", "admin", "User:admin,ops", "User:*", "User:adm*"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        assert!(Vec::<Principal>::from_raw(&RawValue::List(vec!["User:a;User:b".to_owned()])).is_err());
    }
}
