//! The options that belong to `--bootstrap`.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use highwater_env::Env;
use highwater_kafka_client::{Sasl, SaslMechanism};
use highwater_testkit::kafka::suite::Workload;
use highwater_tls::{CertificateFiles, ClientTls, TlsNet};
use highwater_types::HostPort;

use super::faults::{FaultCommands, NODE};
use crate::{Failure, Outcome, parse_setting};

const PASSWORD_VARIABLE: &str = "HIGHWATER_PASSWORD";

#[derive(Debug, Args)]
#[command(next_help_heading = "Any Kafka-compatible cluster")]
#[group(requires = "bootstrap", multiple = true)]
#[group(conflicts_with_all = ["running", "brokers", "controllers", "data_dir", "set", "binary", "faults"])]
pub struct BootstrapArgs {
    /// Check the cluster with these brokers, by Kafka's protocol, with models of librdkafka and of the Java client.
    #[arg(long, short = 'b', value_delimiter = ',', value_name = "HOST:PORT")]
    pub bootstrap: Vec<HostPort>,
    /// The beginning of the names of all topics, groups and transactional ids. Each round adds a random part.
    #[arg(long, default_value = "highwater-chaos-", value_parser = parse_prefix, value_name = "TEXT")]
    pub prefix: String,
    /// The workloads, separated by commas. [default: all that the cluster supports]
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    pub workloads: Vec<Workload>,
    /// The replication factor of the topics. [default: 3, or the number of brokers if that is less]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100), value_name = "NUMBER")]
    pub replicas: Option<u32>,
    /// A config of all topics; can be given several times. The workloads choose the cleanup policy and the retention.
    #[arg(long, value_parser = parse_topic_config, value_name = "NAME=VALUE")]
    pub topic_config: Vec<(String, String)>,
    /// The nodes that faults hit, separated by commas, by the names that the commands need. Without them there are no
    /// faults.
    #[arg(
        long, value_delimiter = ',', value_parser = clap::builder::NonEmptyStringValueParser::new(), value_name = "LIST"
    )]
    nodes: Vec<String>,
    /// The shell command that kills the node {node}.
    #[arg(long, requires_all = ["nodes", "start"], value_parser = parse_command, value_name = "COMMAND")]
    kill: Option<String>,
    /// The shell command that starts the node {node} again, and returns.
    #[arg(long, requires = "kill", value_parser = parse_command, value_name = "COMMAND")]
    start: Option<String>,
    /// The shell command that pauses the node {node}, or cuts it off.
    #[arg(long, requires_all = ["nodes", "resume"], value_parser = parse_command, value_name = "COMMAND")]
    pause: Option<String>,
    /// The shell command that undoes --pause.
    #[arg(long, requires = "pause", value_parser = parse_command, value_name = "COMMAND")]
    resume: Option<String>,
    /// The most nodes that are down at the same time.
    #[arg(
        long,
        default_value = "1",
        requires = "nodes",
        value_parser = clap::value_parser!(u16).range(1..),
        value_name = "NUMBER"
    )]
    down_at_once: u16,
    /// Connect by TLS, and trust the CAs of the operating system. The other options for TLS imply this one.
    #[arg(long)]
    tls: bool,
    /// Trust the CAs in this file (PEM).
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// The client's certificate (PEM).
    #[arg(long, requires = "tls_key", value_name = "FILE")]
    tls_certificate: Option<PathBuf>,
    /// The private key of the certificate (PEM).
    #[arg(long, requires = "tls_certificate", value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Authenticate as this user by SASL. The password is in HIGHWATER_PASSWORD, or in --password-file.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// A file with the password in its first line.
    #[arg(long, requires = "user", value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512.
    #[arg(long, default_value = "SCRAM-SHA-512", requires = "user", value_name = "NAME")]
    sasl_mechanism: SaslMechanism,
}

fn parse_prefix(text: &str) -> Result<String, String> {
    let is_legal = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
    if is_legal && (1..=100).contains(&text.len()) {
        Ok(text.to_owned())
    } else {
        Err("must have 1 to 100 letters, digits, '.', '_' or '-'".to_owned())
    }
}

fn parse_topic_config(text: &str) -> Result<(String, String), String> {
    let (name, value) = parse_setting(text)?;
    if ["cleanup.policy", "retention.ms", "retention.bytes"].contains(&name.as_str()) {
        return Err(format!("the workloads choose {name} themselves; see --workloads kafka-retention,kafka-table"));
    }
    Ok((name, value))
}

fn parse_command(text: &str) -> Result<String, String> {
    if text.contains(NODE) { Ok(text.to_owned()) } else { Err(format!("must have {NODE} in place of the node's name")) }
}

impl BootstrapArgs {
    /// Returns the real environment, with TLS if an option asks for it.
    pub fn env(&self) -> Outcome<Env> {
        let env = Env::real();
        let own = self.tls_certificate.clone().zip(self.tls_key.clone());
        let tls = ClientTls {
            ca: self.tls_ca.clone(),
            own: own.map(|(certificate, key)| CertificateFiles { certificate, key }),
        };
        if !self.tls && tls.ca.is_none() && tls.own.is_none() {
            return Ok(env);
        }
        let net = TlsNet::client(Arc::clone(&env.net), tls).map_err(|error| Failure(2, error.to_string()))?;
        Ok(Env { net: Arc::new(net), ..env })
    }

    pub fn sasl(&self) -> Outcome<Option<Sasl>> {
        let Some(user) = self.user.clone() else { return Ok(None) };
        let password = match &self.password_file {
            Some(path) => std::fs::read_to_string(path)
                .map(|text| text.lines().next().unwrap_or_default().to_owned())
                .map_err(|error| format!("can't read the password in {}: {error}", path.display())),
            None => std::env::var(PASSWORD_VARIABLE).map_err(|_| {
                format!("--user {user} needs a password: set {PASSWORD_VARIABLE}, or use --password-file")
            }),
        };
        Ok(Some(Sasl { mechanism: self.sasl_mechanism, user, password: password.map_err(|why| Failure(2, why))? }))
    }

    pub fn fault_commands(&self) -> Outcome<FaultCommands> {
        let mut nodes = self.nodes.clone();
        nodes.sort();
        nodes.dedup();
        let kill = self.kill.clone().zip(self.start.clone());
        let pause = self.pause.clone().zip(self.resume.clone());
        if !nodes.is_empty() && kill.is_none() && pause.is_none() {
            return Err(Failure(2, "--nodes needs --kill and --start, or --pause and --resume".to_owned()));
        }
        Ok(FaultCommands { nodes, kill, pause, down_at_once: self.down_at_once.into() })
    }
}
