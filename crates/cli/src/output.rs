//! Prints results: as tables for people, or as JSON for scripts.

use std::io::Write as _;

use clap::ValueEnum;
pub use highwater_types::units::{format_bytes, format_duration, format_rate, format_thousands};
use highwater_types::words::printable;
use serde::Serialize;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::failure::{Failure, Outcome};

/// The format in which results are printed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable table.
    #[default]
    Table,
    /// Machine-readable JSON.
    Json,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct OutputArgs {
    /// Output format.
    #[arg(long, short = 'o', value_enum, default_value_t, value_name = "FORMAT")]
    pub output: OutputFormat,
}

impl OutputArgs {
    /// Prints `value` as JSON, or the text that `table` makes of it.
    pub fn print<T: Serialize>(self, value: &T, table: impl FnOnce(&T) -> String) -> Outcome {
        match self.output {
            OutputFormat::Json => print_line(to_json(value)?),
            OutputFormat::Table => print_line(table(value)),
        }
    }
}

/// Formats a value as JSON with line breaks.
pub fn to_json(value: &impl Serialize) -> Outcome<String> {
    serde_json::to_string_pretty(value).map_err(|error| Failure::failed(format!("can't write this as JSON: {error}")))
}

/// Prints `text` and a line end on standard output. Returns an error if the output is closed, where `println!` would
/// panic.
pub fn print_line(text: impl std::fmt::Display) -> Outcome {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{text}")?;
    Ok(out.flush()?)
}

/// Prints `text` and a line end on standard error. If that is closed, nothing is printed, where `eprintln!` would
/// panic.
pub fn print_message(text: impl std::fmt::Display) {
    // An error has no place where it could be reported: standard error is closed.
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}

/// Marks text as something that is wrong. It becomes red, if standard output is a terminal that has colours and if
/// `NO_COLOR` is not set.
pub fn mark_wrong(text: &str) -> String {
    // The codes of the colour would make columns too narrow, so this comes after a table was formatted.
    console::style(text).red().to_string()
}

/// Marks lines of a table as [`mark_wrong`] does. `is_wrong` has a value for each line below the head.
pub fn mark_wrong_lines(table: &str, is_wrong: impl IntoIterator<Item = bool>) -> String {
    let marks = std::iter::once(false).chain(is_wrong).chain(std::iter::repeat(false));
    let line = |(line, is_wrong): (&str, bool)| if is_wrong { mark_wrong(line) } else { line.to_owned() };
    table.lines().zip(marks).map(line).collect::<Vec<_>>().join("\n")
}

/// Formats a table with the given column heads. A head that begins with `#` stands for a column of numbers, which is
/// aligned to the right. Control characters in cells are replaced.
pub fn format_table(heads: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let names = heads.iter().map(|head| head.trim_start_matches('#').to_uppercase()).collect();
    let rows = rows.into_iter().map(|row| row.iter().map(|cell| printable(cell)).collect::<Vec<_>>());
    let lines: Vec<Vec<String>> = std::iter::once(names).chain(rows).collect();
    let width = |column: usize| lines.iter().filter_map(|line| line.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..heads.len()).map(|column| width(column).unwrap_or(0)).collect();
    let cell = |(column, text): (usize, &String)| match heads.get(column) {
        Some(head) if head.starts_with('#') => format!("{text:>width$}", width = widths[column]),
        Some(_) => format!("{text:width$}", width = widths[column]),
        None => text.clone(),
    };
    let line =
        |line: &Vec<String>| line.iter().enumerate().map(cell).collect::<Vec<_>>().join("  ").trim_end().to_owned();
    lines.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Formats pairs of a name and a value, one on each line, with the values aligned. Control characters in values are
/// replaced.
pub fn format_facts(facts: &[(&str, String)]) -> String {
    let width = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    facts.iter().map(|(name, value)| format!("{name:width$}  {}", printable(value))).collect::<Vec<_>>().join("\n")
}

/// Joins items with commas, as in `a,b,c`. Returns a dash if there are none.
pub fn join_or_dash<T: std::fmt::Display>(items: impl IntoIterator<Item = T>) -> String {
    let text = items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",");
    if text.is_empty() { "-".to_owned() } else { text }
}

/// Prints the warnings of the client library on standard error. For commands that are clients of a cluster.
pub fn show_client_warnings() {
    let of_client = Targets::new().with_target("highwater_client", Level::WARN);
    let lines = tracing_subscriber::fmt::layer().without_time().with_target(false).with_writer(std::io::stderr);
    let lines = lines.with_ansi(console::colors_enabled_stderr());
    // An error means that this process already has a log.
    let _ = tracing_subscriber::registry().with(lines.with_filter(of_client)).try_init();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_align_numbers_to_the_right_and_leave_no_trailing_space() {
        let text =
            format_table(&["name", "#count"], [vec!["a".to_owned(), "1".to_owned()], vec!["bb".into(), "100".into()]]);
        assert_eq!(text, "NAME  COUNT\na         1\nbb      100");
    }

    #[test]
    fn a_name_in_a_table_can_not_send_commands_to_the_terminal() {
        let hostile = "a\x1b]0;b\x07".to_owned();
        let texts = [format_table(&["name"], [vec![hostile.clone()]]), format_facts(&[("name", hostile)])];
        assert!(!texts.iter().any(|text| text.contains(['\x1b', '\x07'])), "{texts:?}");
    }
}
