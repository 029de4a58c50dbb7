//! `highwater cluster config`: the configs of the whole cluster.

use std::time::Duration;

use clap::{Args, Subcommand};
use highwater_client::{ClusterAlteration, ClusterConfigEntry};
use highwater_types::words::count;
use highwater_types::{cluster_config, utc};
use serde_json::json;

use crate::args::{ConnectArgs, parse_seconds, parse_topic_config};
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_table, print_message};
use crate::prompt;

/// Manage dynamic cluster configs: topic defaults, automatic topic creation and log level.
#[derive(Debug, Subcommand)]
pub enum Config {
    /// Show cluster configs.
    #[command(after_help = "\
Examples:
  highwater cluster config get
  highwater cluster config get log.retention.ms")]
    Get {
        /// Config names. [default: all]
        #[arg(value_parser = parse_key, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Set cluster configs. A default also applies to existing topics that do not set the config themselves.
    #[command(after_help = "\
Examples:
  highwater cluster config set log.retention.ms=30d auto.create.topics.enable=true
  highwater cluster config set log.level=debug --for 5m")]
    Set {
        /// Configs to set.
        #[arg(required = true, value_parser = parse_assignment, value_name = "NAME=VALUE")]
        configs: Vec<(String, String)>,
        /// Revert log.level after this duration, at most 1d. [default: 15m]
        #[arg(long = "for", value_parser = parse_seconds, value_name = "TIME")]
        revert_after: Option<Duration>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Reset cluster configs to their defaults.
    #[command(after_help = "\
Example:
  highwater cluster config unset log.retention.ms --dry-run")]
    Unset {
        /// Config names.
        #[arg(required = true, value_parser = parse_key, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// List the affected topics without applying the change.
    #[arg(long)]
    dry_run: bool,
    /// Skip confirmation of changes that can delete records.
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn parse_key(key: &str) -> Result<String, String> {
    cluster_config::check_key(key).map(|()| key.to_owned())
}

fn parse_assignment(text: &str) -> Result<(String, String), String> {
    if !text.contains('=') {
        return Err("expected NAME=VALUE, such as log.retention.ms=30d".to_owned());
    }
    let (key, value) = parse_topic_config(text)?;
    cluster_config::normalize(&key, &value).map(|value| (key, value))
}

impl Config {
    pub async fn run(self) -> Outcome {
        match self {
            Self::Get { names, output, connect } => {
                let mut configs = connect.connect().await?.admin().describe_cluster_configs().await?;
                configs.retain(|config| names.is_empty() || names.contains(&config.key));
                let document = |config: &ClusterConfigEntry| {
                    json!({
                        "name": config.key,
                        "value": config.value,
                        "overridden": config.overridden,
                        "reverts_at": config.reverts_at
                    })
                };
                output.print(&configs.iter().map(document).collect::<Vec<_>>(), |_| {
                    format_table(&["config", "value", "source", "description"], configs.iter().map(row))
                })
            }
            Self::Set { mut configs, revert_after, change } => {
                configs.sort();
                if let Some(twice) = configs.windows(2).find(|pair| pair[0].0 == pair[1].0) {
                    return Err(Failure::usage(format!("{} is given twice", twice[0].0)));
                }
                change.apply(ClusterAlteration::default().set(configs).revert_after(revert_after)).await
            }
            Self::Unset { names, change } => change.apply(ClusterAlteration::default().unset(names)).await,
        }
    }
}

fn row(config: &ClusterConfigEntry) -> Vec<String> {
    let source = match config.reverts_at {
        Some(at) => format!("cluster, until {}", utc::format(at.get())),
        None if config.overridden => "cluster".to_owned(),
        None => "default".to_owned(),
    };
    vec![config.key.clone(), config.value.clone(), source, config.help.clone()]
}

impl ChangeArgs {
    async fn apply(self, change: ClusterAlteration) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let mut topics = admin.alter_cluster_configs(change.clone().validate_only(true).accept_deletion(true)).await?;
        let losing = topics.iter().filter(|topic| topic.may_lose_records).count();
        if losing > 0 || (self.dry_run && !topics.is_empty()) {
            let effect =
                |may_lose| if may_lose { "can delete records" } else { "retention is not shortened" }.to_owned();
            let rows = topics.iter().map(|topic| vec![topic.name.clone(), effect(topic.may_lose_records)]);
            print_message(format_table(&["topic", "effect"], rows));
        }
        if !self.dry_run {
            if losing > 0 && !self.yes {
                prompt::confirm(&format!("This can delete records of {}.", count(losing, "topic")))?;
            }
            topics = admin.alter_cluster_configs(change.accept_deletion(losing > 0)).await?;
        }
        let listed = topics.iter().map(|topic| json!({"name": topic.name, "may_lose_records": topic.may_lose_records}));
        self.output.print(&json!({"dry_run": self.dry_run, "topics": listed.collect::<Vec<_>>()}), |_| {
            let done = if self.dry_run { "nothing was changed (--dry-run)" } else { "cluster configs changed" };
            format!("{done}; {} affected", count(topics.len(), "topic"))
        })
    }
}
