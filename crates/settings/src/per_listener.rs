//! Settings that have a value for each listener.

use std::collections::BTreeMap;

use crate::values::{RawValue, SettingValue, list_items};

/// Values by the name of a listener, written `NAME:VALUE`. Names are in upper case, and none occurs twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PerListener<T>(pub BTreeMap<String, T>);

impl<T> Default for PerListener<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: SettingValue> SettingValue for PerListener<T> {
    fn placeholder() -> String {
        format!("NAME:{},...", T::placeholder())
    }
    fn from_raw(raw: &RawValue) -> Result<Self, String> {
        let expected = format!("a list of NAME:{}", T::placeholder());
        let mut values = BTreeMap::new();
        for item in list_items(raw, &expected)? {
            let (name, value) = item.split_once(':').ok_or_else(|| format!("must be {expected}, not {item:?}"))?;
            let name = name.to_ascii_uppercase();
            if values.insert(name.clone(), T::from_text(value)?).is_some() {
                return Err(format!("names listener {name} twice"));
            }
        }
        Ok(Self(values))
    }
    fn to_raw(&self) -> RawValue {
        RawValue::List(self.0.iter().map(|(name, value)| format!("{name}:{}", value.to_raw())).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn each_listener_has_at_most_one_value() {
        let paths = PerListener::<PathBuf>::from_text("external:/a:b.pem, DEFAULT:c.pem").unwrap();
        assert_eq!(paths.0["EXTERNAL"], PathBuf::from("/a:b.pem"));
        assert_eq!(PerListener::from_raw(&paths.to_raw()), Ok(paths));
        for wrong in ["a.pem", "A:", "A:a.pem,a:b.pem"] {
            assert!(PerListener::<PathBuf>::from_text(wrong).is_err(), "{wrong}");
        }
    }
}
