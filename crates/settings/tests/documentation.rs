//! `docs/reference/settings.md` is generated from the table of settings, and a table of the sizing guide from the
//! memory ledger.

use std::fmt::Write as _;
use std::path::Path;

use highwater_settings::{Config, LEDGER, MemoryBudget, PARTS, SECTIONS, SETTINGS};
use highwater_types::units::format_bytes;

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

#[test]
fn the_documentation_has_the_budgets_of_the_ledger() {
    let row = |budget: &MemoryBudget| {
        let [small, usual, large] = [512 << 20, 2 << 30, 32 << 30].map(|memory| {
            let mut config = Config::default();
            config.fit_to_memory(memory);
            format_bytes(budget.bytes(&config))
        });
        let setting = if budget.setting().is_internal { String::new() } else { format!("`{}`", budget.setting) };
        let share = format!("{:.1} %", (100 * budget.parts) as f64 / PARTS as f64);
        [format!("`{}`", budget.name), budget.what.to_owned(), setting, share, small, usual, large]
    };
    let header = ["budget", "what it holds", "setting", "share", "of 512 MiB", "of 2 GiB", "of 32 GiB"];
    let table = highwater_markdown::table(header, LEDGER.iter().map(row));
    highwater_markdown::assert_tables_up_to_date("../guides/sizing.md", [("Memory", table)]);
}
