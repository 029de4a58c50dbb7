//! The first page of the help, and hints for commands that other tools have.

#[cfg(test)]
mod reference;

use clap::builder::styling::Style;

/// The commands by their groups, each with one line.
const GROUPS: &[(&str, &[(&str, &str)])] = &[
    (
        "Run",
        &[
            ("quickstart", "Start a cluster, kill a leader, and verify that no record is lost"),
            ("server", "Run a node; --dev runs one for development"),
            ("config", "Check or print a node's configuration file"),
        ],
    ),
    (
        "Records",
        &[
            ("topic", "Manage topics"),
            ("produce", "Write records to a topic"),
            ("consume", "Read records from topics"),
            ("group", "Manage consumer groups and their offsets"),
            ("queue", "Manage queues (share groups), and run workers"),
            ("transaction", "Inspect and abort transactions"),
        ],
    ),
    (
        "Operate",
        &[
            ("cluster", "Manage nodes and cluster configs; run a local cluster"),
            ("tier", "Inspect and flush tiered storage"),
            ("restore", "Restore topics or a cluster from the bucket"),
            ("mirror", "Mirror topics and groups from another cluster, and cut over"),
            ("bench", "Measure throughput and latency"),
        ],
    ),
    (
        "Troubleshoot",
        &[
            ("explain", "Show problems, their causes and their remedies"),
            ("top", "Show the busiest brokers, topics, groups and clients"),
            ("events", "List recent cluster events"),
            ("client", "List connected clients"),
            ("health", "Check a node's health"),
            ("log", "Inspect log segments"),
            ("debug", "Collect a support bundle"),
        ],
    ),
    (
        "Security",
        &[
            ("user", "Manage users and passwords"),
            ("acl", "Manage ACLs"),
            ("quota", "Manage client quotas"),
            ("certificates", "Create TLS certificates"),
        ],
    ),
    (
        "Command line",
        &[
            ("context", "Manage saved cluster connections"),
            ("use", "Switch to another context"),
            ("completions", "Print a shell completion script"),
            ("version", "Print the version"),
        ],
    ),
];

/// Commands of rpk, each with the one that does the same here.
const HINTS: &[([&str; 2], &str)] = &[
    (["topic", "consume"], "consume TOPIC"),
    (["topic", "produce"], "produce TOPIC"),
    (["topic", "alter-config"], "topic alter TOPIC --config NAME=VALUE"),
    (["topic", "add-partitions"], "topic alter TOPIC --partitions COUNT"),
    (["topic", "trim-prefix"], "topic delete-records"),
    (["cluster", "info"], "cluster describe"),
    (["cluster", "metadata"], "cluster describe"),
    (["group", "seek"], "group reset-offsets"),
];

/// Returns the template of `highwater --help`. clap itself can't group commands.
pub fn template() -> String {
    let heading = Style::new().bold().underline();
    let bold = Style::new().bold();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (group, commands) in GROUPS {
        text.push_str(&format!("\n{heading}{group}:{heading:#}\n"));
        text.extend(commands.iter().map(|(name, line)| format!("  {bold}{name:14}{bold:#}{line}\n")));
    }
    text + "\n`highwater COMMAND --help` shows a command's options and examples.{after-help}"
}

/// Returns the command that a user of another tool means by these arguments.
pub fn hint(arguments: &[std::ffi::OsString]) -> Option<&'static str> {
    HINTS.iter().find(|(other, _)| arguments.windows(2).any(|pair| pair == other)).map(|(_, own)| *own)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn each_visible_command_is_in_a_group() {
        let cli = Cli::command();
        let visible = cli.get_subcommands().filter(|command| !command.is_hide_set()).map(clap::Command::get_name);
        let grouped = GROUPS.iter().flat_map(|(_, commands)| commands.iter().map(|(name, _)| *name));
        assert_eq!(visible.collect::<BTreeSet<_>>(), grouped.collect());
    }

    #[test]
    fn the_short_help_of_the_server_fits_a_screen_and_the_long_one_has_defaults() {
        let mut cli = Cli::command().term_width(100);
        let server = cli.find_subcommand_mut("server").unwrap();
        assert!(server.render_help().to_string().lines().count() <= 30);
        assert!(server.render_long_help().to_string().contains("127.0.0.1:9092]"));
    }

    #[test]
    fn a_command_of_rpk_gets_a_hint() {
        assert_eq!(hint(&["highwater", "-b", "a:1", "cluster", "info"].map(Into::into)), Some("cluster describe"));
        assert_eq!(hint(&["highwater", "topic", "info"].map(Into::into)), None);
    }
}
