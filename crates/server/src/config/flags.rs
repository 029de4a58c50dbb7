//! Creates a flag and an environment variable for every setting, from the table of settings.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use highwater_settings::{Config, SETTINGS, Setting};

use super::load::Origin;

/// A setting that was given by a flag or an environment variable.
#[derive(Clone)]
pub struct GivenSetting {
    pub setting: &'static Setting,
    pub text: String,
    pub origin: Origin,
}

/// The settings that were given by flags or environment variables. A flag overrides an environment variable.
#[derive(Clone, Default)]
pub struct SettingFlags(pub Vec<GivenSetting>);

/// Returns the names of the environment variables of this process.
pub fn variable_names() -> impl Iterator<Item = String> {
    std::env::vars_os().filter_map(|(name, _)| name.into_string().ok())
}

/// Returns the environment variables of this process that are text, each with its value.
pub(crate) fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
}

impl std::fmt::Debug for SettingFlags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().map(|given| (&given.setting.name, &given.text))).finish()
    }
}

impl FromArgMatches for SettingFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut given = Vec::new();
        for setting in SETTINGS.iter() {
            let Some(text) = matches.get_one::<String>(&setting.flag) else { continue };
            let origin = match matches.value_source(&setting.flag) {
                Some(ValueSource::EnvVariable) => Origin::Environment { variable: setting.variable.clone() },
                _ => Origin::Flag { flag: setting.flag.clone() },
            };
            given.push(GivenSetting { setting, text: text.clone(), origin });
        }
        Ok(Self(given))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for SettingFlags {
    fn augment_args(command: Command) -> Command {
        let defaults = Config::default();
        let args = SETTINGS.iter().map(|setting| {
            let help = match setting.get(&defaults).to_string() {
                default if default.is_empty() => setting.help.to_owned(),
                default => format!("{} [default: {default}]", setting.help),
            };
            Arg::new(setting.flag.as_str())
                .long(setting.flag.as_str())
                .env(setting.variable.as_str())
                .hide_env_values(true)
                .value_name(setting.placeholder.as_str())
                .help(help)
                .hide(setting.is_internal)
                .hide_short_help(true)
                .help_heading("Settings")
        });
        command.args(args)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load;

    fn flags(args: &[&str]) -> SettingFlags {
        let command = SettingFlags::augment_args(Command::new("test"));
        let matches = command.try_get_matches_from([&["test"], args].concat()).unwrap();
        SettingFlags::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn flags_override_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "[broker]\nid = 7\nrack = \"a\"\n").unwrap();
        let config =
            load(Some(file.path()), &flags(&["--broker-id", "8", "--node-roles", "broker,controller"])).unwrap();
        assert_eq!(config.broker.id.get(), 8);
        assert_eq!(config.broker.rack.as_deref(), Some("a"));
    }

    #[test]
    fn an_internal_setting_is_accepted_and_not_shown() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "[broker]\nsync_parallel_max = 3\n").unwrap();
        let config = load(Some(file.path()), &flags(&["--limits-keepalive-ms", "20000"])).unwrap();
        assert_eq!((config.broker.sync_parallel_max, config.limits.keepalive_ms), (3, 20_000));
        let help = SettingFlags::augment_args(Command::new("test")).render_long_help().to_string();
        let shown = help + &crate::config::print_default();
        assert!(shown.contains("HIGHWATER_BROKER_ID") && !shown.contains("HIGHWATER_LIMITS_KEEPALIVE_MS"));
    }

    #[test]
    fn a_mistake_in_a_flag_is_reported_with_the_flag() {
        let error = load(None, &flags(&["--broker-id", "x"])).unwrap_err().to_string();
        assert!(error.starts_with("--broker-id: broker.id must be a whole number"), "{error}");
    }

    #[test]
    fn every_setting_has_its_own_flag_and_variable() {
        let mut seen = std::collections::BTreeSet::new();
        for Setting { flag, variable, .. } in SETTINGS.iter() {
            assert!(seen.insert(flag) && seen.insert(variable), "{flag}");
        }
        assert!(
            seen.contains(&"HIGHWATER_BROKER_DATA_DIRS".to_owned()) && seen.contains(&"broker-data-dirs".to_owned())
        );
    }
}
