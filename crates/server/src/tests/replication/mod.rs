//! Tests with several brokers in one process, over gRPC on the loopback interface, each on a simulated disk. The test
//! plays the controller.

mod cluster;
mod compaction;
mod follower;
mod read_back;
mod refetch;
mod repair;
mod session;
