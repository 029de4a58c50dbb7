//! The macro that generates code from the table of settings in `table.rs`.

use std::ops::{Bound, RangeBounds};

use crate::{Config, RawValue, SettingValue, unit};

/// A setting of a server: an entry of the table.
pub struct Setting {
    /// The section of the configuration file that has the setting, such as `broker`.
    pub section: &'static str,
    /// The setting's name within its section, such as `id`.
    pub key: &'static str,
    /// The setting's whole name, such as `broker.id`.
    pub name: String,
    /// The setting's flag, such as `broker-id` for `--broker-id`.
    pub flag: String,
    /// The setting's environment variable, such as `HIGHWATER_BROKER_ID`.
    pub variable: String,
    /// The word that stands for the value in help texts, such as `HOST:PORT`.
    pub placeholder: String,
    /// The effect of the setting and its special values, in whole sentences.
    pub help: &'static str,
    /// The setting is accepted, but the manual and the help leave it out.
    pub is_internal: bool,
    get: fn(&Config) -> RawValue,
    set: fn(&mut Config, &RawValue) -> Result<(), String>,
    check: fn(&Config) -> Result<(), String>,
}

impl Setting {
    /// Describes a setting whose value has the type `T`. Every value of the type is allowed.
    pub(crate) fn new<T: SettingValue>(
        (section, key): (&'static str, &'static str),
        help: &'static str,
        get: fn(&Config) -> RawValue,
        set: fn(&mut Config, &RawValue) -> Result<(), String>,
    ) -> Self {
        Self {
            section,
            key,
            name: format!("{section}.{key}"),
            flag: format!("{section}-{key}").replace('_', "-"),
            variable: format!("HIGHWATER_{section}_{key}").to_uppercase(),
            placeholder: unit::placeholder(key).map_or_else(T::placeholder, str::to_owned),
            // Each line of a comment begins with the space after the slashes.
            help: help.trim_start(),
            is_internal: false,
            get,
            set,
            check: |_| Ok(()),
        }
    }

    pub(crate) fn with_check(self, check: fn(&Config) -> Result<(), String>) -> Self {
        Self { check, ..self }
    }

    pub(crate) fn with_internal(self, is_internal: bool) -> Self {
        Self { is_internal, ..self }
    }

    /// Returns the setting's value in `config`.
    pub fn get(&self, config: &Config) -> RawValue {
        (self.get)(config)
    }

    /// Changes the setting's value in `config`. An error text begins with "must be" or the like, so that the caller can
    /// put the setting's name before it.
    pub fn set(&self, config: &mut Config, value: &RawValue) -> Result<(), String> {
        (self.set)(config, value)
    }

    /// Returns an error if the setting's value in `config` is out of the range that the table allows. The text is like
    /// those of [`Setting::set`].
    pub fn check(&self, config: &Config) -> Result<(), String> {
        (self.check)(config)
    }
}

/// Returns an error if `value`, which the setting `key` has, is not in the range `allowed`.
pub(crate) fn check_range<T: SettingValue + PartialOrd>(
    key: &str,
    value: &T,
    allowed: impl RangeBounds<T>,
) -> Result<(), String> {
    if allowed.contains(value) {
        return Ok(());
    }
    let text = |value: &T| unit::show(key, value).to_string();
    let value = text(value);
    Err(match (allowed.start_bound().map(text), allowed.end_bound().map(text)) {
        // Only 0 is less than 1, so the text does not repeat it.
        (Bound::Included(min), Bound::Unbounded) if min == "1" => "must be 1 or more".to_owned(),
        (Bound::Included(min), Bound::Unbounded) => format!("must be {min} or more, not {value}"),
        (Bound::Included(min), Bound::Included(max)) => format!("must be {min} to {max}, not {value}"),
        (Bound::Unbounded, Bound::Included(max)) => format!("must be at most {max}"),
        _ => format!("can't be {value}"),
    })
}

/// Generates from the table: a struct with a field for each setting of a section, [`Config`] with a field for each
/// section, and the lists `SECTIONS` and `SETTINGS`. `table.rs` explains the entries.
macro_rules! settings {
    ($(
        $(#[doc = $about:literal])+
        [$section:ident] $Section:ident {
            $(
                $(#[doc = $help:literal])+
                $key:ident: $type:ty = $default:expr $(, allowed $range:expr)? $(, internal: $is_internal:literal)?;
            )+
        }
    )+) => {
        /// All settings of a server.
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct Config {
            $($(#[doc = $about])+ pub $section: $Section,)+
        }

        $(
            $(#[doc = $about])+
            #[derive(Debug, Clone, PartialEq, Eq)]
            pub struct $Section {
                $($(#[doc = $help])+ pub $key: $type,)+
            }

            impl Default for $Section {
                fn default() -> Self {
                    Self { $($key: $default,)+ }
                }
            }
        )+

        /// The sections of the configuration file in their order, each with a description.
        pub const SECTIONS: &[(&str, &str)] =
            &[$((stringify!($section), concat!($($about),+).trim_ascii_start()),)+];

        /// All settings, section by section.
        pub static SETTINGS: LazyLock<Vec<Setting>> = LazyLock::new(|| {
            vec![$($(
                Setting::new::<$type>(
                    (stringify!($section), stringify!($key)),
                    concat!($($help),+),
                    |config| unit::show(stringify!($key), &config.$section.$key),
                    |config, value| {
                        config.$section.$key = unit::read(stringify!($key), value)?;
                        Ok(())
                    },
                )
                $(.with_internal($is_internal))?
                $(.with_check(|config| check_range(stringify!($key), &config.$section.$key, $range)))?,
            )+)+]
        });
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_out_of_range_is_rejected_with_the_range() {
        let idle = |value: u64| check_range("idle_ms", &value, 1_000..);
        assert_eq!(idle(1_000), Ok(()));
        assert_eq!(idle(999).unwrap_err(), "must be 1000 or more, not 999");
        let request = |value: usize| check_range("request_bytes_max", &value, 1 << 10..=1 << 30);
        assert_eq!((request(1 << 10), request(1 << 30)), (Ok(()), Ok(())));
        assert_eq!(request(2 << 30).unwrap_err(), "must be 1KiB to 1GiB, not 2GiB");
        assert_eq!(check_range("worker_threads", &1025, ..=1024_u32).unwrap_err(), "must be at most 1024");
        assert_eq!(check_range("connections_max", &0, 1_u32..).unwrap_err(), "must be 1 or more");
    }

    #[test]
    fn an_entry_of_the_table_makes_all_names_of_the_setting() {
        let setting = crate::SETTINGS.iter().find(|setting| setting.name == "broker.data_dirs").unwrap();
        assert_eq!((setting.section, setting.key), ("broker", "data_dirs"));
        assert_eq!(
            (setting.flag.as_str(), setting.variable.as_str()),
            ("broker-data-dirs", "HIGHWATER_BROKER_DATA_DIRS")
        );
        assert_eq!(setting.placeholder, "PATH,...");
        assert!(
            setting.help.starts_with("The directories for the broker's logs, one per disk: a disk failure affects")
        );
        let mut config = Config::default();
        setting.set(&mut config, &RawValue::Text("/a,/b".to_owned())).unwrap();
        assert_eq!(config.broker.data_dirs, ["/a", "/b"].map(std::path::PathBuf::from));
        assert_eq!(setting.get(&config).to_string(), "/a,/b");
    }
}
