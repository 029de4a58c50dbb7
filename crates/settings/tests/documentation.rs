//! `docs/reference/settings.md` is generated from the table of settings.

use std::fmt::Write as _;
use std::path::Path;

use highwater_settings::{Config, SECTIONS, SETTINGS};

const HEADER: &str = "\
# Settings

All settings of `highwater server`. This page is made from the table in `crates/settings/src/table.rs`; do not edit it.

A setting can be in the configuration file, in an environment variable and in a flag. A flag overrides an environment
variable, and that overrides the file. `broker.id` is the key `id` in the section `[broker]` of the file,
`HIGHWATER_BROKER_ID` and `--broker-id`. `highwater config print-default` prints a file with all settings, and
`highwater config check --config FILE` says what is wrong with a file.

A setting with `ms` in its name is a time in milliseconds, or a text with a unit: `\"500ms\"`, `\"30s\"`, `\"15m\"`,
`\"2h\"`, `\"7d\"`. One with `bytes` is a size: a number of bytes, or a text as `\"64KiB\"` or `\"10GiB\"`.
";

fn page() -> String {
    let default = Config::default();
    let mut page = HEADER.to_owned();
    for (section, about) in SECTIONS {
        // Writing to a String can't fail.
        let _ = writeln!(page, "\n## {section}\n\n{about}\n\n| setting | default | meaning |\n|---|---|---|");
        for setting in SETTINGS.iter().filter(|setting| setting.section == *section && !setting.is_internal) {
            let value = match setting.get(&default).to_string() {
                empty if empty.is_empty() => empty,
                value => format!("`{value}`"),
            };
            let _ = writeln!(page, "| `{}` | {value} | {} |", setting.name, setting.help);
        }
    }
    page
}

/// Rewrites the page if it is out of date. The test fails then, so that the change is noticed and committed.
#[test]
fn the_documentation_has_all_settings_as_the_table_says() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
    let page = page();
    if std::fs::read_to_string(&path).unwrap_or_default() != page {
        std::fs::write(&path, page).unwrap();
        panic!("docs/reference/settings.md was out of date. It is rewritten: commit it, and run the test again.");
    }
}
