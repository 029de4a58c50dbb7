//! The rules of the metadata, from commands to records. Numbers such as T43 refer to `docs/internals/traps.md`.
#![allow(clippy::unwrap_used)]

mod access;
mod backups;
mod balance;
mod brokers;
mod cluster;
mod cluster_configs;
mod comparison;
mod data_dirs;
mod descriptors;
mod emptied_logs;
mod events;
mod features;
mod group_configs;
mod history;
mod invariants;
mod left_behind;
mod log_search;
mod mirrors;
mod partitions;
mod placement;
mod possible_truncation;
mod reassign;
mod refetch;
mod restored;
mod shares;
mod tiers;
