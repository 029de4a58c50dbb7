//! The settings of a server.
//!
//! `table.rs` has an entry for each setting. Everything else follows from the entry: the setting's field in [`Config`],
//! its default, its key in the configuration file, its flag, its environment variable, the check of its value, and its
//! line in `docs/reference/settings.md`. To add a setting, add an entry.

#[macro_use]
mod setting;
mod addresses;
mod config;
mod ledger;
mod per_listener;
mod table;
mod unit;
mod values;

pub use addresses::{ConsoleAddress, Listeners, Voters};
pub use config::{CONSOLE_PORT, replication_factor_with};
pub use highwater_types::DEFAULT_REPLICATION_FACTOR;
pub use ledger::{
    COMPACTION_KEY_BYTES, CONNECTION_BYTES, ControllerMemory, FETCH_PARTITION_BYTES, LEDGER, MemoryBudget, PARTS,
    PRODUCER_BYTES, RESERVE, SHARE_PARTITION_BYTES,
};
pub use per_listener::PerListener;
pub use setting::Setting;
pub use table::{
    BrokerSettings, Config, ConsoleSettings, ControllerSettings, GatewayLimits, KafkaSettings, Limits, LogSettings,
    MirrorSettings, NodeSettings, SECTIONS, SETTINGS, SecuritySettings, TierSettings, TracingSettings,
};
pub use unit::parse_size;
pub use values::{
    ClientAuthMode, ClusterTls, ListenerProtocols, LogFilter, LogFormat, Ratio, RawValue, Role, Roles,
    SecurityProtocol, SettingValue,
};
