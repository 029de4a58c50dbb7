//! Lists a broker's settings under Kafka's names, for Kafka's tools. The settings are read from a file when the broker
//! starts, and can't be changed at run time.

use highwater_broker::{BrokerConfig, ListenerConfig};
use highwater_coordination::group::IDLE_TIME_MIN;
use highwater_settings::{KafkaSettings, Setting};
use highwater_types::{ConfigType, HostPort};

/// A setting of a broker under its name in Kafka.
pub(super) struct BrokerSetting {
    pub key: &'static str,
    pub value: String,
    pub is_default: bool,
    pub config_type: ConfigType,
    /// The name of the setting in Highwater's configuration file, or a description.
    pub documentation: &'static str,
}

type Get = fn(&BrokerConfig, &KafkaSettings) -> String;

/// Settings of the broker itself: Kafka's name, type, documentation, and a function that returns the value.
const SETTINGS: &[(&str, ConfigType, &str, Get)] = {
    use ConfigType::{Boolean, Int, List, Long, String as Text};
    &[
        ("advertised.listeners", List, "kafka.advertised_listeners", |broker, _| {
            listeners(broker, |it| it.advertised.as_ref().unwrap_or(&it.listen))
        }),
        ("broker.id", Int, "broker.id", |broker, _| broker.settings.id.to_string()),
        ("broker.rack", Text, "broker.rack", |broker, _| broker.settings.rack.clone().unwrap_or_default()),
        ("connections.max.idle.ms", Long, "kafka.idle_ms", |_, kafka| kafka.idle_ms.to_string()),
        ("delete.topic.enable", Boolean, "topics can be deleted", |_, _| true.to_string()),
        ("fetch.max.bytes", Int, "limits.fetch_bytes_max", |broker, _| broker.limits.fetch_bytes_max.to_string()),
        ("group.consumer.heartbeat.interval.ms", Int, "broker.group_heartbeat_interval_ms", |broker, _| {
            broker.settings.group_heartbeat_interval_ms.to_string()
        }),
        ("group.consumer.session.timeout.ms", Int, "broker.group_session_timeout_ms", |broker, _| {
            broker.settings.group_session_timeout_ms.to_string()
        }),
        ("group.initial.rebalance.delay.ms", Int, "broker.group_initial_rebalance_delay_ms", |broker, _| {
            broker.settings.group_initial_rebalance_delay_ms.to_string()
        }),
        ("group.max.session.timeout.ms", Int, "broker.group_classic_session_timeout_max_ms", |broker, _| {
            broker.settings.group_classic_session_timeout_max_ms.to_string()
        }),
        ("group.max.size", Int, "broker.group_members_max", |broker, _| broker.settings.group_members_max.to_string()),
        ("group.min.session.timeout.ms", Int, "broker.group_classic_session_timeout_min_ms", |broker, _| {
            broker.settings.group_classic_session_timeout_min_ms.to_string()
        }),
        ("listeners", List, "kafka.listeners", |broker, _| listeners(broker, |it| &it.listen)),
        ("log.dirs", List, "broker.data_dirs", |broker, _| {
            let dirs = broker.settings.data_dirs.iter().map(|dir| dir.display().to_string());
            dirs.collect::<Vec<_>>().join(",")
        }),
        ("log.retention.check.interval.ms", Long, "broker.retention_interval_ms", |broker, _| {
            broker.settings.retention_interval_ms.to_string()
        }),
        ("max.connections", Int, "limits.connections_max", |broker, _| broker.limits.connections_max.to_string()),
        ("max.connections.per.ip", Int, "limits.connections_per_address_max", |broker, _| {
            broker.limits.connections_per_address_max.to_string()
        }),
        ("node.id", Int, "broker.id", |broker, _| broker.settings.id.to_string()),
        ("offset.metadata.max.bytes", Int, "broker.offset_metadata_bytes_max", |broker, _| {
            broker.settings.offset_metadata_bytes_max.to_string()
        }),
        ("offsets.retention.minutes", Int, "broker.offsets_retention_ms", |broker, _| {
            let explicit = Some(broker.settings.offsets_retention_ms).filter(|ms| *ms > 0);
            // Kafka has no value for "as long as there is room", so this is the least time for which offsets stay.
            explicit.map_or(IDLE_TIME_MIN.as_secs() / 60, |ms| ms / 60_000).to_string()
        }),
        ("offsets.topic.num.partitions", Int, "broker.offsets_topic_partitions", |broker, _| {
            broker.settings.offsets_topic_partitions.to_string()
        }),
        ("offsets.topic.replication.factor", Int, "broker.internal_topics_replication_factor", |broker, _| {
            broker.settings.internal_topics_replication_factor.to_string()
        }),
        ("replica.lag.time.max.ms", Long, "broker.replica_lag_time_max_ms", |broker, _| {
            broker.settings.replica_lag_time_max_ms.to_string()
        }),
        ("socket.request.max.bytes", Int, "kafka.request_bytes_max", |_, kafka| kafka.request_bytes_max.to_string()),
        ("transaction.max.timeout.ms", Int, "broker.transaction_timeout_max_ms", |broker, _| {
            broker.settings.transaction_timeout_max_ms.to_string()
        }),
        ("transaction.state.log.num.partitions", Int, "broker.transaction_topic_partitions", |broker, _| {
            broker.settings.transaction_topic_partitions.to_string()
        }),
        ("transaction.state.log.replication.factor", Int, "broker.internal_topics_replication_factor", |broker, _| {
            broker.settings.internal_topics_replication_factor.to_string()
        }),
        ("transactional.id.expiration.ms", Int, "broker.transactional_id_expiration_ms", |broker, _| {
            broker.settings.transactional_id_expiration_ms.to_string()
        }),
    ]
};

/// The default size of new topics, which is in the configuration of the controllers: Kafka's name, and the setting.
const REPLICATION_FACTOR: (&str, &str) = ("default.replication.factor", "controller.default_replication_factor");
const PARTITIONS: (&str, &str) = ("num.partitions", "controller.default_partitions");

/// Returns the setting that has the effect of Kafka's broker config `key`. Its unit may differ.
pub fn setting_of_broker_config(key: &str) -> Option<&'static Setting> {
    let mut names = SETTINGS.iter().map(|&(key, _, name, _)| (key, name)).chain([REPLICATION_FACTOR, PARTITIONS]);
    let (_, name) = names.find(|(known, _)| *known == key)?;
    highwater_settings::SETTINGS.iter().find(|setting| setting.name == name)
}

/// Formats listeners as Kafka does, such as `EXTERNAL://0.0.0.0:9092`. `at` returns the address to show.
fn listeners(broker: &BrokerConfig, at: fn(&ListenerConfig) -> &HostPort) -> String {
    let formatted = broker.listeners.iter().map(|listener| format!("{}://{}", listener.name, at(listener)));
    formatted.collect::<Vec<_>>().join(",")
}

/// Returns all settings of a broker that Kafka has a name for, sorted by name.
pub(super) fn describe(broker: &BrokerConfig, kafka: &KafkaSettings) -> Vec<BrokerSetting> {
    let broker_default = BrokerConfig::default();
    let kafka_default = KafkaSettings::default();
    let own = SETTINGS.iter().map(|&(key, config_type, documentation, get)| {
        let value = get(broker, kafka);
        // Ids have no default, even if the value happens to be that of `BrokerConfig::default`.
        let is_default = !key.ends_with(".id") && value == get(&broker_default, &kafka_default);
        BrokerSetting { key, value, is_default, config_type, documentation }
    });
    own.collect()
}

#[cfg(test)]
mod tests {
    use highwater_settings::BrokerSettings;
    use highwater_types::BrokerId;

    use super::*;

    #[test]
    fn settings_are_listed_under_the_names_of_kafka_with_their_values() {
        let listener = |name: &str, advertised| ListenerConfig {
            name: name.to_owned(),
            listen: HostPort::new("0.0.0.0", 9094),
            advertised,
        };
        let broker = BrokerConfig {
            settings: BrokerSettings { id: BrokerId::new(7), ..BrokerSettings::default() },
            listeners: vec![listener("A", None), listener("B", Some(HostPort::new("b.example", 1)))],
            ..BrokerConfig::default()
        };
        let kafka = KafkaSettings::default();
        let settings = describe(&broker, &kafka);
        let setting = |key: &str| {
            settings
                .iter()
                .find(|setting| setting.key == key)
                .map(|setting| (setting.value.as_str(), setting.is_default))
        };
        assert_eq!(setting("node.id"), Some(("7", false)));
        assert_eq!(setting("listeners"), Some(("A://0.0.0.0:9094,B://0.0.0.0:9094", false)));
        assert_eq!(setting("advertised.listeners"), Some(("A://0.0.0.0:9094,B://b.example:1", false)));
        assert_eq!(setting("replica.lag.time.max.ms"), Some(("10000", true)));
        assert_eq!(setting("group.min.session.timeout.ms"), Some(("6000", true)));
        assert_eq!(setting("connections.max.idle.ms"), Some(("600000", true)));
        assert!(settings.is_sorted_by(|one, next| one.key < next.key));
    }
}
