//! Long-lived clients of every kind, which always have a little work. They run if a node has a lasting fault, or faults
//! that are aimed at moments. The other workloads pause, restart and change brokers on purpose, which frees a client
//! that is trapped at a broker.

use std::time::Duration;

use highwater_client::Client;
use highwater_testkit::history::{Activity, Event, Removal, reader_of};
use highwater_testkit::kafka::Flavor;
use highwater_testkit::kafka::group::Protocol;
use highwater_testkit::kafka::steady::SteadyClients;
use highwater_testkit::workloads::BackgroundTask;
use highwater_testkit::workloads::appends::{Writers, WritersConfig};
use highwater_testkit::workloads::front::FrontReader;
use highwater_testkit::workloads::grpc_publisher::Publisher;
use highwater_testkit::workloads::grpc_reader::GrpcReader;
use highwater_testkit::workloads::readers::{Reader, read_whole_as, reread};
use highwater_testkit::workloads::subscribers::Subscriber;
use highwater_testkit::workloads::transactors::{TransactionLoad, Transactor};
use tokio::sync::watch;

use super::load::broker_addresses;
use super::{CLIENT, DELIVERY, Fallible, HELD, PARTITIONS, PATIENCE, Workloads, members, numbers, patient_producer};
use crate::cluster::BROKERS;

/// The topic of the readers. The names of the other topics of these clients begin with it.
pub const STEADY: &str = "steady";
/// The topic of transactions and of gRPC publishers.
const LEDGER: &str = "steady-ledger";
pub const EXPIRING: &str = "steady-expiring";
/// Longer than a failover, so that an administrator can extend it after a leader was cut off.
const RETENTION: Duration = Duration::from_secs(5);
const PACE: Duration = Duration::from_millis(500);
/// The time in which HTTP/2 keepalive tells a gRPC client that its broker is silent.
const KEEPALIVE: Duration = Duration::from_secs(6);
/// No client has a longer timeout in a run with a silent broker.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// The numbers that a gRPC client has for its streams or its publisher ids.
const NUMBERS_EACH: u32 = 500;

impl Workloads {
    pub(super) async fn create_steady_topics(&self, client: &Client) -> Fallible<()> {
        let rolled = |name| self.topic(name).config("segment.ms", "1000");
        self.create_topic(client, rolled(STEADY), STEADY, true, Removal::OnRequest, true).await?;
        self.create_topic(client, self.topic(LEDGER), LEDGER, true, Removal::OnRequest, false).await?;
        let expiring = rolled(EXPIRING).config("retention.ms", RETENTION.as_millis().to_string());
        self.create_topic(client, expiring, EXPIRING, true, Removal::Retention, false).await?;
        self.history.record(Event::Keeps { topic: EXPIRING.into(), records: None, age: Some(RETENTION) });
        Ok(())
    }

    /// Runs the clients until the load ends, and reads their topics back. Does nothing in a run without them.
    pub(super) async fn run_steady_clients(&self, client: &Client) -> Fallible<()> {
        if !self.world.swarm.has_steady_clients() {
            return Ok(());
        }
        let config = WritersConfig {
            writers: 1,
            first_writer: numbers::STEADY,
            every: PACE,
            producer: patient_producer(),
            ..WritersConfig::new(EXPIRING, PARTITIONS)
        };
        let writers = Writers::start(client, &self.history, &config);
        let load = TransactionLoad::new(&self.history, numbers::STEADY_TRANSACTOR, LEDGER, PARTITIONS);
        let transactor = Transactor::start(client, load.held_open_for(HELD));
        self.watch_rust_clients();
        let mut tasks = self.start_stock_clients();
        tasks.extend(self.start_readers_of_old_records(client));
        // Under a lasting fault, gRPC clients begin at the faulty broker and at the others.
        let homes = if self.world.swarm.lasting.is_some() { BROKERS } else { 1 };
        tasks.extend((0..homes).flat_map(|home| self.start_grpc_clients(client, home)));

        // This can't fail, because `self` has the sender.
        let _ = self.stop.subscribe().wait_for(|stop| *stop).await;
        tasks.iter().for_each(BackgroundTask::signal_stop);
        tokio::join!(biased; writers.stop(), transactor.stop());
        for task in tasks {
            task.stop().await;
        }
        let (of_all, of_committed) = (Reader::of_all(numbers::WHOLE), Reader::of_committed(numbers::WHOLE_COMMITTED));
        for (reader, topic) in [(of_all, STEADY), (of_committed, LEDGER), (of_all, EXPIRING)] {
            read_whole_as(client, &self.history, reader, topic, PATIENCE).await?;
        }
        Ok(())
    }

    fn watch(&self, client: &str, activity: Activity, timeout: Duration) {
        self.history.record(Event::Watched { client: client.to_owned(), activity, timeout });
    }

    /// The reader and the group that run in every seed are watched too. The Rust client gets no time for a timeout.
    fn watch_rust_clients(&self) {
        let only = |number| number..number + 1;
        let member_readers = reader_of(members::LIVES, 0)..reader_of((members::MEMBERS + 1) * members::LIVES, 0);
        for (client, activity) in [
            ("Rust producer", Activity::Writes(only(numbers::STEADY))),
            ("Rust transactional producer", Activity::Transacts(only(numbers::STEADY_TRANSACTOR))),
            ("Rust consumer", Activity::Reads(only(numbers::FOLLOWER))),
            ("Rust reader of old records", Activity::Reads(only(numbers::REREADER))),
            ("Rust member", Activity::Reads(member_readers)),
            ("Rust member", Activity::Commits(members::GROUP.into())),
        ] {
            self.watch(client, activity, Duration::ZERO);
        }
    }

    fn start_readers_of_old_records(&self, client: &Client) -> [BackgroundTask; 2] {
        let front = FrontReader {
            client: client.clone(),
            history: self.history.clone(),
            topic: EXPIRING.into(),
            partitions: PARTITIONS,
            reader: numbers::EXPIRING_LOOKER,
            every: PACE,
        };
        let (history, reader) = (self.history.clone(), Reader::of_all(numbers::REREADER));
        [
            BackgroundTask::start(|stopping| front.read_deleted(stopping)),
            BackgroundTask::start(|stopping| reread(client.clone(), history, reader, STEADY.into(), stopping)),
        ]
    }

    /// If the faulty broker can respond, the clients have their default timeout, which is too long to rescue them.
    fn start_stock_clients(&self) -> Vec<BackgroundTask> {
        let rng = self.rng("steady clients");
        let can_respond = self.world.swarm.lasting.is_some_and(|fault| !fault.is_silent());
        let mut clients = SteadyClients {
            context: self.kafka_context(),
            flavor: Flavor::Java,
            partitions: PARTITIONS,
            request_timeout: Duration::from_secs(if can_respond { 30 } else { rng.pick(&[2, 3, 4]) }),
            next_number: numbers::STEADY_STOCK,
        };
        let protocols = rng.shuffled([Protocol::Classic, Protocol::Consumer]);
        let mut tasks = Vec::new();
        for (flavor, protocol) in [Flavor::Librdkafka, Flavor::Java].into_iter().zip(protocols) {
            clients.flavor = flavor;
            tasks.extend((0..PARTITIONS).map(|partition| clients.producer(STEADY, partition)));
            tasks.extend([clients.transactor(LEDGER), clients.transactor(LEDGER)]);
            tasks.extend([clients.consumer(STEADY), clients.member(STEADY, protocol)]);
        }
        tasks
    }

    /// Starts a publisher, a subscriber and a reader, which begin at the broker with the index `home`.
    fn start_grpc_clients(&self, client: &Client, home: u32) -> [BackgroundTask; 3] {
        let mut brokers = broker_addresses();
        brokers.rotate_left(home as usize);
        let net = self.world.env(CLIENT).net;
        let history = self.history.clone();
        let reader = numbers::STEADY_GRPC_READERS + home * NUMBERS_EACH;
        let writer = numbers::STEADY_PUBLISHERS + home * NUMBERS_EACH;
        for (call, activity) in [
            ("Publish", Activity::Writes(writer..writer + NUMBERS_EACH)),
            ("Subscribe", Activity::Reads(reader + 1..reader + NUMBERS_EACH)),
            ("Read", Activity::Reads(reader..reader + 1)),
        ] {
            self.watch(&format!("gRPC {call} that began at {}", brokers[0].0), activity, KEEPALIVE);
        }
        let rng = self.rng(&format!("publisher {writer}"));
        let publisher = Publisher {
            net: net.clone(),
            brokers: brokers.clone(),
            history: history.clone(),
            writer,
            topic: LEDGER.into(),
            is_idempotent: rng.chance(50),
            patience: DELIVERY,
            is_sticky: true,
            rng,
        };
        let subscriber = Subscriber {
            net: net.clone(),
            client: client.clone(),
            brokers: brokers.clone(),
            history: history.clone(),
            group: format!("{STEADY}-{home}").into(),
            topics: vec![STEADY.to_owned()],
            starts_at_latest: false,
            is_slow: false,
            rng: self.rng(&format!("subscriber {reader}")),
            // After the load, a subscriber reads as fast as it can and keeps its stream.
            is_load_over: watch::channel(true).1,
            first_reader: reader + 1,
        };
        let reader = GrpcReader { net, brokers, history, reader, topic: STEADY.into() };
        [
            BackgroundTask::start(|stopping| publisher.publish(PACE, stopping)),
            BackgroundTask::start(|stopping| subscriber.subscribe(stopping)),
            BackgroundTask::start(|stopping| reader.follow(stopping)),
        ]
    }
}
