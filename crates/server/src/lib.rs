//! A Highwater server: loads the configuration, and assembles a node from the other crates.
//!
//! - [`config`]: the file, environment variables and flags, and their checks.
//! - `process`: everything that belongs to a real process: log, signals, TLS files, the console and the metrics port.
//! - `dev`: one node for development, also in a container that was set up for Kafka.
//! - `watchdog`: notices from outside that the runtime of a process is stuck.
//! - `node`: starts, restarts and stops the controller and the broker. The simulation calls it as well.
//! - `broker`: binds the ports of a broker, and connects the protocols to its request layer.

mod broker;
mod bucket;
pub mod config;
mod descriptors;
mod dev;
mod end_signal;
mod error;
mod health;
mod key_source;
mod logging;
mod memory;
mod metrics_endpoint;
mod metrics_token;
mod mirror_sources;
mod node;
mod process;
mod process_stats;
mod server_tls;
#[cfg(test)]
mod tests;
mod token_keys;
mod web_console;

pub use bucket::check_configured_bucket;
pub use descriptors::raise_open_files_limit;
pub use dev::DevNode;
pub use end_signal::EndSignal;
pub use error::ServerError;
pub use metrics_token::{TokenFileError, check_token_file, read_token};
pub use node::{BrokerSetup, ControllerSetup, Node, NodeFailure, NodeSetup};
pub use process::run;
pub use server_tls::check_certificates;
