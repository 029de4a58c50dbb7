//! The tables of the pages about topic, group and cluster configs are generated from the rows of these configs.

use highwater_markdown::{assert_tables_up_to_date, table};
use highwater_types::cluster_config::{CLUSTER_CONFIG_KEYS, defaults_for};
use highwater_types::share::GROUP_CONFIG_KEYS;
use highwater_types::{ConfigKeyInfo, ConfigSupport, KAFKA_TOPIC_CONFIGS, ValueTranslation};

fn code(text: &str) -> String {
    format!("`{text}`")
}

#[test]
fn the_documentation_has_all_topic_configs() {
    let rows = KAFKA_TOPIC_CONFIGS.iter().map(|info| {
        let (support, note) = match info.support {
            ConfigSupport::Honoured if info.values == ValueTranslation::LargestIsNone => {
                ("honoured", format!("no limit: `{}` {}", i64::MAX, info.remark))
            }
            ConfigSupport::Honoured => ("honoured", info.remark.to_owned()),
            ConfigSupport::Noted | ConfigSupport::Obsolete => ("noted", info.help.to_owned()),
        };
        [code(info.key), support.to_owned(), note]
    });
    let table = table(["config", "support", "note"], rows);
    assert_tables_up_to_date("topic-configs.md", [("Topic configs, by Kafka's names", table)]);
}

#[test]
fn the_documentation_has_all_group_configs() {
    let rows = GROUP_CONFIG_KEYS.iter().map(|info| {
        let default = if info.default.is_empty() { "none".to_owned() } else { code(info.default) };
        [code(info.key), default, info.allowed.to_owned(), info.help.to_owned()]
    });
    let table = table(["config", "default", "allowed values", "what it means"], rows);
    assert_tables_up_to_date("group-configs.md", [("Group configs", table)]);
}

#[test]
fn the_documentation_has_all_cluster_configs() {
    let own = CLUSTER_CONFIG_KEYS.iter().map(|info| [code(info.key), info.remark.to_owned()]);
    let defaults = |configs: &[ConfigKeyInfo]| {
        let mut rows = Vec::from_iter(defaults_for(configs).map(|(key, info)| [code(key), code(info.key)]));
        rows.sort();
        table(["config", "default of"], rows)
    };
    let tables = [
        ("Cluster configs", table(["config", "effect"], own)),
        ("Defaults for topics", defaults(&KAFKA_TOPIC_CONFIGS)),
        ("Defaults for queues", defaults(GROUP_CONFIG_KEYS)),
    ];
    assert_tables_up_to_date("cluster-configs.md", tables);
}
