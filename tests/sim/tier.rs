//! The choices of a seed for tiered storage. All sizes and times are so small that a run has many objects, and that
//! most of its records are soon only in the bucket.

use std::time::Duration;

use highwater_client::NewTopic;
use highwater_settings::TierSettings;

use crate::rng::Rng;

/// The configs of a compacted topic in a tiered run.
pub const BACKED_UP: &[(&str, &str)] = &[("backup.enable", "true")];

/// Draws the settings of all brokers.
pub fn settings(seed: u64) -> TierSettings {
    let rng = Rng::new(seed, "tier settings");
    TierSettings {
        object_bytes: rng.pick(&[4 << 10, 16 << 10, 1 << 20]),
        upload_interval_ms: rng.pick(&[300, 1_000, 1_000, 3_000]),
        cache_bytes: rng.pick(&[256 << 10, 16 << 20]),
        delete_delay_ms: rng.pick(&[200, 2_000]),
        deleted_topics_keep_ms: 3_000,
        catalog_interval_ms: rng.pick(&[1_000, 3_000]),
        snapshot_interval_ms: 3_000,
        ..TierSettings::default()
    }
}

/// Draws the time that a call to the bucket takes without a fault.
pub fn latency(seed: u64) -> Duration {
    Duration::from_millis(Rng::new(seed, "bucket latency").pick(&[1, 10, 30]))
}

/// Draws the configs that make a topic tiered. The local retention is below the total retention of every workload.
pub fn topic_configs(seed: u64, name: &str) -> Vec<(&'static str, &'static str)> {
    let rng = Rng::new(seed, &format!("tier of {name}"));
    let local_retention = rng.pick(&[
        ("local.retention.ms", "500"),
        ("local.retention.ms", "2000"),
        ("local.retention.bytes", "4096"),
        ("local.retention.bytes", "16384"),
        // The value -2 means the total retention. Only such logs have old segments for faults to corrupt.
        ("local.retention.ms", "-2"),
    ]);
    vec![("remote.storage.enable", "true"), local_retention, ("segment.ms", rng.pick(&["1000", "2000"]))]
}

/// Returns the topic with a tier, or with backups if it is compacted.
pub fn configure(seed: u64, topic: NewTopic, name: &str, is_compacted: bool) -> NewTopic {
    let configs = if is_compacted { BACKED_UP.to_vec() } else { topic_configs(seed, name) };
    configs.into_iter().fold(topic, |topic, (key, value)| topic.config(key, value))
}
