//! Prints a configuration file with every setting at its default, and a comment that explains each.

use std::fmt::Write as _;

use highwater_settings::{Config, RawValue, SECTIONS, SETTINGS};

const WIDTH: usize = 100;

/// Returns the text of a configuration file that sets every setting to its default, except the internal ones.
pub fn print_default() -> String {
    let default = Config::default();
    let mut text = String::from(
        "# Configuration of a Highwater server: every setting, at its default.\n\
         # Each can also be given by environment variable or flag, which overrides this file: broker.id is\n\
         # HIGHWATER_BROKER_ID and --broker-id. `highwater config check --config FILE` says what is wrong with a \
         file.\n\
         # Times are in milliseconds, or text with a unit: \"500ms\", \"30s\", \"15m\", \"2h\", \"7d\". Sizes: \
         \"64KiB\", \"10GiB\".\n",
    );
    for (section, about) in SECTIONS {
        // Writing to a String can't fail.
        let _ = writeln!(text, "\n# {}\n[{section}]", wrap(about).join("\n# "));
        for setting in SETTINGS.iter().filter(|setting| setting.section == *section && !setting.is_internal) {
            for line in wrap(&format!("{} ({})", setting.help, setting.variable)) {
                let _ = writeln!(text, "# {line}");
            }
            let _ = writeln!(text, "{} = {}", setting.key, to_toml(&setting.get(&default)));
        }
    }
    text
}

fn to_toml(value: &RawValue) -> String {
    let quoted = |text: &str| toml::Value::String(text.to_owned()).to_string();
    match value {
        RawValue::Text(text) => quoted(text),
        RawValue::Number(number) => number.to_string(),
        RawValue::Flag(flag) => flag.to_string(),
        RawValue::List(items) => {
            format!("[{}]", items.iter().map(|item| quoted(item)).collect::<Vec<_>>().join(", "))
        }
    }
}

fn wrap(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("at least one line exists");
        if !line.is_empty() && line.len() + word.len() >= WIDTH {
            lines.push(word.to_owned());
        } else {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_printed_with_a_comment_above_it() {
        let text = print_default();
        let lines: Vec<&str> = text.lines().collect();
        for setting in SETTINGS.iter().filter(|setting| !setting.is_internal) {
            let start = format!("{} = ", setting.key);
            let found = lines.iter().enumerate().filter(|(_, line)| line.starts_with(&start)).count();
            assert!(found >= 1, "{} is missing", setting.name);
        }
        for (index, line) in lines.iter().enumerate().filter(|(_, line)| line.contains(" = ") && !line.starts_with('#'))
        {
            assert!(lines[index - 1].starts_with("# "), "{line} has no comment");
        }
        assert!(lines.iter().all(|line| line.len() <= 120));
    }
}
