//! Completes words of a command line, also the names of topics, groups and contexts.
//!
//! The script of `highwater completions` makes a shell run this program for each completion, with the words that were
//! typed after `--`. The names come from the cluster that these words choose. If the cluster does not respond
//! immediately, the program prints nothing, because an error would appear in the middle of the command line.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as _, Command, FromArgMatches as _};
use clap_complete::engine::{ArgValueCandidates, ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};
use highwater_client::{Client, GroupListing, GroupProtocol};
use highwater_types::is_internal_topic;
use highwater_types::shell::quote;

use crate::args::{ConnectArgs, block_on};

/// The variable in which the script names the shell.
const SHELL_VARIABLE: &str = "HIGHWATER_COMPLETE";
/// The longest time that a user waits for names.
const NAMES_TIME_MAX: Duration = Duration::from_secs(1);

/// If a shell has started this process for a completion, prints the completions and ends the process.
pub fn respond_to_shell(command: fn() -> Command) {
    CompleteEnv::with_factory(command).var(SHELL_VARIABLE).bin("highwater").complete();
}

/// Writes the script that makes a shell ask this program. `shell` is its name, as in `bash`.
pub fn write_script(shell: &str, out: &mut dyn Write) -> io::Result<()> {
    let shells = Shells::builtins();
    let Some(shell) = shells.completer(shell) else { return Err(io::Error::other(format!("unknown shell {shell}"))) };
    let program = std::env::args_os().next().map_or_else(|| PathBuf::from("highwater"), PathBuf::from);
    // The shell finds a plain name on its path. Any other one must be right in each directory.
    let program = if program.components().count() > 1 { std::path::absolute(program)? } else { program };
    shell.write_registration(SHELL_VARIABLE, "highwater", "highwater", &program.to_string_lossy(), out)
}

/// Completes the name of a topic.
pub fn topics() -> ArgValueCandidates {
    ArgValueCandidates::new(|| to_candidates(topic_names()))
}

/// Completes the id of a consumer group.
pub fn groups() -> ArgValueCandidates {
    ArgValueCandidates::new(|| to_candidates(group_names(|_| true)))
}

/// Completes the id of a queue.
pub fn queues() -> ArgValueCandidates {
    ArgValueCandidates::new(|| to_candidates(group_names(|group| group.protocol == GroupProtocol::Share)))
}

/// Completes the name of a mirror.
pub fn mirrors() -> ArgValueCandidates {
    ArgValueCandidates::new(|| to_candidates(mirror_names()))
}

/// Completes the arguments of `highwater explain`: a topic, or the word `group` or `broker` and a name.
pub fn subjects() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        let current = current.to_string_lossy();
        let words: Vec<String> = typed_words().filter(|word| !word.is_empty()).collect();
        let word_before = words.iter().rev().nth(usize::from(!current.is_empty()));
        let mut found = match word_before.map(String::as_str) {
            Some("group") => group_names(|_| true),
            Some("broker") => Vec::new(),
            _ => topic_names().into_iter().chain(["broker", "group"].map(str::to_owned)).collect(),
        };
        found.retain(|name| name.starts_with(&*current));
        to_candidates(found)
    })
}

fn to_candidates(names: Vec<String>) -> Vec<CompletionCandidate> {
    names.into_iter().map(CompletionCandidate::new).collect()
}

fn topic_names() -> Vec<String> {
    ask_cluster(async |client: Client| {
        let metadata = client.metadata();
        let names = metadata.topics().map(|topic| topic.name.to_string());
        Some(names.filter(|name| !is_internal_topic(name)).collect())
    })
}

fn group_names(is_wanted: fn(&GroupListing) -> bool) -> Vec<String> {
    ask_cluster(async |client: Client| {
        let groups = client.admin().list_groups().await.ok()?;
        Some(groups.into_iter().filter(is_wanted).map(|group| group.group_id).filter(|id| is_plain(id)).collect())
    })
}

fn mirror_names() -> Vec<String> {
    ask_cluster(async |client: Client| {
        let mirrors = client.admin().list_mirrors().await.ok()?;
        Some(mirrors.into_iter().map(|mirror| mirror.name).filter(|name| is_plain(name)).collect())
    })
}

/// Returns whether a name is the same word with and without quotes. Shells insert what is completed without quotes. So
/// the name `$(reboot)`, which any client can give a group, would be run as a command.
fn is_plain(name: &str) -> bool {
    quote(name) == name && !name.starts_with('-')
}

/// Connects to the cluster that the command line chooses, and returns what `ask` finds there.
fn ask_cluster(ask: impl AsyncFnOnce(Client) -> Option<Vec<String>>) -> Vec<String> {
    let found = block_on(async {
        let asked = async {
            let client = parse_connect_args(typed_words())?.connect_silently(NAMES_TIME_MAX).await?;
            ask(client).await
        };
        Ok(tokio::time::timeout(NAMES_TIME_MAX, asked).await.ok().flatten())
    });
    found.ok().flatten().unwrap_or_default()
}

/// Returns the words that were typed, with the name of the program. The last one may be unfinished.
fn typed_words() -> impl Iterator<Item = String> {
    std::env::args_os().skip_while(|word| word != "--").skip(1).map(|word| word.to_string_lossy().into_owned())
}

/// Finds the arguments that choose a cluster among the words of any command. Returns `None` if they are unfinished.
fn parse_connect_args(mut words: impl Iterator<Item = String>) -> Option<ConnectArgs> {
    let command = ConnectArgs::augment_args(Command::new("highwater").no_binary_name(true));
    let mut chosen = Vec::new();
    while let Some(word) = words.next() {
        let (name, has_value) = word.split_once('=').map_or((word.as_str(), false), |(name, _)| (name, true));
        let is_it = |argument: &&clap::Arg| {
            let long = argument.get_long().is_some_and(|long| name.strip_prefix("--") == Some(long));
            long || argument.get_short().is_some_and(|short| name == format!("-{short}"))
        };
        let Some(argument) = command.get_arguments().find(is_it) else { continue };
        let takes_next = argument.get_action().takes_values() && !has_value;
        chosen.push(word);
        if takes_next {
            chosen.extend(words.next());
        }
    }
    ConnectArgs::from_arg_matches(&command.try_get_matches_from(chosen).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_from_the_cluster_that_the_command_line_chooses() {
        let parse = |line: &str| parse_connect_args(line.split(' ').map(str::to_owned));
        let args = parse("highwater topic describe -b a:1 --tls-ca=/ca --output json ord").unwrap();
        assert_eq!(args.bootstrap.as_deref(), Some("a:1"));
        assert_eq!(args.given().tls_ca, Some(PathBuf::from("/ca")));
        let args = parse("highwater --context prod topic rm --yes ").unwrap();
        assert_eq!((args.context.as_deref(), args.bootstrap), (Some("prod"), None));
        assert!(parse("highwater topic describe --bootstrap").is_none());
    }

    #[test]
    fn the_name_of_a_group_is_completed_only_if_a_shell_takes_it_as_it_is() {
        assert!(is_plain("billing") && is_plain("eu.billing-2"));
        for name in ["$(reboot)", "`reboot`", "a;b", "a b", "--yes", "a\nb", ""] {
            assert!(!is_plain(name), "{name:?}");
        }
    }

    #[test]
    fn each_shell_gets_a_script_that_asks_this_program() {
        for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
            let mut script = Vec::<u8>::new();
            write_script(shell, &mut script).unwrap();
            let script = String::from_utf8(script).unwrap();
            assert!(script.contains(SHELL_VARIABLE) && script.contains("highwater"), "{shell}: {script}");
        }
        assert!(write_script("cmd", &mut Vec::<u8>::new()).is_err());
    }
}
