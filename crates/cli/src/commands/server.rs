//! `highwater server`: a controller, a broker, or both in one process.

use std::io::Read as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use highwater_server::config::{SettingFlags, load};

use crate::failure::{Failure, Outcome};

/// Timeout for writing the reason of a failure before the process ends.
const LAST_MESSAGE_MAX: Duration = Duration::from_secs(2);

/// Run a controller, a broker, or both.
///
/// Settings come from the file, environment variables over it, flags over both; `highwater config print-default` lists
/// them all. SIGTERM or SIGINT shuts it down cleanly: leadership moves away first, data is flushed, exit code 0. A
/// second signal ends it at once.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater server --config /etc/highwater.toml
  highwater server                     # both roles in one process, data in ./highwater-data
  HIGHWATER_BROKER_ID=2 highwater server -c h.toml --broker-listen 0.0.0.0:9092 --broker-advertised b2:9092")]
pub struct Server {
    /// The configuration file.
    #[arg(long, short = 'c', env = "HIGHWATER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// End at once when standard input closes: for a process that must not outlive the one that started it.
    #[arg(long, hide = true)]
    end_with_stdin: bool,
    #[command(flatten)]
    settings: SettingFlags,
}

impl Server {
    pub fn run(self) -> Outcome {
        let config = load(self.config.as_deref(), &self.settings).map_err(Failure::usage)?;
        if self.end_with_stdin {
            std::thread::spawn(exit_when_stdin_closes);
        }
        let outcome = highwater_server::run(config, self.config.as_deref()).map_err(Failure::from);
        if let Err(failure) = &outcome {
            exit_if_stderr_blocks(failure.kind as i32);
        }
        outcome
    }
}

/// Ends the process when standard input closes. That happens when the parent process ends, even if it was killed.
fn exit_when_stdin_closes() {
    let mut stdin = std::io::stdin().lock();
    let mut scratch = [0; 64];
    loop {
        match stdin.read(&mut scratch) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => std::process::exit(1),
            Ok(_) => {}
        }
    }
}

/// Ends the process with `code` after [`LAST_MESSAGE_MAX`]. Until then the main thread can print why the process ends.
/// That would block forever if standard error is a full pipe that nobody reads.
fn exit_if_stderr_blocks(code: i32) {
    std::thread::spawn(move || {
        std::thread::sleep(LAST_MESSAGE_MAX);
        std::process::exit(code);
    });
}
