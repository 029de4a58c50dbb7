//! Paths that begin with `~`. No shell expands that in a file, in a variable, or after `=`.

use std::path::Path;

use highwater_settings::{RawValue, Setting};

/// Replaces a leading `~` in each path of a setting's value by the home directory.
pub(super) fn expand(setting: &Setting, raw: &RawValue) -> Result<RawValue, String> {
    let one = |path: &str| match Path::new(path.trim_start()).strip_prefix("~") {
        Ok(rest) => std::env::home_dir()
            .map(|home| home.join(rest).display().to_string())
            .ok_or_else(|| "must not begin with ~, because this user has no home directory".to_owned()),
        Err(_) => Ok(path.to_owned()),
    };
    Ok(match (setting.placeholder.as_str(), raw) {
        ("PATH", RawValue::Text(path)) => RawValue::Text(one(path)?),
        ("PATH,...", RawValue::Text(paths)) => {
            RawValue::Text(paths.split(',').map(one).collect::<Result<Vec<_>, _>>()?.join(","))
        }
        ("PATH,...", RawValue::List(paths)) => {
            RawValue::List(paths.iter().map(|path| one(path)).collect::<Result<_, _>>()?)
        }
        _ => raw.clone(),
    })
}

#[cfg(test)]
mod tests {
    use highwater_settings::SETTINGS;

    use super::*;

    #[test]
    fn only_a_path_begins_in_the_home_directory() {
        let home = std::env::home_dir().unwrap().join("data").display().to_string();
        let text = |text: &str| RawValue::Text(text.to_owned());
        for (name, raw, expected) in [
            ("broker.data_dirs", text("~/data,~b"), format!("{home},~b")),
            ("broker.data_dirs", RawValue::List(vec!["~/data".to_owned()]), home.clone()),
            ("mirror.sources_dir", text("~/data"), home),
            ("broker.rack", text("~/data"), "~/data".to_owned()),
        ] {
            let setting = SETTINGS.iter().find(|setting| setting.name == name).unwrap();
            assert_eq!(expand(setting, &raw).unwrap().to_string(), expected, "{name}");
        }
    }
}
