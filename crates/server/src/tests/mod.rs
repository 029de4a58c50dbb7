//! Tests of a broker in one process. Clients use real gRPC, and the disk is simulated.

mod access;
mod classic;
mod connections;
mod coordinator;
mod fetch;
mod follower_reads;
mod group_lag;
mod harness;
mod insight;
mod link;
mod log_moves;
mod metrics;
mod moved;
mod offsets;
mod produce;
mod producers;
mod queue_workers;
mod queues;
mod quotas;
mod replication;
mod roles;
mod slow_clients;
mod storage;
mod traces;
mod transactions;
mod whole;
