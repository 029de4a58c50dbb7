//! Background tasks of the request layer, and those that connect the replicas with the controllers. Each ends when the
//! broker stops.

pub(crate) mod carry_proposals;
pub(crate) mod close_old_connections;
pub(crate) mod commit_tiers;
pub(crate) mod confirm_copies;
pub(crate) mod follow_access;
pub(crate) mod follow_metadata;
pub(crate) mod measure;
pub(crate) mod ping_brokers;
pub(crate) mod purge_tiers;
pub(crate) mod renew_lease;
pub(crate) mod report_disks;
pub(crate) mod report_traffic;
pub(crate) mod watch_delays;
