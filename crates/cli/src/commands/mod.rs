//! The commands of the command line, one file for each noun.

mod acl;
mod bench;
mod certificates;
mod client;
mod cluster;
mod completions;
mod config;
mod consume;
mod context;
mod debug;
mod events;
mod explain;
mod group;
mod health;
pub mod help;
mod kubernetes;
mod log;
mod mirror;
mod produce;
mod queue;
mod quickstart;
mod quota;
mod restore;
mod server;
#[cfg(test)]
mod suggested;
mod tier;
mod top;
mod topic;
mod transaction;
mod user;

use clap::{Parser, Subcommand};

use crate::failure::{Failure, Outcome};
use crate::output::print_line;

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  the operation failed
  2  invalid argument or configuration; nothing was tried
  3  the cluster can't be reached
  4  verification failed: corrupt data or a broken guarantee";

/// Highwater: a replicated, partitioned log for Apache Kafka clients and gRPC clients.
#[derive(Debug, Parser)]
#[command(name = "highwater", version, after_long_help = EXIT_CODES, propagate_version = true)]
#[command(arg_required_else_help = true, max_term_width = 110, help_template = help::template())]
pub struct Cli {
    /// Bootstrap brokers; also accepted after the command.
    // These arguments are global: clap passes their values on to the subcommand's arguments of the same names, and the
    // other way round. They are hidden, so that commands that connect to no cluster don't show them.
    #[arg(long, short = 'b', alias = "bootstrap-server", global = true, hide = true, value_name = "HOST:PORT,...")]
    bootstrap: Option<String>,
    /// Context to use; also accepted after the command.
    #[arg(long, global = true, hide = true, value_name = "NAME")]
    context: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Quickstart(quickstart::Quickstart),
    Server(server::Server),
    Config(config::Config),
    Cluster(cluster::Cluster),
    Explain(explain::Explain),
    Top(top::Top),
    Events(events::Events),
    Topic(topic::Topic),
    Tier(tier::Tier),
    Produce(produce::Produce),
    Consume(consume::Consume),
    Group(group::Group),
    Queue(queue::Queue),
    Transaction(transaction::Transaction),
    Restore(restore::Restore),
    Mirror(mirror::Mirror),
    Client(client::ClientCommands),
    User(user::User),
    Acl(acl::AclCommands),
    Quota(quota::Quota),
    Certificates(certificates::Certificates),
    #[command(hide = true)]
    Kubernetes(kubernetes::Kubernetes),
    Health(health::Health),
    Log(log::Log),
    Debug(debug::DebugCommands),
    Bench(bench::Bench),
    Use(context::Use),
    Context(context::ContextCommands),
    Completions(completions::Completions),
    /// Print the version.
    #[command(after_help = "Example:\n  highwater version")]
    Version,
}

pub fn run(cli: Cli) -> Outcome {
    use Command as C;
    let talks_to_none = match &cli.command {
        C::Quickstart(_) | C::Server(_) | C::Config(_) | C::Certificates(_) => true,
        C::Use(_) | C::Completions(_) | C::Version => true,
        C::Context(command) => !command.takes_address(),
        _ => false,
    };
    if talks_to_none && (cli.bootstrap.is_some() || cli.context.is_some()) {
        return Err(Failure::usage(
            "--bootstrap and --context are for commands that talk to a running cluster, and this one does not",
        ));
    }
    match cli.command {
        Command::Quickstart(command) => command.run(),
        Command::Server(command) => command.run(),
        Command::Config(command) => command.run(),
        Command::Cluster(command) => command.run(),
        Command::Explain(command) => command.run(),
        Command::Top(command) => command.run(),
        Command::Events(command) => command.run(),
        Command::Certificates(command) => command.run(),
        Command::Topic(command) => command.run(),
        Command::Tier(command) => command.run(),
        Command::Produce(command) => command.run(),
        Command::Consume(command) => command.run(),
        Command::Group(command) => command.run(),
        Command::Queue(command) => command.run(),
        Command::Transaction(command) => command.run(),
        Command::Restore(command) => command.run(),
        Command::Mirror(command) => command.run(),
        Command::Client(command) => command.run(),
        Command::User(command) => command.run(),
        Command::Acl(command) => command.run(),
        Command::Quota(command) => command.run(),
        Command::Kubernetes(command) => command.run(),
        Command::Health(command) => command.run(cli.bootstrap, cli.context.is_some()),
        Command::Log(command) => command.run(),
        Command::Debug(command) => command.run(),
        Command::Bench(command) => command.run(),
        Command::Use(command) => command.run(),
        Command::Context(command) => command.run(),
        Command::Completions(command) => command.run(),
        Command::Version => print_line(concat!("highwater ", env!("CARGO_PKG_VERSION"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn the_command_tree_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_flags_of_kafkas_tools_are_accepted() {
        let parses = |line: &str| Cli::try_parse_from(["highwater"].into_iter().chain(line.split(' '))).is_ok();
        for line in [
            "consume --bootstrap-server a:1 --topic t --from-beginning --max-messages 1",
            "--bootstrap-server a:1 produce --topic t",
            "topic create --topic t --partitions 1 --replication-factor 1",
            "topic list --brokers a:1",
            "topic describe --topic t",
            "topic alter --topic t --replication-factor 3",
            "topic delete --topic t",
            "group reset-offsets g --topic t --to end",
        ] {
            assert!(parses(line), "{line}");
        }
        for line in ["consume", "produce t --topic u", "consume t --from-beginning --from end"] {
            assert!(!parses(line), "{line}");
        }
    }

    /// Every command that can be run must show an example.
    #[test]
    fn every_command_has_an_example_and_every_argument_a_help_text() {
        fn look(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path} says nothing about itself");
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{path} says nothing about {}", argument.get_id());
            }
            if command.has_subcommands() {
                command.get_subcommands().filter(|sub| sub.get_name() != "help").for_each(|sub| look(sub, &path));
            } else {
                let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
                assert!(text.contains("Example"), "{path} has no example");
                let shown = text.lines().filter(|line| line.contains("highwater ")).count();
                assert!(shown > 0, "{path} has no example");
            }
        }
        look(&Cli::command(), "");
    }

    /// People copy the examples from help texts, so each of them must be accepted.
    #[test]
    fn the_examples_of_all_commands_parse() {
        fn look(command: &clap::Command, tried: &mut usize) {
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in text.lines().filter_map(|line| line.trim().strip_prefix("highwater ")) {
                let line = line.split(['|', '>', '<', '#']).next().unwrap_or_default();
                let words: Vec<String> = line.split_whitespace().map(|word| word.replace(['\'', '"'], "")).collect();
                let args = std::iter::once("highwater".to_owned()).chain(words);
                if let Err(error) = Cli::try_parse_from(args) {
                    panic!("{line:?}: {error}");
                }
                *tried += 1;
            }
            command.get_subcommands().for_each(|sub| look(sub, tried));
        }
        let mut tried = 0;
        look(&Cli::command(), &mut tried);
        assert!(tried >= 20, "only {tried} examples were found");
    }
}
