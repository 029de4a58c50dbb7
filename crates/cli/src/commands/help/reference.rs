//! Generates `docs/reference/command-line.md` from the help texts.
//!
//! The page is made from clap's definitions and not from the rendered help, which depends on the terminal's width and
//! shows the current values of environment variables.

use clap::{Arg, Args as _, Command, CommandFactory as _};
use highwater_markdown::{Page, anchor, assert_up_to_date, escape, first_sentence};

use super::GROUPS;
use crate::args::ConnectArgs;
use crate::commands::{Cli, EXIT_CODES};

/// The help headings whose options are described only once, each with the link that replaces them in a command.
const SHARED_HEADINGS: [(&str, &str); 3] = [
    ("Connection", "the [connection options](#connection-options)"),
    ("TLS", "the [TLS options](#tls-options)"),
    ("Settings", "an option for each [setting](settings.md)"),
];

#[test]
fn the_command_line_reference_is_up_to_date() {
    let mut cli = Cli::command();
    cli.build();
    let find = |name: &str| cli.find_subcommand(name).expect("each command of a group exists");
    let mut page = Page::new("command-line.md", "the help texts in crates/cli");

    page.heading(2, "Commands");
    for (group, commands) in GROUPS {
        page.prose(&format!("**{group}**"));
        let rows = commands.iter().map(|(name, summary)| {
            let subcommands = Vec::from_iter(subcommands(find(name)).map(link)).join(", ");
            [link(find(name)), escape(summary), subcommands]
        });
        page.table(["command", "purpose", "subcommands"], rows);
    }

    let mut connect = ConnectArgs::augment_args(Command::new("connect"));
    connect.build();
    for heading in ["Connection", "TLS"] {
        page.heading(2, &format!("{heading} options"));
        write_arguments(&mut page, "option", arguments(&connect).filter(|arg| arg.get_help_heading() == Some(heading)));
    }

    page.heading(2, "Exit codes");
    let codes = EXIT_CODES.lines().skip(1).map(|line| line.trim().split_once(' ').expect("a code and its meaning"));
    page.table(["code", "meaning"], codes.map(|(code, meaning)| [code.to_owned(), escape(meaning)]));

    for (name, _) in GROUPS.iter().flat_map(|(_, commands)| *commands) {
        write_command(&mut page, find(name), 2, &connect);
    }
    assert_up_to_date([page]);
}

fn write_command(page: &mut Page, command: &Command, level: usize, connect: &Command) {
    page.heading(level, full_name(command));
    page.prose(&sentences(command.get_long_about().or(command.get_about())));
    let aliases = Vec::from_iter(command.get_visible_aliases().map(|alias| format!("`{alias}`")));
    if !aliases.is_empty() {
        page.prose(&format!("Alias: {}.", aliases.join(", ")));
    }
    if command.has_subcommands() {
        let rows = subcommands(command).map(|sub| [link(sub), first_sentence(&sentences(sub.get_about()))]);
        page.table(["subcommand", "purpose"], rows);
        subcommands(command).for_each(|sub| write_command(page, sub, level + 1, connect));
        return;
    }

    let usage = command.clone().render_usage().to_string();
    page.code("text", usage.trim_start_matches("Usage:").trim());
    // An option that only has the heading of the shared ones belongs to its command.
    let is_shared = |arg: &&Arg| {
        let is_same = |other: &Arg| other.get_id() == arg.get_id() && other.get_help() == arg.get_help();
        arg.get_help_heading() == Some("Settings") || arguments(connect).any(is_same)
    };
    let (shared, own): (Vec<&Arg>, Vec<&Arg>) = arguments(command).partition(is_shared);
    write_arguments(page, "argument", own.iter().copied().filter(|arg| arg.is_positional()));
    write_arguments(page, "option", own.iter().copied().filter(|arg| !arg.is_positional()));
    let has = |heading: &str| shared.iter().any(|arg| arg.get_help_heading() == Some(heading));
    let links = Vec::from_iter(SHARED_HEADINGS.iter().filter(|(heading, _)| has(heading)).map(|(_, link)| *link));
    if !links.is_empty() {
        page.prose(&format!("The command takes {}.", links.join(" and ")));
    }

    for paragraph in command.get_after_help().map(ToString::to_string).unwrap_or_default().split("\n\n") {
        match paragraph.split_once('\n') {
            Some((title @ ("Example:" | "Examples:"), examples)) => {
                page.prose(title);
                let lines = examples.lines().map(|line| line.strip_prefix("  ").unwrap_or(line));
                page.code("bash", &Vec::from_iter(lines).join("\n"));
            }
            _ => page.prose(&escape(paragraph)),
        }
    }
}

fn write_arguments<'a>(page: &mut Page, kind: &str, arguments: impl Iterator<Item = &'a Arg>) {
    let rows = arguments.map(|arg| {
        let (help, default) = help_and_default(arg);
        [format!("`{}`", syntax(arg)), help + &notes(arg), default]
    });
    page.table([kind, "description", "default"], rows);
}

/// Returns an argument as it is written, such as `-p, --partitions <COUNT>`.
fn syntax(arg: &Arg) -> String {
    match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(_)) => format!("-{short}, {arg}"),
        _ => arg.to_string(),
    }
}

/// A default that clap does not know, such as "all partitions", is at the end of the help text, in clap's notation.
fn help_and_default(arg: &Arg) -> (String, String) {
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    if let Some((help, default)) = help.split_once("[default: ") {
        return (sentences(Some(help)), escape(default.trim_end_matches([']', '.'])));
    }
    let values = if arg.get_action().takes_values() { arg.get_default_values() } else { &[] };
    (sentences(Some(help)), Vec::from_iter(values.iter().map(|value| format!("`{}`", value.display()))).join(", "))
}

/// Returns sentences about the possible values, the aliases and the environment variable of an argument.
fn notes(arg: &Arg) -> String {
    let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set()).map(|value| {
        let help = value.get_help().map(|help| format!(" ({})", escape(&help.to_string())));
        format!("`{}`{}", value.get_name(), help.unwrap_or_default())
    });
    let aliases = arg.get_visible_aliases().unwrap_or_default().into_iter().map(|alias| format!("`--{alias}`"));
    let variable = arg.get_env().map(|name| format!("`{}`", name.display()));
    let lists =
        [("Values", Vec::from_iter(values)), ("Alias", aliases.collect()), ("Environment", Vec::from_iter(variable))];
    let lists = lists.iter().filter(|(_, items)| !items.is_empty());
    lists.map(|(label, items)| format!(" {label}: {}.", items.join(", "))).collect()
}

/// Returns a help text as Markdown, with the final period that clap removes.
fn sentences(text: Option<impl ToString>) -> String {
    text.map(|text| escape(text.to_string().trim_end().trim_end_matches('.')) + ".").unwrap_or_default()
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str()))
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
}

/// Returns a name such as `highwater topic create`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().expect("the command tree is built")
}

fn link(command: &Command) -> String {
    format!("[`{}`]({})", command.get_name(), anchor(full_name(command)))
}
