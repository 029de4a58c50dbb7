//! Arguments that several commands share.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use highwater_client::{
    AdminError, Client, ClientBuilder, CommitError, ConnectError, ConsumeError, Offset, PartitionId, ProduceError,
};
use highwater_env::{Env, Net, TcpNet};
use highwater_loadgen::MeasurementError;
use highwater_server::EndSignal;
use highwater_tls::{CertificateFiles, ClientTls, TlsNet};
use highwater_types::units;

use crate::contexts::{ClusterNames, Context, Contexts, complete_name};
use crate::failure::{Failure, Outcome};
use crate::output::print_message;
use crate::tls_probe::find_tls_port;
use crate::{output, prompt};

/// The brokers of a command for which nothing names a cluster.
pub const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// The arguments of commands that connect to a cluster.
// `ConnectArgs::cluster` reads the variables of the first two arguments. If clap read them, a variable could not be
// told from a flag, and `--context prod` would go to the cluster of HIGHWATER_BOOTSTRAP.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connection")]
pub struct ConnectArgs {
    /// Bootstrap brokers, comma-separated. The default port is 9092. [default: HIGHWATER_BOOTSTRAP, then the current
    /// context, then 127.0.0.1:9092]
    #[arg(long, short = 'b', visible_aliases = ["bootstrap-server", "brokers"], value_name = "HOST:PORT,...")]
    pub bootstrap: Option<String>,
    /// Context to use instead of the current one (see `highwater context`). Also set by HIGHWATER_CONTEXT.
    #[arg(long, value_name = "NAME", add = complete_name())]
    pub context: Option<String>,
    /// Connection, request and delivery timeout, in seconds.
    #[arg(long, default_value = "10", value_parser = parse_seconds, value_name = "SECONDS")]
    pub timeout: Duration,
    /// User to authenticate as. The password comes from HIGHWATER_PASSWORD, --password-file or a prompt.
    #[arg(long, env = "HIGHWATER_USER", value_name = "NAME", value_parser = parse_password_user)]
    pub user: Option<String>,
    /// File whose first line is the password of --user.
    #[arg(long, requires = "user", value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// File with a bearer token (JWT), instead of a user and password. Reread for each request, so the token can be
    /// rotated.
    #[arg(long, env = "HIGHWATER_TOKEN_FILE", value_name = "FILE", conflicts_with = "user")]
    pub token_file: Option<PathBuf>,
    #[command(flatten)]
    pub tls: TlsArgs,
}

/// The flags that encrypt the connections of a command.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "TLS")]
pub struct TlsArgs {
    /// Use TLS with the system's trusted CAs.
    #[arg(long, env = "HIGHWATER_TLS")]
    pub tls: bool,
    /// Use TLS, and trust only this CA (PEM), such as cluster-ca.pem from `highwater certificates`.
    #[arg(long, env = "HIGHWATER_TLS_CA", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate (PEM) for mutual TLS.
    #[arg(long, env = "HIGHWATER_TLS_CERTIFICATE", value_name = "FILE", requires = "tls_key")]
    pub tls_certificate: Option<PathBuf>,
    /// Private key (PEM) of the client certificate.
    #[arg(long, env = "HIGHWATER_TLS_KEY", value_name = "FILE", requires = "tls_certificate")]
    pub tls_key: Option<PathBuf>,
}

impl TlsArgs {
    /// Returns the flags that stand for the settings of a cluster.
    pub fn of(cluster: &Context) -> Self {
        Self {
            tls: cluster.tls,
            tls_ca: cluster.tls_ca.clone(),
            tls_certificate: cluster.tls_certificate.clone(),
            tls_key: cluster.tls_key.clone(),
        }
    }

    /// Returns what to try if a node can't be reached: only one of the two sides may use TLS.
    pub fn advice(&self) -> &'static str {
        if self.is_used() {
            "; TLS is on because of a --tls flag, a HIGHWATER_TLS variable or the context"
        } else {
            "; if the node uses TLS, --tls-ca names the CA of its certificate"
        }
    }

    /// Returns whether the command connects by TLS.
    pub fn is_used(&self) -> bool {
        self.tls || self.tls_ca.is_some() || self.tls_certificate.is_some()
    }

    /// Returns the network for the connections of a command.
    pub fn net(&self) -> Outcome<Arc<dyn Net>> {
        let own = self.tls_certificate.clone().zip(self.tls_key.clone());
        let own = own.map(|(certificate, key)| CertificateFiles { certificate, key });
        if !self.is_used() {
            return Ok(Arc::new(TcpNet));
        }
        let tls = TlsNet::client(Arc::new(TcpNet), ClientTls { ca: self.tls_ca.clone(), own });
        Ok(Arc::new(tls.map_err(Failure::usage)?))
    }
}

impl ConnectArgs {
    /// Returns the cluster to connect to, and how to authenticate. Settings that neither flags nor environment
    /// variables give come from the context.
    ///
    /// If a flag or `HIGHWATER_BOOTSTRAP` names brokers, the chosen context does not count. So its password goes to no
    /// other cluster.
    pub fn cluster(&self) -> Outcome<Context> {
        let flags = ClusterNames { bootstrap: self.bootstrap.clone(), context: self.context.clone() };
        let names = flags.or_environment(|name| std::env::var(name).ok());
        let saved = match (&names.context, &names.bootstrap) {
            (None, Some(_)) => Context::default(),
            (context, _) => Contexts::load()?.find(context.as_deref())?,
        };
        let given = Context { bootstrap: add_default_port(&names.bootstrap.unwrap_or_default()), ..self.given() };
        let mut cluster = given.filled_from(saved);
        if cluster.bootstrap.is_empty() {
            DEFAULT_BOOTSTRAP.clone_into(&mut cluster.bootstrap);
        }
        Ok(cluster)
    }

    /// Returns the settings of the arguments for authentication and for TLS.
    pub fn given(&self) -> Context {
        let TlsArgs { tls, tls_ca, tls_certificate, tls_key } = self.tls.clone();
        Context {
            user: self.user.clone(),
            password_file: self.password_file.clone(),
            token_file: self.token_file.clone(),
            tls,
            tls_ca,
            tls_certificate,
            tls_key,
            ..Context::default()
        }
    }

    /// Returns the arguments for a cluster on this machine that has no users and no TLS.
    pub fn for_local_cluster(&self, bootstrap: String) -> Self {
        Self {
            bootstrap: Some(bootstrap),
            context: None,
            timeout: self.timeout,
            user: None,
            password_file: None,
            token_file: None,
            tls: TlsArgs::default(),
        }
    }

    pub async fn connect(&self) -> Outcome<Client> {
        output::show_client_warnings();
        let cluster = self.cluster()?;
        check_encryption(&cluster).await?;
        let password = match &cluster.user {
            Some(user) => {
                prompt::own_password(user, cluster.password_file.as_deref(), cluster.password_env.as_deref())?
            }
            None => String::new(),
        };
        let builder = client_builder(&cluster, password)?;
        let addresses: Vec<&str> = cluster.addresses().collect();
        let client = tokio::select! {
            biased;
            client = builder.connect_timeout(self.timeout).request_timeout(self.timeout).build() => client,
            address = find_tls_port(&addresses), if !TlsArgs::of(&cluster).is_used() => {
                return Err(Failure::unreachable(format!(
                    "{address} requires TLS: use --tls-ca with the CA of its certificate, or --tls for the system's \
                     CAs"
                )));
            }
        };
        client.map_err(|error| match error {
            ConnectError::Unreachable { .. } => {
                Failure::unreachable(format!("{error} (check --bootstrap{})", TlsArgs::of(&cluster).advice()))
            }
            ConnectError::Tls { .. } if cluster.tls_ca.is_none() => Failure::unreachable(format!(
                "{error} (without --tls-ca or HIGHWATER_TLS_CA, only the CAs of this system are trusted)"
            )),
            ConnectError::Tls { .. } => Failure::unreachable(error),
            ConnectError::BadAddress { .. }
            | ConnectError::NoAddress
            | ConnectError::BadUser { .. }
            | ConnectError::NoToken { .. } => Failure::usage(error),
            ConnectError::Rejected { .. } if cluster.user.is_none() && cluster.token_file.is_none() => {
                Failure::failed(format!("{error}. Use --user, --token-file, or --tls-certificate with --tls-key"))
            }
            ConnectError::Rejected { .. } => match &cluster.user {
                Some(user) => Failure::failed(format!("authenticate as {user:?}: {error}")),
                None => Failure::failed(error),
            },
            _ => Failure::failed(error),
        })
    }

    /// Connects within `timeout`, without asking for a password. Returns `None` if that fails.
    pub async fn connect_silently(&self, timeout: Duration) -> Option<Client> {
        let cluster = self.cluster().ok()?;
        check_encryption(&cluster).await.ok()?;
        let password = match &cluster.user {
            Some(_) => {
                prompt::saved_password(cluster.password_file.as_deref(), cluster.password_env.as_deref()).ok()??
            }
            None => String::new(),
        };
        let builder = client_builder(&cluster, password).ok()?;
        builder.connect_timeout(timeout).request_timeout(timeout).build().await.ok()
    }
}

/// Appends Kafka's default port to each address of a comma-separated list that has no port.
pub fn add_default_port(addresses: &str) -> String {
    let complete = |address: &str| {
        let host = address.trim();
        // A number alone is a port without a host, which the client rejects.
        let is_host = host.ends_with(']') || !(host.contains(':') || host.chars().all(|c| c.is_ascii_digit()));
        if is_host { format!("{host}:9092") } else { address.to_owned() }
    };
    addresses.split(',').map(complete).collect::<Vec<_>>().join(",")
}

/// Returns a builder for a client that authenticates. `password` is that of the cluster's user, if it has one.
fn client_builder(cluster: &Context, password: String) -> Outcome<ClientBuilder> {
    let env = Env { net: TlsArgs::of(cluster).net()?, ..Env::real() };
    let mut builder = Client::builder().client_id("highwater-cli").env(env).bootstrap([&cluster.bootstrap]);
    if let Some(user) = &cluster.user {
        builder = builder.user(user, password);
    }
    if let Some(file) = cluster.token_file.clone() {
        builder = builder.token(move || {
            let token = highwater_text_file::read(&file);
            token.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", file.display())))
        });
    }
    Ok(builder)
}

/// Fails if a password or a token would be sent to another machine without encryption. The broker would reject it, but
/// others could have read it by then.
async fn check_encryption(cluster: &Context) -> Outcome {
    if TlsArgs::of(cluster).is_used() || (cluster.user.is_none() && cluster.token_file.is_none()) {
        return Ok(());
    }
    for address in cluster.addresses() {
        // An address that can't be looked up is reported when the client connects.
        let Ok(mut found) = tokio::net::lookup_host(address).await else { continue };
        if found.any(|it| !it.ip().is_loopback()) {
            let message = format!(
                "a password or a token must not be sent to {address} without encryption: use TLS (--tls-ca or --tls)"
            );
            return Err(Failure::usage(message));
        }
    }
    Ok(())
}

/// The flag that answers the question of a command that deletes something.
#[derive(Debug, Clone, Copy, Args)]
pub struct ConfirmArgs {
    /// Do not ask for confirmation. Destructive commands always ask in a production context (`highwater context add
    /// --production`), and some ask in any context.
    #[arg(long, short = 'y')]
    pub yes: bool,
}

impl ConfirmArgs {
    /// Asks whether to go on if the cluster is one for production. `effect` is a sentence that says what will happen.
    /// Fails if the answer is not yes, or if standard input is not a terminal.
    pub fn ask(self, connect: &ConnectArgs, effect: &str) -> Outcome {
        if self.yes {
            return Ok(());
        }
        let cluster = connect.cluster()?;
        if Contexts::load()?.is_production(&cluster) {
            prompt::confirm(&format!("{effect} The cluster at {} is marked as production.", cluster.bootstrap))
        } else {
            Ok(())
        }
    }
}

/// Prints a message on standard error when no broker can be reached any more, and another one when a broker can be
/// reached again. For commands that run until they are interrupted.
pub fn report_connection_loss(client: &Client) {
    let client = client.clone();
    tokio::spawn(async move {
        loop {
            let reason = client.wait_until_unreachable().await;
            print_message(format!("no broker can be reached, retrying: {reason}"));
            client.wait_until_reachable().await;
            print_message("reconnected to a broker");
        }
    });
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        Self::from_code(error.code, &error.to_string())
    }
}
impl From<ProduceError> for Failure {
    fn from(error: ProduceError) -> Self {
        Self::from_code(error.code, &error.to_string())
    }
}
impl From<ConsumeError> for Failure {
    fn from(error: ConsumeError) -> Self {
        let message = match &error {
            // The library's message offers a reset policy, which no command has.
            ConsumeError::OffsetOutOfRange { topic, partition, position, start, end } => {
                describe_out_of_range(topic, *partition, *position, *start, *end)
            }
            other => other.to_string(),
        };
        Self::from_code(error.code(), &message)
    }
}
impl From<MeasurementError> for Failure {
    fn from(error: MeasurementError) -> Self {
        match error {
            MeasurementError::Setting(error) => Self::usage(error),
            MeasurementError::Produce(error) => error.into(),
            MeasurementError::Consume(error) => error.into(),
            MeasurementError::Flush(error) => Self::from_code(error.first.code, &error.to_string()),
            MeasurementError::Silence { .. } | MeasurementError::Task(_) => Self::failed(error),
        }
    }
}
impl From<CommitError> for Failure {
    fn from(error: CommitError) -> Self {
        Self::from_code(error.code, &error.to_string())
    }
}

/// Says which offsets a partition has, after `asked`, which it does not have. `end` is the offset after its last
/// record.
fn describe_out_of_range(topic: &str, partition: PartitionId, asked: Offset, start: Offset, end: Offset) -> String {
    let there = match end.get() - 1 {
        last if last < start.get() => format!("is empty (end offset {end})"),
        last => format!("has offsets {start} to {last} (end offset {end})"),
    };
    format!("read topic {topic:?}: offset {asked} is out of range; partition {partition} {there}")
}

/// Runs an asynchronous command on a runtime of its own.
pub fn block_on<T>(future: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    block_on_boxed(Box::pin(future))
}

/// With a trait object, the runtime is not compiled again for each command.
fn block_on_boxed<T>(future: futures::future::LocalBoxFuture<'_, Outcome<T>>) -> Outcome<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(std::thread::available_parallelism().map_or(1, usize::from))
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("can't start the runtime: {error}")))?;
    let result = runtime.block_on(future);
    // A thread that still waits for standard input must not keep the command from ending.
    runtime.shutdown_background();
    result
}

/// Makes SIGINT and SIGTERM end a command that may run forever.
///
/// Usually these signals end a process without any help. But the kernel does not deliver them to the first process of a
/// container (process id 1) unless that has a handler for them.
pub async fn run_until_signal<T>(command: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    if std::process::id() != 1 {
        return command.await;
    }
    let mut end = EndSignal::new()?;
    tokio::select! {
        biased;
        result = command => result,
        () = end.wait() => Err(Failure::failed("interrupted by a signal")),
    }
}

/// Parses the name of a user. Rejects `User:alice`, which is how ACLs name the user `alice`.
pub fn parse_user_name(text: &str) -> Result<String, String> {
    match text.strip_prefix("User:") {
        Some(name) => Err(format!("write {name}; only ACLs put \"User:\" before the name")),
        None => Ok(text.to_owned()),
    }
}

/// Parses the name of a user who authenticates with a password.
pub fn parse_password_user(text: &str) -> Result<String, String> {
    let name = parse_user_name(text)?;
    if name.contains(':') {
        return Err("must not contain a colon, because gRPC clients send NAME:PASSWORD (RFC 7617)".to_owned());
    }
    let principal = highwater_client::Principal::user(&name);
    if let Some(meaning) = principal.reserved_for() {
        return Err(format!("stands for {meaning}; choose another name"));
    }
    principal.check().map_err(|why| format!("not a valid ACL principal: {why}"))?;
    Ok(name)
}

/// Parses a time above 0: seconds, as in `10` or `0.5`, or a whole number with a unit, as in `500ms`.
pub fn parse_seconds(text: &str) -> Result<Duration, String> {
    let seconds = || Duration::try_from_secs_f64(text.parse().ok()?).ok();
    let duration = units::milliseconds(text).map(Duration::from_millis).or_else(seconds);
    duration.filter(|duration| !duration.is_zero()).ok_or_else(|| {
        "must be a positive duration: seconds, as in 10 or 0.5, or with a unit, as in 500ms, 2m or 1h".to_owned()
    })
}

/// Parses a size in bytes, as in `1024` or `64KiB`. Fails if it does not fit into `T`.
pub fn parse_size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    T::try_from(highwater_settings::parse_size(text)?).map_err(|_| format!("{text} is too large"))
}

/// Returns a parser that works as [`parse_size`], and rejects sizes outside of `bounds`.
pub fn size_within(
    bounds: std::ops::RangeInclusive<u32>,
) -> impl Fn(&str) -> Result<u32, String> + Clone + Send + Sync + 'static {
    move |text| {
        let size = parse_size(text)?;
        let rejected = || format!("must be from {} to {} bytes", bounds.start(), bounds.end());
        if bounds.contains(&size) { Ok(size) } else { Err(rejected()) }
    }
}

/// Parses `NAME=VALUE` of a topic config. A time or a size may have a unit: `retention.ms=7d` gives the value
/// `604800000`.
pub fn parse_topic_config(text: &str) -> Result<(String, String), String> {
    let (name, value) = parse_pair(text)?;
    let value = units::in_unit_of_key(&name, value.trim());
    let is_digit = |c: char| c.is_ascii_digit();
    let has_unknown_unit = value.starts_with(is_digit) && !value.chars().all(is_digit);
    let expected = match name.rsplit('.').next() {
        Some("ms") => Some("milliseconds, or a duration as in 30s, 15m, 12h or 7d"),
        Some("bytes") => Some("bytes, or a size as in 64KiB or 10GiB"),
        _ => None,
    };
    match expected.filter(|_| has_unknown_unit) {
        Some(expected) => Err(format!("{name} must be a number of {expected}, not {value:?}")),
        None => Ok((name, value)),
    }
}

/// Parses `NAME=VALUE` of a server's setting, and returns the value as TOML. A value that is not valid TOML is taken
/// for text: `west` gives `"west"`.
pub fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = parse_pair(text)?;
    let is_toml = toml::from_str::<toml::Table>(&format!("value = {value}")).is_ok();
    let value = if is_toml { value } else { toml::Value::String(value).to_string() };
    Ok((name, value))
}

/// Splits `NAME=VALUE` at the first `=`. The name must not be empty.
pub fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("must be NAME=VALUE".to_owned()),
    }
}

/// Parses a separator as it is written on a command line: `\t` stands for a tab, and `\0` for a zero byte.
pub fn parse_separator(text: &str) -> Result<String, String> {
    let text = text.replace("\\t", "\t").replace("\\0", "\0");
    if text.is_empty() { Err("must not be empty".to_owned()) } else { Ok(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_a_port_gets_the_default_port() {
        assert_eq!(add_default_port("localhost, 10.0.0.1,a:1,[::1]"), "localhost:9092,10.0.0.1:9092,a:1,[::1]:9092");
        for unchanged in ["", "a:1,", "[::1]:1", "9092"] {
            assert_eq!(add_default_port(unchanged), unchanged);
        }
    }

    #[test]
    fn times_may_have_a_fraction_but_must_be_above_zero() {
        assert_eq!(parse_seconds("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_seconds("3s"), Ok(Duration::from_secs(3)));
        assert_eq!(parse_seconds("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_seconds("2m"), Ok(Duration::from_secs(120)));
        for bad in ["", "0", "0s", "-1", "x", "1e99", "NaN", "5 apples"] {
            assert!(parse_seconds(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_offset_that_is_not_there_gets_a_list_of_those_that_are() {
        let failure = |start, end| {
            let [position, start, end] = [500, start, end].map(Offset::new);
            let topic = "t".to_owned();
            let partition = PartitionId::new(3);
            Failure::from(ConsumeError::OffsetOutOfRange { topic, partition, position, start, end }).to_string()
        };
        let asked = "read topic \"t\": offset 500 is out of range; partition 3";
        assert_eq!(failure(20, 100), format!("{asked} has offsets 20 to 99 (end offset 100)"));
        assert_eq!(failure(100, 100), format!("{asked} is empty (end offset 100)"));
    }

    #[test]
    fn the_name_of_a_user_is_not_that_of_a_principal() {
        assert_eq!(parse_user_name("alice"), Ok("alice".to_owned()));
        assert!(parse_user_name("User:alice").is_err());
        assert_eq!(parse_password_user("alice"), Ok("alice".to_owned()));
        for wrong in ["User:alice", "team:alice", "alice*", "alice ", "*", "ANONYMOUS"] {
            assert!(parse_password_user(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn configs_take_units_and_settings_take_text_without_quotes() {
        let pair = |name: &str, value: &str| Ok((name.to_owned(), value.to_owned()));
        assert_eq!(parse_topic_config("retention.ms=7d"), pair("retention.ms", "604800000"));
        assert_eq!(parse_topic_config("local.retention.ms=1h"), pair("local.retention.ms", "3600000"));
        assert_eq!(parse_topic_config("retention.ms=-1"), pair("retention.ms", "-1"));
        assert!(parse_topic_config("retention.ms=7days").is_err_and(|error| error.contains("12h or 7d")));
        assert!(parse_topic_config("retention.bytes=1gb").is_err_and(|error| error.contains("10GiB")));
        assert_eq!(parse_setting("broker.idle_ms=5"), pair("broker.idle_ms", "5"));
        assert_eq!(parse_setting("broker.rack=west"), pair("broker.rack", "\"west\""));
        assert_eq!(parse_setting("broker.idle_ms=7d"), pair("broker.idle_ms", "\"7d\""));
        assert_eq!(parse_size::<u32>("1KiB"), Ok(1024));
        assert!(parse_size::<u32>("4GiB").is_err() && parse_size::<u32>("1kb").is_err());
    }
}
