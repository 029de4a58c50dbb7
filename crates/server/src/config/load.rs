//! Reads the settings: defaults, then the file, then environment variables and flags. Reports all mistakes together,
//! each with its line, its variable or its flag.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use highwater_settings::{Config, RawValue, SECTIONS, SETTINGS, Setting};
use strsim::levenshtein;
use toml::de::{DeTable, DeValue};

use super::check::check;
use super::flags::SettingFlags;

/// Variables that look like settings of a server, and belong to `docker-compose.yml` and to the tests.
const OTHER_VARIABLES: [&str; 3] =
    ["HIGHWATER_BROKER_CPUS", "HIGHWATER_CONTROLLER_CPUS", "HIGHWATER_KAFKA_CLIENTS_JARS"];

/// The source of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    File { path: PathBuf, line: usize },
    Environment { variable: String },
    Flag { flag: String },
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line } => write!(f, "{}:{line}: ", path.display()),
            Self::Environment { variable } => write!(f, "environment variable {variable}: "),
            Self::Flag { flag } => write!(f, "--{flag}: "),
            Self::Default => Ok(()),
        }
    }
}

/// A mistake in the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigProblem {
    pub origin: Origin,
    pub message: String,
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin, self.message)
    }
}

/// All mistakes in the configuration. The list is never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigProblems(pub Vec<ConfigProblem>);

impl fmt::Display for ConfigProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(ConfigProblem::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// Reads the settings from `file`, if there is one, and from `flags`, which override it. `flags` also holds the
/// settings from environment variables.
pub fn load(file: Option<&Path>, flags: &SettingFlags) -> Result<Config, ConfigProblems> {
    load_over(Config::default(), file, flags)
}

/// Does the same as [`load`], with other defaults.
pub(crate) fn load_over(config: Config, file: Option<&Path>, flags: &SettingFlags) -> Result<Config, ConfigProblems> {
    let mut loader = Loader { config, ..Loader::default() };
    if let Some(path) = file {
        match highwater_text_file::read(path) {
            Ok(text) => loader.apply_file(path, &text),
            Err(error) => {
                let message = format!("can't read the configuration file {}: {error}", path.display());
                return Err(ConfigProblems(vec![ConfigProblem { origin: Origin::Default, message }]));
            }
        }
    }
    loader.apply_flags(flags);
    loader.check_and_finish()
}

/// Returns a problem for each environment variable whose name has the prefix of a section, but matches none of its
/// settings. `variables` are the names of all variables.
///
/// A server starts in spite of these problems, because other programs can set such variables, too.
pub fn find_unknown_variables(variables: impl Iterator<Item = String>) -> Vec<ConfigProblem> {
    let is_known = |variable: &str| {
        OTHER_VARIABLES.contains(&variable) || SETTINGS.iter().any(|setting| setting.variable == variable)
    };
    let problem = |variable: String| {
        let (section, key) = variable.strip_prefix("HIGHWATER_")?.split_once('_')?;
        let section = section.to_lowercase();
        let key = key.to_lowercase();
        let has_section = SECTIONS.iter().any(|(name, _)| *name == section);
        if !has_section || is_known(&variable) || is_from_kubernetes(&key) {
            return None;
        }
        Some(ConfigProblem { message: unknown_key(&section, &key), origin: Origin::Environment { variable } })
    };
    variables.filter_map(problem).collect()
}

/// Returns whether Kubernetes may have made the variable that ends with `key`. For a service `highwater-broker`, it
/// gives each container variables such as `HIGHWATER_BROKER_SERVICE_HOST` and `HIGHWATER_BROKER_PORT_9092_TCP`.
pub(crate) fn is_from_kubernetes(key: &str) -> bool {
    let key = format!("_{key}");
    let has_port_number =
        key.split("_port_").skip(1).any(|after| after.starts_with(|first: char| first.is_ascii_digit()));
    key.ends_with("_service_host") || key.contains("_service_port") || key.ends_with("_port") || has_port_number
}

#[derive(Default)]
struct Loader {
    config: Config,
    origins: BTreeMap<&'static str, Origin>,
    problems: Vec<ConfigProblem>,
}

impl Loader {
    fn add_problem(&mut self, origin: Origin, message: String) {
        self.problems.push(ConfigProblem { origin, message });
    }

    fn apply_file(&mut self, path: &Path, text: &str) {
        let at = |span: std::ops::Range<usize>| Origin::File {
            path: path.to_owned(),
            line: line_number_at(text, span.start),
        };
        let table = match DeTable::parse(text) {
            Ok(table) => table,
            Err(error) => {
                let what = error.message().lines().next().unwrap_or_default().to_owned();
                return self.add_problem(at(error.span().unwrap_or_default()), format!("invalid TOML: {what}"));
            }
        };
        for (section, value) in table.get_ref() {
            let name = section.get_ref().as_ref();
            let Some(keys) = value.get_ref().as_table().filter(|_| SETTINGS.iter().any(|s| s.section == name)) else {
                let sections = SECTIONS.iter().map(|(name, _)| format!("[{name}]"));
                let known = sections.collect::<Vec<_>>().join(", ");
                self.add_problem(at(section.span()), format!("unknown section {name:?}; expected one of {known}"));
                continue;
            };
            for (key, value) in keys {
                let key_name = key.get_ref().as_ref();
                match SETTINGS.iter().find(|s| s.section == name && s.key == key_name) {
                    None => self.add_problem(at(key.span()), unknown_key(name, key_name)),
                    Some(setting) => match raw_from_toml(value.get_ref()) {
                        Ok(raw) => self.apply_setting(setting, &raw, at(key.span())),
                        Err(what) => self.add_problem(at(key.span()), format!("{} {what}", setting.name)),
                    },
                }
            }
        }
    }

    fn apply_flags(&mut self, flags: &SettingFlags) {
        for given in &flags.0 {
            self.apply_setting(given.setting, &RawValue::Text(given.text.clone()), given.origin.clone());
        }
    }

    fn apply_setting(&mut self, setting: &'static Setting, raw: &RawValue, origin: Origin) {
        match super::home::expand(setting, raw).and_then(|raw| setting.set(&mut self.config, &raw)) {
            Ok(()) => {
                self.origins.insert(&setting.name, origin);
            }
            Err(what) => self.add_problem(origin, format!("{} {what}", setting.name)),
        }
    }

    fn check_and_finish(mut self) -> Result<Config, ConfigProblems> {
        // Settings are compared with each other only if each of them is valid. Otherwise one mistake could be reported
        // several times.
        if self.problems.is_empty() {
            for (setting, what) in check(&self.config) {
                let origin = self.origins.get(setting).cloned().unwrap_or(Origin::Default);
                self.add_problem(origin, format!("{setting} {what}"));
            }
        }
        if self.problems.is_empty() { Ok(self.config) } else { Err(ConfigProblems(self.problems)) }
    }
}

fn line_number_at(text: &str, position: usize) -> usize {
    text.bytes().take(position).filter(|&byte| byte == b'\n').count() + 1
}

fn raw_from_toml(value: &DeValue<'_>) -> Result<RawValue, String> {
    match value {
        DeValue::String(text) => Ok(RawValue::Text(text.to_string())),
        DeValue::Boolean(flag) => Ok(RawValue::Flag(*flag)),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map(RawValue::Number)
            .map_err(|_| format!("must be smaller than {}", number.as_str())),
        DeValue::Float(number) => Ok(RawValue::Text(number.as_str().to_owned())),
        DeValue::Array(items) => {
            let text = |item: &DeValue<'_>| match item {
                DeValue::String(text) => Some(text.to_string()),
                _ => None,
            };
            let items: Option<Vec<String>> = items.iter().map(|item| text(item.get_ref())).collect();
            items.map(RawValue::List).ok_or_else(|| "must be a list of quoted strings".to_owned())
        }
        other => Err(format!("can't be a {}", other.type_str())),
    }
}

fn unknown_key(section: &str, key: &str) -> String {
    let of_section = || SETTINGS.iter().filter(|s| s.section == section).map(|s| s.key);
    // A short name allows a smaller edit distance: three edits would turn it into an unrelated name.
    let distance_max = 3.min(key.chars().count() / 2);
    let is_near = |known: &&str| levenshtein(known, key) <= distance_max;
    match of_section().min_by_key(|known| levenshtein(known, key)).filter(is_near) {
        Some(near) => format!("unknown setting {section}.{key}; did you mean {near}?"),
        None => {
            let known = of_section().collect::<Vec<_>>().join(", ");
            format!("unknown setting {section}.{key}; [{section}] has {known}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::print_default;

    fn parse(text: &str) -> Result<Config, String> {
        let mut loader = Loader::default();
        loader.apply_file(Path::new("h.toml"), text);
        loader.check_and_finish().map_err(|problems| problems.to_string())
    }

    #[test]
    fn print_default_prints_the_defaults() {
        assert_eq!(parse(&print_default()).unwrap(), Config::default());
    }

    #[test]
    fn unknown_keys_are_rejected_with_their_line_and_the_nearest_known() {
        let error = parse("[broker]\nid = 1\nrak = \"a\"\n").unwrap_err();
        assert_eq!(error, "h.toml:3: unknown setting broker.rak; did you mean rack?");
        let error = parse("[broker]\nfoo = 1\n").unwrap_err();
        assert!(error.starts_with("h.toml:2: unknown setting broker.foo; [broker] has id, "), "{error}");
        let error = parse("\n[brokers]\nid = 1\n").unwrap_err();
        assert!(error.starts_with("h.toml:2: unknown section \"brokers\"; expected one of [node]"), "{error}");
        assert!(parse("id = 1\n").unwrap_err().starts_with("h.toml:1: unknown section"));
    }

    #[test]
    fn misspelt_environment_variables_are_reported_and_those_of_other_programs_are_not() {
        let find = |variable: &str| {
            let found = find_unknown_variables(std::iter::once(variable.to_owned()));
            found.iter().map(ConfigProblem::to_string).collect::<String>()
        };
        assert_eq!(
            find("HIGHWATER_BROKER_LISTN"),
            "environment variable HIGHWATER_BROKER_LISTN: unknown setting broker.listn; did you mean listen?"
        );
        assert!(find("HIGHWATER_NODE_NONSENSE").contains("[node] has roles"));
        let settings = SETTINGS.iter().map(|setting| setting.variable.as_str());
        let of_clients =
            ["BOOTSTRAP", "CONFIG", "CONTEXT", "PASSWORD", "PORT_1", "TLS", "TLS_CA", "TOKEN_FILE", "USER"]
                .map(|name| format!("HIGHWATER_{name}"));
        let of_kubernetes = [
            "SERVICE_HOST",
            "SERVICE_PORT",
            "SERVICE_PORT_CLIENTS",
            "PORT",
            "PORT_9092_TCP",
            "PORT_9092_TCP_ADDR",
            "0_SERVICE_HOST",
            "0_PORT_9092_TCP_PROTO",
        ]
        .map(|name| format!("HIGHWATER_BROKER_{name}"));
        let others = of_clients.iter().chain(&of_kubernetes).map(String::as_str);
        for variable in settings.chain(others).chain(OTHER_VARIABLES).chain(["PATH", "HIGHWATER_"]) {
            assert_eq!(find(variable), "", "{variable}");
        }
    }

    #[test]
    fn wrong_values_are_rejected_with_their_line_all_at_once() {
        let error = parse("[broker]\nid = \"x\"\nlisten = \"here\"\ndata_dirs = [1]\n").unwrap_err();
        let lines: Vec<&str> = error.lines().collect();
        assert_eq!(lines.len(), 3, "{error}");
        for (n, start) in
            ["h.toml:4: broker.data_dirs must", "h.toml:2: broker.id must", "h.toml:3: broker.listen must"]
                .iter()
                .enumerate()
        {
            assert!(lines[n].starts_with(start), "{error}");
        }
    }

    #[test]
    fn conflicting_settings_are_reported_with_the_line_of_one() {
        let error = parse("[controller]\nheartbeat_ms = 200\n").unwrap_err();
        assert!(error.starts_with("h.toml:2: controller.heartbeat_ms must be at most half"), "{error}");
    }

    #[test]
    fn text_that_is_not_toml_names_the_line() {
        assert!(parse("[node]\nroles = [\n").unwrap_err().starts_with("h.toml:"));
        assert!(parse("[node]\n\nroles ? 1\n").unwrap_err().starts_with("h.toml:3: invalid TOML"));
    }

    #[test]
    fn sizes_may_be_written_as_numbers() {
        assert_eq!(parse("[broker]\ncache_bytes = 8388608\n").unwrap().broker.cache_bytes, 8 << 20);
    }
}
