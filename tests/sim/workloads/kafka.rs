//! The clients that speak Kafka's protocol: the testkit's suite of stock clients, on the host of the other clients.

use clap::ValueEnum as _;
use highwater_testkit::kafka::Context;
use highwater_testkit::kafka::suite::{self, Suite, SuiteConfig};
use highwater_types::HostPort;

use super::mix::Workload;
use super::{CLIENT, PATIENCE, Workloads};
use crate::cluster::{PORT, brokers};
use crate::tier;

/// Above the numbers of all other writers, readers and members.
const FIRST_NUMBER: u32 = 1_000_000_000;

impl Workload {
    /// The suite's workload of the same name; `None` for a workload that uses gRPC.
    pub fn of_suite(self) -> Option<suite::Workload> {
        self.to_possible_value()?.get_name().parse().ok()
    }
}

impl Workloads {
    pub(super) fn kafka_context(&self) -> Context {
        Context {
            env: self.world.env(CLIENT),
            bootstrap: brokers().into_iter().map(|host| HostPort::new(host, PORT)).collect(),
            sasl: None,
            history: self.history.clone(),
        }
    }

    /// Prepares the workloads of the mix that speak Kafka's protocol.
    pub(super) fn kafka_suite(&self) -> Suite {
        let shape = self.world.swarm.topic("kafka");
        let configs = [("segment.bytes", "4096")].into_iter().chain(shape.configs);
        let mut config = SuiteConfig {
            workloads: self.world.swarm.mix.iter().filter_map(|workload| workload.of_suite()).collect(),
            replicas: shape.replicas,
            topic_configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            patience: PATIENCE,
            first_number: FIRST_NUMBER,
            ..SuiteConfig::new("kafka-", self.world.seed())
        };
        if self.has(Workload::Tiered) {
            config.compacted_configs = tier::BACKED_UP.to_vec();
            config.uncompacted_configs = tier::topic_configs(self.world.seed(), "kafka");
        }
        Suite::new(self.kafka_context(), config)
    }
}
