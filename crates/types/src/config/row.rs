//! The row that describes a topic, group or cluster config, and the macro that generates a struct from such rows.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::ACCEPTS_DEAD_LETTERS_KEY;
use super::kafka::{ConfigSupport, ConfigType, ValueTranslation};

/// A row of the table of topic, group or cluster configs.
#[derive(Debug, Clone, Copy)]
pub struct ConfigKeyInfo {
    pub key: &'static str,
    pub config_type: ConfigType,
    /// Empty: the config has no value unless it is set. Such a group config may also be set to the empty value.
    pub default: &'static str,
    /// The allowed values, as error messages state them.
    pub allowed: &'static str,
    /// The description that clients get.
    pub help: &'static str,
    /// The Markdown for the config's row in `docs/reference/topic-configs.md` or `cluster-configs.md`.
    pub remark: &'static str,
    /// The cluster config that changes the default of this topic or group config. It has the name of Kafka's broker
    /// config.
    pub cluster_key: Option<&'static str>,
    /// The topic config follows the source of a mirror until the topic is promoted. Configs about replicas, disks and
    /// the bucket do not, because they belong to each cluster.
    pub is_mirrored: bool,
    pub support: ConfigSupport,
    /// The translation of a topic config's values for Kafka's clients.
    pub values: ValueTranslation,
    /// The key under which the value is stored. It differs from `key` if that is Kafka's name for another config.
    pub stored_key: &'static str,
}

impl ConfigKeyInfo {
    pub(crate) const fn new(key: &'static str, config_type: ConfigType, help: &'static str) -> Self {
        Self {
            key,
            config_type,
            default: "",
            allowed: "",
            help,
            remark: "",
            cluster_key: None,
            is_mirrored: false,
            support: ConfigSupport::Honoured,
            values: ValueTranslation::Alike,
            stored_key: key,
        }
    }

    /// Returns the default in a topic that has `overrides`. Dead letters do not expire: they wait for a redrive.
    pub fn default_with(&self, overrides: &BTreeMap<String, String>) -> &'static str {
        let has_dead_letters = || overrides.get(ACCEPTS_DEAD_LETTERS_KEY).is_some_and(|value| value == "true");
        if self.key == "retention.ms" && has_dead_letters() { "-1" } else { self.default }
    }
}

/// Generates a struct with a field for each row, its `Default`, the table `ROWS`, and the parser `set_field`.
///
/// A row has a field's name and type, and then the fields of its [`ConfigKeyInfo`]. Those after `help` are optional.
/// `parse` converts a value to the field's type, and returns `None` if the value is not allowed. The field's default is
/// the parsed `default`, unless `= None` follows the type. The fields in the struct's own braces belong to no row.
macro_rules! configs {
    (
        $(#[$attribute:meta])*
        pub struct $Config:ident { $($(#[$other_doc:meta])* pub $other:ident: $other_type:ty,)* }
        $(
            $(#[$doc:meta])*
            $field:ident: $type:ty $(= $unset:ident)? {
                key: $key:expr, config_type: $config_type:ident, default: $default:literal,
                allowed: $allowed:literal, parse: $parse:expr, help: $help:literal,
                $($option:ident: $value:expr,)*
            }
        )+
    ) => {
        $(#[$attribute])*
        pub struct $Config {
            $($(#[$doc])* pub $field: $type,)+
            $($(#[$other_doc])* pub $other: $other_type,)*
        }

        impl Default for $Config {
            fn default() -> Self {
                static PARSED: std::sync::LazyLock<$Config> = std::sync::LazyLock::new(|| $Config {
                    $($field: configs!(@default $default, $parse $(, $unset)?),)+
                    $($other: Default::default(),)*
                });
                Self::clone(&PARSED)
            }
        }

        impl $Config {
            pub(super) const ROWS: &[$crate::ConfigKeyInfo] = &[$($crate::ConfigKeyInfo {
                default: $default,
                allowed: $allowed,
                $($option: $value,)*
                ..$crate::ConfigKeyInfo::new($key, $crate::ConfigType::$config_type, $help)
            },)+];

            /// Sets the field of the row `key`. Returns `None` if no row has that key, or the value is not allowed.
            pub(super) fn set_field(&mut self, key: &str, value: &str) -> Option<()> {
                $(if key == $key {
                    self.$field = $crate::config::row::parse_with(value, $parse)?;
                    return Some(());
                })+
                None
            }
        }
    };
    (@default $default:literal, $parse:expr) => {
        $crate::config::row::parse_with($default, $parse).expect("a default is an allowed value")
    };
    (@default $default:literal, $parse:expr, $unset:ident) => {
        $unset
    };
}
pub(crate) use configs;

/// Calls a row's parser. This signature spares the closures in rows their type annotations.
pub(crate) fn parse_with<T>(value: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
    parse(value)
}

pub(crate) fn boolean(value: &str) -> Option<bool> {
    value.parse().ok()
}

pub(crate) fn number<T: FromStr + PartialOrd>(allowed: RangeInclusive<T>) -> impl Fn(&str) -> Option<T> {
    move |value| value.parse().ok().filter(|number| allowed.contains(number))
}

pub(crate) fn one_of<T: Copy, const N: usize>(choices: [(&'static str, T); N]) -> impl Fn(&str) -> Option<T> {
    move |value| choices.iter().find(|(name, _)| *name == value).map(|(_, choice)| *choice)
}
