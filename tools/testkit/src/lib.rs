//! Tools for tests of a whole cluster: workloads, a history of what clients did and saw, an oracle that checks the
//! history against the guarantees, and faults that follow from a seed.

pub mod chaos;
pub mod exposition;
pub mod grpc_connection;
pub mod history;
pub mod kafka;
pub mod oracle;
pub mod rng;
pub mod shrink;
pub mod workloads;

pub use highwater_local_cluster as local_cluster;
pub use highwater_record::partition_for_key;
pub use highwater_storage::sim;
pub use history::{Event, History, RecordId};
pub use local_cluster::{ClusterError, Directory, LocalCluster, LocalClusterConfig, NodeId, proxy};
