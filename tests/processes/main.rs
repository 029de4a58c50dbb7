//! Tests of a cluster of real processes, which are killed, paused and restarted. The oracle checks the guarantees.
//!
//! Each test starts its own cluster. `common::cluster_permit` limits how many run at a time.

mod audit;
mod cli;
mod cli_files;
mod cli_habits;
mod cli_insight;
mod cli_queues;
mod cli_records;
mod common;
mod contexts;
mod controllers;
mod data_dirs;
mod divergence;
mod failover;
mod findings;
mod groups;
mod grpc_clients;
mod isr;
mod kafka;
mod kafka_admin;
mod kafka_both_protocols;
mod kafka_client;
mod kafka_fetch;
mod kafka_quotas;
mod kafka_share;
mod kafka_versions;
mod local_cluster;
mod metrics;
mod min_insync;
mod moved_topic;
mod one_server;
mod permissions;
mod quickstart;
mod readiness;
mod reassignment;
mod recovery;
mod restart;
mod security;
mod security_rollout;
mod transactions;
mod unidentified;
mod users;
