//! The load: what the clients do while faults are injected.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Acks, Client, IsolationLevel};
use highwater_env::SeededEntropy;
use highwater_testkit::workloads::appends::{Writers, WritersConfig};
use highwater_testkit::workloads::front::FrontReader;
use highwater_testkit::workloads::grpc_publisher::Publisher;
use highwater_testkit::workloads::readers::{Reader, Tail, read_and_seek_back, read_from_now};
use highwater_testkit::workloads::replays::Replayer;
use highwater_testkit::workloads::subscribers::Subscriber;
use highwater_testkit::workloads::transactors::{self, Transactor};
use highwater_testkit::workloads::{BackgroundTask, leavers, retention, shape, table, trims, zombies};

use super::mix::Workload;
use super::{
    ACCOUNTS, AUDIENCE, CLIENT, DELIVERY, FAST, GRPC, HASTY, HASTY_DELIVERY, HELD, LAGGARDS, LEDGER, PARTITIONS,
    RETAINED, TABLE, TOPIC, TRIMS, Workloads, numbers, patient_producer, pipelines,
};
use crate::cluster::{self, PORT};

/// Clients that run until the load ends.
#[derive(Default)]
pub(super) struct Load {
    writers: Vec<Writers>,
    transactors: Vec<Transactor>,
    others: Vec<BackgroundTask>,
    followers: Vec<Tail>,
    subscribers: Vec<BackgroundTask>,
}

impl Workloads {
    pub(super) fn load(&self, client: &Client) -> Load {
        let mut load = Load::default();
        let random = SeededEntropy::new(self.world.seed().rotate_left(41));
        let draw = |topic: &str, acks| {
            let config = shape::draw(&random, topic, PARTITIONS, acks, DELIVERY);
            WritersConfig { every: config.every * self.world.swarm.size.slowdown(), ..config }
        };
        let writers = |config: &WritersConfig| Writers::start(client, &self.history, config);
        let follow = |reader, topic: &str| Tail::start_as(client, &self.history, reader, topic);
        let two = |first, config| WritersConfig { writers: 2, first_writer: first, ..config };
        let history = || self.history.clone();
        let transactions = |number, topic: &str| transactors::TransactionLoad {
            cancellations: Some(Arc::new(self.rng(&format!("transactor {number}")))).filter(|rng| rng.chance(50)),
            ..transactors::TransactionLoad::new(&self.history, number, topic, PARTITIONS)
        };
        let front = |topic: &str, reader| FrontReader {
            client: client.clone(),
            history: history(),
            topic: topic.into(),
            partitions: PARTITIONS,
            reader,
            every: Duration::from_millis(700),
        };

        load.followers.push(follow(Reader::of_all(numbers::FOLLOWER), TOPIC));
        let idempotent = |mut config: WritersConfig| {
            config.producer.idempotence = Some(true);
            config
        };
        load.writers.push(writers(&two(numbers::APPENDS, idempotent(draw(TOPIC, Acks::All)))));
        if self.writes_ledger() {
            load.followers.push(follow(Reader::of_committed(numbers::LEDGER_FOLLOWER), LEDGER));
            load.followers.push(follow(Reader::of_all(numbers::LEDGER_FOLLOWER_OF_ALL), LEDGER));
        }
        if self.has(Workload::Transactions) {
            for number in numbers::TRANSACTORS {
                load.transactors.push(Transactor::start(client, transactions(number, LEDGER)));
            }
        }
        if self.has(Workload::Held) {
            for number in numbers::HELD {
                load.transactors.push(Transactor::start(client, transactions(number, LEDGER).held_open_for(HELD)));
            }
        }
        if self.has(Workload::Keyed) {
            load.followers.push(follow(Reader::of_committed(numbers::ACCOUNTS_FOLLOWER), ACCOUNTS));
            // The writer waits for its records. So aborted ones are in the log, too.
            let work = transactions(numbers::KEYED, ACCOUNTS).held_open_for(Duration::ZERO);
            let work = transactors::TransactionLoad { has_keys: true, ..work };
            load.transactors.push(Transactor::start(client, work));
        }
        if self.has(Workload::Zombies) {
            let first = numbers::ZOMBIES;
            let ledger = LEDGER.into();
            load.others.push(BackgroundTask::start(|stopping| {
                let client = client.clone();
                zombies::fence_one_another(client, history(), "zombie".into(), first, ledger, PARTITIONS, stopping)
            }));
        }
        if self.has(Workload::Pipeline) {
            load.followers.push(follow(Reader::of_committed(numbers::OUT_FOLLOWER), pipelines::OUT));
        }
        if self.has(Workload::Table) {
            load.others.push(BackgroundTask::start(|stopping| {
                table::write(client.clone(), history(), numbers::TABLE, TABLE.into(), patient_producer(), stopping)
            }));
        }
        if self.has(Workload::Trims) {
            load.followers.push(follow(Reader::of_all(numbers::TRIMS_FOLLOWER), TRIMS));
            load.writers.push(writers(&two(numbers::TRIMS, idempotent(draw(TRIMS, Acks::All)))));
            load.others.push(BackgroundTask::start(|stopping| trims::trim(front(TRIMS, numbers::TRIMMER), stopping)));
        }
        if self.has(Workload::Retention) {
            load.followers.push(follow(Reader::of_all(numbers::RETAINED_FOLLOWER), RETAINED));
            load.followers.push(follow(Reader::of_committed(numbers::RETAINED_FOLLOWER_OF_COMMITTED), RETAINED));
            load.writers.push(writers(&retention::writers(RETAINED, PARTITIONS, numbers::RETAINED, DELIVERY)));
            let work = transactions(numbers::RETAINED_TRANSACTOR, RETAINED).held_open_for(HELD);
            load.transactors.push(Transactor::start(client, work));
            load.others.push(BackgroundTask::start(|stopping| {
                front(RETAINED, numbers::RETAINED_LOOKER).read_deleted(stopping)
            }));
        }
        if self.has(Workload::Grpc) {
            load.followers.push(follow(Reader::of_committed(numbers::GRPC_FOLLOWER), GRPC));
            for (writer, is_idempotent) in numbers::GRPC.into_iter().zip([false, true]) {
                let publisher = Publisher {
                    net: self.world.env(CLIENT).net,
                    brokers: broker_addresses(),
                    history: history(),
                    writer,
                    topic: GRPC.into(),
                    is_idempotent,
                    rng: self.rng(&format!("publisher {writer}")),
                    patience: DELIVERY,
                    is_sticky: false,
                };
                let every = Duration::from_millis(100);
                load.others.push(BackgroundTask::start(|stopping| publisher.publish(every, stopping)));
            }
        }
        if self.has(Workload::Subscribers) {
            let subscriber = |first_reader| Subscriber {
                client: client.clone(),
                net: self.world.env(CLIENT).net,
                brokers: broker_addresses(),
                history: history(),
                group: AUDIENCE.into(),
                topics: [TOPIC]
                    .into_iter()
                    .chain(self.has(Workload::Hasty).then_some(HASTY))
                    .map(str::to_owned)
                    .collect(),
                starts_at_latest: self.subscribers_start_at_latest(),
                is_slow: false,
                rng: self.rng(&format!("subscriber {first_reader}")),
                is_load_over: self.stop.subscribe(),
                first_reader,
            };
            for first_reader in numbers::SUBSCRIBERS {
                load.subscribers.push(BackgroundTask::start(|stopping| subscriber(first_reader).subscribe(stopping)));
            }
            for first_reader in numbers::LAGGARDS {
                let (group, topics) = (LAGGARDS.into(), vec![TOPIC.to_owned()]);
                let slow =
                    Subscriber { group, topics, starts_at_latest: false, is_slow: true, ..subscriber(first_reader) };
                load.subscribers.push(BackgroundTask::start(|stopping| slow.subscribe(stopping)));
            }
            load.others.push(BackgroundTask::start(|stopping| {
                subscriber(numbers::RUST_SUBSCRIBER).run_rust_members(stopping)
            }));
        }
        if self.has(Workload::Seeks) {
            let reader = Reader::of_all(numbers::SEEKER);
            load.others.push(BackgroundTask::start(|stopping| {
                read_and_seek_back(client.clone(), history(), reader, TOPIC.into(), stopping)
            }));
            load.others.push(BackgroundTask::start(|stopping| {
                read_from_now(client.clone(), self.world.env(CLIENT).clock, history(), TOPIC.into(), stopping)
            }));
        }
        if self.has(Workload::Leavers) {
            load.others.push(BackgroundTask::start(|stopping| {
                let client = client.clone();
                let group = "visitors".to_owned();
                leavers::commit_after_leaving(client, history(), group, TOPIC.into(), numbers::LEAVERS, stopping)
            }));
        }
        if self.has(Workload::Permissions) {
            let permissions = self.changing_permissions(client);
            load.others.push(BackgroundTask::start(|stopping| permissions.change_repeatedly(stopping)));
            let impostor = self.impostor();
            load.others.push(BackgroundTask::start(|stopping| impostor.speak_for_others(stopping)));
        }
        if self.has(Workload::Acks) {
            load.followers.push(follow(Reader::of_all(numbers::FAST_FOLLOWER), FAST));
            for (acks, first) in [Acks::All, Acks::Leader, Acks::None].into_iter().zip(numbers::FAST..) {
                load.writers.push(writers(&WritersConfig { first_writer: first, ..draw(FAST, acks) }));
            }
        }
        if self.has(Workload::Hasty) {
            load.followers.push(follow(Reader::of_all(numbers::HASTY_FOLLOWER), HASTY));
            for (first, idempotence) in numbers::HASTY.into_iter().zip([true, false]) {
                let mut config = draw(HASTY, Acks::All);
                config.first_writer = first;
                config.producer.idempotence = Some(idempotence);
                config.producer.delivery_timeout = HASTY_DELIVERY;
                load.writers.push(writers(&config));
            }
        }
        if self.has(Workload::Tiered) {
            load.others.extend(self.replayers(client));
        }
        load
    }

    /// Starts the readers of old records.
    fn replayers(&self, client: &Client) -> Vec<BackgroundTask> {
        let topics = [
            (true, TOPIC, IsolationLevel::ReadUncommitted),
            (self.writes_ledger(), LEDGER, IsolationLevel::ReadCommitted),
            (self.has(Workload::Trims), TRIMS, IsolationLevel::ReadUncommitted),
            (self.has(Workload::Retention), RETAINED, IsolationLevel::ReadCommitted),
            (self.has(Workload::Acks), FAST, IsolationLevel::ReadUncommitted),
        ];
        let existing = topics.into_iter().filter(|(exists, ..)| *exists);
        let replayers = existing.zip(numbers::REPLAYERS..).map(|((_, topic, isolation), number)| Replayer {
            client: client.clone(),
            history: self.history.clone(),
            reader: Reader { number, isolation },
            topic: topic.into(),
            random: SeededEntropy::new(self.rng(&format!("replays of {topic}")).seed()),
        });
        replayers.map(|replayer| BackgroundTask::start(|stopping| replayer.run(stopping))).collect()
    }
}

impl Load {
    /// Ends the load, and waits until the outcome of every record is known. Returns the readers and subscribers,
    /// which are still running.
    pub(super) async fn end(self) -> (Vec<Tail>, Vec<BackgroundTask>) {
        self.others.iter().for_each(BackgroundTask::signal_stop);
        for writers in self.writers {
            writers.stop().await;
        }
        for transactor in self.transactors {
            transactor.stop().await;
        }
        for other in self.others {
            other.stop().await;
        }
        (self.followers, self.subscribers)
    }
}

/// Addresses for gRPC clients: those of all brokers.
pub(super) fn broker_addresses() -> Vec<(String, u16)> {
    cluster::brokers().into_iter().map(|host| (host, PORT)).collect()
}
