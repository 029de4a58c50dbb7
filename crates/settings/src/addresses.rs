//! The types of settings that have addresses: of listeners, of controllers and of the console.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use highwater_types::{ControllerId, HostPort};

use crate::values::{RawValue, SettingValue, list_items};

/// Named addresses as Kafka writes them, `NAME://HOST:PORT`: those of listeners, or those at which listeners are
/// reached. No name occurs twice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listeners(pub Vec<(String, HostPort)>);

impl Listeners {
    pub fn get(&self, name: &str) -> Option<&HostPort> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, at)| at)
    }
}

impl SettingValue for Listeners {
    fn placeholder() -> String {
        "NAME://HOST:PORT,...".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        let mut listeners = Self::default();
        for item in list_items(raw, "a list of NAME://HOST:PORT")? {
            let wrong =
                || format!("must be a list of NAME://HOST:PORT, as in \"EXTERNAL://0.0.0.0:19092\", not {item:?}");
            let (name, at) = item.split_once("://").ok_or_else(wrong)?;
            if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-')) {
                return Err(wrong());
            }
            // Names of listeners are not case-sensitive, as in Kafka.
            let name = name.to_ascii_uppercase();
            if listeners.get(&name).is_some() {
                return Err(format!("names listener {name} twice"));
            }
            listeners.0.push((name, at.parse().map_err(|_| wrong())?));
        }
        Ok(listeners)
    }
    fn to_raw(&self) -> RawValue {
        RawValue::List(self.0.iter().map(|(name, at)| format!("{name}://{at}")).collect())
    }
}

/// The initial voters: the controllers with which a new cluster starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Voters(pub BTreeMap<ControllerId, HostPort>);

impl SettingValue for Voters {
    fn placeholder() -> String {
        "ID@HOST:PORT,...".to_owned()
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        let mut voters = BTreeMap::new();
        for item in list_items(raw, "a list of ID@HOST:PORT")? {
            let wrong = || format!("must be a list of ID@HOST:PORT, as in \"1@10.0.0.1:9093\", not {item:?}");
            let (id, at) = item.split_once('@').ok_or_else(wrong)?;
            let id = ControllerId::new(id.parse().map_err(|_| wrong())?);
            if voters.insert(id, at.parse().map_err(|_| wrong())?).is_some() {
                return Err(format!("names controller {id} twice"));
            }
        }
        Ok(Self(voters))
    }
    fn to_raw(&self) -> RawValue {
        RawValue::List(self.0.iter().map(|(id, at)| format!("{id}@{at}")).collect())
    }
}

/// The address of the console.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ConsoleAddress {
    /// A port of this machine if the process is a whole cluster, and none otherwise.
    #[default]
    Auto,
    /// There is no console.
    Off,
    At(HostPort),
}

impl FromStr for ConsoleAddress {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "off" => Ok(Self::Off),
            text => text.parse().map(Self::At).map_err(|_| format!("must be auto, off or HOST:PORT, not {text:?}")),
        }
    }
}

impl fmt::Display for ConsoleAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Off => f.write_str("off"),
            Self::At(at) => at.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_round_trip_and_reject_a_controller_named_twice() {
        let voters = Voters::from_text("1@a:9093, 2@b:9093").unwrap();
        assert_eq!(Voters::from_raw(&voters.to_raw()), Ok(voters));
        assert!(Voters::from_text("1@a:9093,1@b:9093").unwrap_err().contains("twice"));
        assert!(Voters::from_text("a:9093").is_err());
    }

    #[test]
    fn listeners_are_written_as_kafka_writes_them() {
        let listeners = Listeners::from_text("internal://0.0.0.0:9094, EXTERNAL://[::1]:19094").unwrap();
        assert_eq!(listeners.get("INTERNAL"), Some(&HostPort::new("0.0.0.0", 9094)));
        assert_eq!(Listeners::from_raw(&listeners.to_raw()), Ok(listeners));
        assert!(Listeners::from_text("A://h:1,a://h:2").unwrap_err().contains("twice"));
        for bad in ["h:1", "://h:1", "A://h", "A B://h:1"] {
            assert!(Listeners::from_text(bad).is_err(), "{bad:?}");
        }
    }
}
