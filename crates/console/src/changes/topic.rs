//! Creates, changes and deletes topics.

use std::collections::BTreeMap;

use highwater_broker::requests::{AlterTopic, CreateTopic, PartitionQuota, TopicToDelete};
use highwater_metadata::TopicState;
use highwater_security::Operation;
use highwater_types::shell::quote;
use highwater_types::units::{format_bytes, format_rate, in_unit_of_key};
use highwater_types::words::{count, join};
use highwater_types::{RequestError, TOPIC_CONFIG_KEYS};

use super::{Applied, Change, Done, parse_pairs};
use crate::context::{PageContext, ViewerPermissions as _};
use crate::page::Tab;
use crate::params::Params;
use crate::problem::Problem;
use crate::views::preview::{Preview, comparison, facts};

/// The configs that decide how many records a topic retains.
const RETENTION_CONFIGS: [&str; 4] =
    ["cleanup.policy", "remote.log.delete.on.disable", "retention.bytes", "retention.ms"];

/// Returns the broker's requests about topics, with the viewer's quota `controller_mutation_rate`.
fn requests(context: &PageContext) -> PartitionQuota<'_> {
    let api = context.api();
    PartitionQuota::new(&api.admin, &api.clock, api.quotas.client(&context.caller, ""), true)
}

/// Parses a number above 0. An empty field gives 0, which requests take for the default or for no change.
fn parse_count(form: &Params, name: &str) -> Result<u32, Problem> {
    let text = form.get(name);
    let number = if text.is_empty() { Some(0) } else { text.parse().ok().filter(|number| *number > 0) };
    number.ok_or_else(|| Problem::bad_entry(format!("Invalid number of {name} {text:?}: expected a positive integer.")))
}

/// Returns the path of a topic's page, or of the list. `Create` and `AlterConfigs` do not include the permission to see
/// it.
fn page_of(context: &PageContext, topic: &str) -> String {
    if context.sees_topic(topic) { format!("/topics/{topic}") } else { "/topics".to_owned() }
}

fn config_flags(configs: &BTreeMap<String, String>) -> String {
    configs.iter().map(|(key, value)| format!(" --config {}", quote(&format!("{key}={value}")))).collect()
}

pub struct Create(CreateTopic);

impl Change for Create {
    const PATH: &'static str = "/topic/create";

    fn parse(form: &Params) -> Result<Self, Problem> {
        let configs = parse_pairs(form.get("configs"))?.into_iter();
        Ok(Self(CreateTopic {
            name: form.get("topic").to_owned(),
            partitions: parse_count(form, "partitions")?,
            replication_factor: parse_count(form, "replicas")?,
            configs: configs.map(|(key, value)| (key.clone(), in_unit_of_key(&key, &value))).collect(),
            ..CreateTopic::default()
        }))
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        context.access().check_cluster_or_topic(&context.caller, Operation::Create, &self.0.name)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let trial = CreateTopic { validate_only: true, ..self.0.clone() };
        let topic = requests(context).create_topic(&context.caller, trial).await?;
        let name = &topic.name;
        let partitions = topic.partitions.len();
        let replicas = topic.replication_factor();
        let sizes = [("Partitions", partitions.to_string()), ("Replication factor", replicas.to_string())];
        let configs = self.0.configs.iter().map(|(key, value)| (key.as_str(), value.clone()));
        let flags =
            format!("--partitions {partitions} --replication-factor {replicas}{}", config_flags(&self.0.configs));
        Ok(Preview::new(Tab::Topics, format!("Create topic {name}?"), "Create topic", "/topics")
            .body(facts(sizes.into_iter().chain(configs)))
            .warn_if(replicas == 1, "With one replica, the records do not survive the loss of a disk.")
            .warn_if(
                topic.config().needs_all_replicas(replicas),
                "min.insync.replicas requires all replicas: writes with acks=all are rejected while a broker restarts.",
            )
            .command(format!("highwater topic create {name} {flags}")))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        let name = requests(context).create_topic(&context.caller, self.0).await?.name;
        Ok(Applied(Done::TopicCreated, page_of(context, name.as_str())))
    }
}

pub struct Alter(AlterTopic);

impl Alter {
    fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.set_configs.keys().chain(&self.0.unset_configs)
    }
}

fn config_value(topic: &TopicState, key: &str) -> String {
    let default =
        || TOPIC_CONFIG_KEYS.iter().find(|info| info.key == key).map(|it| format!("{} (default)", it.default));
    topic.configs.get(key).cloned().or_else(default).unwrap_or_default()
}

impl Change for Alter {
    const PATH: &'static str = "/topic/alter";

    fn parse(form: &Params) -> Result<Self, Problem> {
        let partitions = parse_count(form, "partitions")?;
        let mut change = AlterTopic { name: form.get("topic").to_owned(), partitions, ..AlterTopic::default() };
        match (form.get("config"), form.get("value")) {
            ("", _) if partitions == 0 => return Err(Problem::bad_entry("No change specified.")),
            ("", _) => {}
            (key, "") => change.unset_configs.extend([key.to_owned()]),
            (key, value) => change.set_configs.extend([(key.to_owned(), in_unit_of_key(key, value))]),
        }
        Ok(Self(change))
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        let check = |operation| context.access().check_topic(&context.caller, operation, &self.0.name);
        self.keys().try_for_each(|_| check(Operation::AlterConfigs))?;
        if self.0.partitions == 0 { Ok(()) } else { check(Operation::Alter) }
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let name = &self.0.name;
        let before = context.topic(name)?;
        let trial = AlterTopic { validate_only: true, ..self.0.clone() };
        let after = requests(context).alter_topic(&context.caller, trial).await?;
        let config = |key: &String| (key.clone(), config_value(&before, key), config_value(&after, key));
        let mut rows: Vec<_> = self.keys().map(config).collect();
        let mut command = format!("highwater topic alter {name}{}", config_flags(&self.0.set_configs));
        command.extend(self.0.unset_configs.iter().map(|key| format!(" --unset {}", quote(key))));
        if self.0.partitions != 0 {
            rows.push((
                "Partitions".to_owned(),
                before.partitions.len().to_string(),
                after.partitions.len().to_string(),
            ));
            command.push_str(&format!(" --partitions {}", self.0.partitions));
        }
        let may_delete = self.keys().any(|key| RETENTION_CONFIGS.contains(&key.as_str()));
        let grows = after.partitions.len() > before.partitions.len();
        Ok(Preview::new(Tab::Topics, format!("Update topic {name}?"), "Update topic", format!("/topics/{name}"))
            .body(comparison(rows))
            .warn_if(may_delete, "This can delete records immediately, including unconsumed ones.")
            .warn_if(grows, "Keys will map to different partitions. The partition count can't be decreased.")
            .command(command))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        let topic = requests(context).alter_topic(&context.caller, self.0).await?;
        Ok(Applied(Done::TopicChanged, page_of(context, topic.name.as_str())))
    }
}

pub struct Delete {
    name: String,
    /// The id that the preview has seen. Another topic may have got the name since.
    id: String,
}

impl Change for Delete {
    const PATH: &'static str = "/topic/delete";

    fn parse(form: &Params) -> Result<Self, Problem> {
        Ok(Self { name: form.get("topic").to_owned(), id: form.get("id").to_owned() })
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        context.access().check_cluster_or_topic(&context.caller, Operation::Delete, &self.name)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let name = &self.name;
        let topic = context.topic(name)?;
        let overview = context.overview().await?;
        let reads_it = |group: &&crate::overview::GroupSummary| {
            group.topics.contains(&topic.name) && context.sees_group(group.id.as_str())
        };
        let mut groups: Vec<&str> = overview.groups.iter().filter(reads_it).map(|group| group.id.as_str()).collect();
        let queues = overview.report.queues.iter().filter(|queue| queue.topics().contains(&topic.id));
        groups.extend(queues.map(|queue| queue.group.as_str()).filter(|id| context.sees_group(id)));
        let used = overview.topic(name).filter(|_| context.sees_topic(name)).into_iter().flat_map(|summary| {
            [
                ("Size", format!("{} in {}", format_bytes(summary.size_bytes), count(summary.partitions, "partition"))),
                ("Throughput in", format_rate(summary.traffic.bytes_in)),
                ("Consumer groups", if groups.is_empty() { "none".to_owned() } else { join(&groups) }),
            ]
        });
        Ok(Preview::new(Tab::Topics, format!("Delete topic {name}?"), "Delete topic", format!("/topics/{name}"))
            .body(facts(used))
            .destructive("All of its records are deleted. This can't be undone.")
            .warn_if(
                overview.report.lacks_groups(),
                "A coordinator is not responding, so the list of groups may be incomplete.",
            )
            .pin("id", topic.id.to_string())
            .command(format!("highwater topic delete {name}")))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        let id = context.topic(&self.name)?.id;
        if id.to_string() != self.id {
            return Err(Problem::bad_entry("The topic was recreated after the preview. Nothing was deleted."));
        }
        requests(context).delete_topic(&context.caller, TopicToDelete::Id(id, self.name)).await?;
        Ok(Applied(Done::TopicDeleted, "/topics".to_owned()))
    }
}
