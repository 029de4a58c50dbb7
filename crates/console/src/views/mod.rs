//! The HTML of the pages. The templates take plain data, so tests need no cluster.

pub mod access;
pub mod brokers;
pub mod charts;
pub mod clients;
pub mod columns;
pub mod events;
pub mod forms;
pub mod groups;
pub mod mirrors;
pub mod overview;
pub mod parts;
pub mod preview;
pub mod queue;
pub mod queues;
pub mod record;
pub mod records;
pub mod topic;
pub mod topics;
pub mod transactions;
