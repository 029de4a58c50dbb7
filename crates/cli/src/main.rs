//! The `highwater` binary: the server, and the command-line tools for a cluster. `commands/` has one file for each
//! noun.

mod args;
mod commands;
mod completion;
mod contexts;
mod failure;
mod hidden_line;
mod input;
mod live_screen;
mod output;
mod progress;
mod prompt;
mod schema_args;
mod terminal_text;
mod tls_probe;
mod topic_args;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};

/// The data path allocates and frees large buffers all the time. This allocator keeps them for the next use, while the
/// system's allocator returns them to the kernel each time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    completion::respond_to_shell(commands::Cli::command);
    let cli = match commands::Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => match commands::help::hint(&std::env::args_os().collect::<Vec<_>>()) {
            Some(own) if error.kind() == clap::error::ErrorKind::InvalidSubcommand => {
                return failure::Failure::usage(format!("unknown command; use `highwater {own}`")).report();
            }
            _ => error.exit(),
        },
    };
    #[cfg(feature = "mutations")]
    if let Ok(name) = std::env::var("HIGHWATER_MUTATION") {
        use highwater_types::mutation::{Mutation, turn_on};
        let Some(mutation) = Mutation::ALL.iter().find(|mutation| mutation.name() == name) else {
            eprintln!("error: HIGHWATER_MUTATION: there is no bug {name:?}; `highwater-sim --mutations` lists them");
            return ExitCode::from(2);
        };
        eprintln!("warning: this process has the deliberate bug {name}: {}", mutation.what());
        turn_on(*mutation);
    }
    // macOS allows 256 by default, which is too few for `bench` and `queue work` with many workers. Elsewhere the limit
    // stays, because the commands of `queue work` inherit it.
    if cfg!(target_os = "macos") {
        highwater_server::raise_open_files_limit();
    }
    match commands::run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
