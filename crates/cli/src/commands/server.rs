//! `highwater server`: a controller, a broker, or both in one process.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use highwater_server::config::{SettingFlags, load, variable_names};
use highwater_server::{DevNode, EndSignal};

use crate::args::block_on;
use crate::failure::{Failure, Outcome};
use crate::output::print_message;

/// Timeout for writing the reason of a failure before the process ends.
const LAST_MESSAGE_MAX: Duration = Duration::from_secs(2);
const FILE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Run a controller, a broker, or both.
///
/// Flags override environment variables, which override the configuration file. `highwater config print-default` lists
/// all settings. SIGTERM or SIGINT shuts the node down cleanly: leadership moves away first, data is flushed, exit code
/// 0. If a log can't be flushed, the exit code is 1. A second signal terminates the node immediately.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater server --dev                               # data in ./highwater-data
  highwater server --dev --broker-listen 127.0.0.1:0   # on a free port
  highwater server --config /etc/highwater.toml

Every setting also has a flag and a variable: broker.id is --broker-id and HIGHWATER_BROKER_ID.
`--help` lists them all, with their defaults.")]
pub struct Server {
    /// Configuration file.
    #[arg(long, short = 'c', env = "HIGHWATER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Run one node for development and tests, without security.
    ///
    /// Topics are created on first use, and groups start without a delay. The node listens on 127.0.0.1.
    #[arg(long)]
    dev: bool,
    /// With --dev: listen on all addresses, and read Kafka's KAFKA_* variables. The container image sets this.
    #[arg(long, env = "HIGHWATER_CONTAINER", hide_short_help = true)]
    container: bool,
    /// Wait until the configuration file exists and ends with a line break. For a container whose published port is
    /// known only after its start.
    #[arg(long, requires = "config", hide_short_help = true)]
    wait_for_config: bool,
    /// Exit immediately when standard input closes, so that the process does not outlive its parent.
    #[arg(long, hide = true)]
    end_with_stdin: bool,
    #[command(flatten)]
    settings: SettingFlags,
}

impl Server {
    pub fn run(self) -> Outcome {
        if self.end_with_stdin {
            std::thread::spawn(exit_when_stdin_closes);
        }
        let file = self.config.as_deref();
        if let Some(file) = file.filter(|_| self.wait_for_config) {
            block_on(wait_for_file(file))?;
        }
        let (config, dev) = if self.dev {
            let (config, dev) = DevNode::load(file, &self.settings, self.container).map_err(Failure::usage)?;
            (config, Some(dev))
        } else {
            if self.container && variable_names().any(|name| name.starts_with("KAFKA_")) {
                print_message("warning: the KAFKA_* variables have no effect without --dev");
            }
            (load(file, &self.settings).map_err(Failure::usage)?, None)
        };
        std::thread::spawn(return_freed_memory);
        let outcome = highwater_server::run(config, file, dev).map_err(Failure::from);
        if let Err(failure) = &outcome {
            exit_if_stderr_blocks(failure.kind as i32);
        }
        outcome
    }
}

async fn wait_for_file(file: &Path) -> Outcome {
    print_message(format!("waiting for {}", file.display()));
    // The first process of a container ignores signals that it does not handle.
    let mut end = EndSignal::new()?;
    let is_missing = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    while std::fs::read(file).map_or_else(is_missing, |text| !text.ends_with(b"\n")) {
        if tokio::time::timeout(FILE_POLL_INTERVAL, end.wait()).await.is_ok() {
            return Err(Failure::failed(format!("stopped before {} was written", file.display())));
        }
    }
    Ok(())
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

/// The allocator returns freed memory to the system only when it frees more. So an idle server would stay at its peak.
fn return_freed_memory() {
    const INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
    loop {
        std::thread::sleep(INTERVAL);
        mimalloc::collect(false);
    }
}
