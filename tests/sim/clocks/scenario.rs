//! The days of a run, and the checks after each step. All topics keep their records for the default of seven days.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use highwater_client::{
    Client, GroupAlteration, NewTopic, ProducerConfig, ProducerRecord, QueueConfig, QueueWorker, ReplicaMove,
};
use highwater_types::{BrokerId, MoveReason, OffsetAt, PartitionId, TimestampMs, TopicPartition};
use tokio::time::{sleep, timeout};

use crate::cluster::PORT;
use crate::event_log::EventLog;
use crate::machines::{IDS, Machines, Power, node_host};
use crate::rng::Rng;
use crate::script::{Checked, PATIENCE, until};
use crate::workloads::CLIENT;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const MONTH_MS: i64 = 30 * DAY_MS;
/// Within this time, all brokers have had several heartbeats and have applied retention several times.
const REACTION: Duration = Duration::from_secs(3);

/// Gets a record dated today in each partition, on each day with a wrong clock.
const LEDGER: &str = "ledger";
/// The same, with records dated last month.
const ARCHIVE: &str = "archive";
/// Has one replica, and gets a record dated last month on days 0 and 3. It then moves to another machine.
const MOVED: &str = "moved";
/// Has a job in each partition, which is due on day 6. The queue has the same name.
const JOBS: &str = "jobs";

pub struct Scenario {
    machines: Rc<Machines>,
    client: Client,
    rng: Rng,
    log: EventLog,
    hours: Cell<i64>,
}

impl Scenario {
    pub async fn run(seed: u64, machines: Rc<Machines>, log: EventLog) -> Checked {
        until("the cluster starts", || machines.image().active_brokers().len() == IDS.len()).await?;
        let bootstrap = IDS.map(|id| format!("{}:{PORT}", node_host(id)));
        let client = Client::builder().bootstrap(bootstrap).env(machines.world.env(CLIENT)).build().await?;
        let this = Self { machines, client, rng: Rng::new(seed, "clocks"), log, hours: Cell::new(0) };
        this.prepare().await?;
        let worker = this.client.queue_worker(QueueConfig::new(JOBS, [JOBS]))?;
        tokio::select! {
            biased;
            job = worker.recv() => return Err(format!("the job at {:?} came early", job?.record().partition).into()),
            done = this.first_days() => done?,
        }
        this.last_days(&worker).await
    }

    async fn prepare(&self) -> Checked {
        let admin = self.client.admin();
        let rotated = |first: u32| (0..3).map(|next| BrokerId::new((first + next) % 3 + 1)).collect();
        for topic in [LEDGER, ARCHIVE, JOBS] {
            admin.create_topic(NewTopic::with_assignments(topic, (0..3).map(rotated).collect())).await?;
        }
        let moved = NewTopic::with_assignments(MOVED, vec![vec![BrokerId::new(1)]]);
        admin.create_topic(moved.config("segment.ms", DAY_MS.to_string())).await?;
        admin.alter_group_configs(JOBS, GroupAlteration::new().set("share.auto.offset.reset", "earliest")).await?;
        self.write(JOBS, 3, |job| job.deliver_at(self.in_days(6))).await?;
        self.write(MOVED, 1, |record| record.timestamp(self.in_days(-30))).await
    }

    /// Days 0 to 5, in which nothing expires.
    async fn first_days(&self) -> Checked {
        for (day, error_ms) in (0..).zip(self.rng.shuffled([MONTH_MS, -MONTH_MS])) {
            self.go_to(day * 24).await;
            self.restart_beside_wrong_clock(error_ms).await?;
        }
        self.go_to(3 * 24).await;
        self.write(MOVED, 1, |record| record.timestamp(self.in_days(-33))).await?;
        self.go_to(5 * 24).await;
        self.move_replica().await?;
        self.stop(2, Power::ShutDown).await?;
        self.start(2).await?;
        self.go_to(6 * 24 - 1).await;
        Ok(())
    }

    async fn last_days(&self, worker: &QueueWorker) -> Checked {
        self.go_to(7 * 24 - 1).await;
        for _ in 0..3 {
            timeout(PATIENCE, worker.recv())
                .await
                .map_err(|_| "a job that is due was not delivered")??
                .accept()
                .await?;
        }
        self.check_starts(&[LEDGER, ARCHIVE, MOVED], 0).await?;
        // A crash on day 1 can date the records of day 0 by the restart.
        self.go_to(8 * 24 + 1).await;
        self.check_starts(&[MOVED], 1).await?;
        self.check_starts(&[LEDGER, ARCHIVE], 4).await?;
        self.go_to(10 * 24 + 1).await;
        self.check_starts(&[MOVED], 2).await
    }

    /// Sets one machine's clock off by `error_ms`, and restarts one or both of the others. Sometimes that machine
    /// restarts too, and so knows no earlier time of the cluster.
    async fn restart_beside_wrong_clock(&self, error_ms: i64) -> Checked {
        let active = self.machines.active_controller().filter(|_| self.rng.chance(70));
        let wrong = active.unwrap_or_else(|| self.rng.pick(&IDS));
        let others = self.rng.shuffled(IDS.into_iter().filter(|id| *id != wrong));
        self.log.add(format!("the clock of machine {wrong} is off by {} days", error_ms / DAY_MS));
        self.machines.world.set_skew(&node_host(wrong), error_ms);
        sleep(REACTION).await;
        self.write_and_commit().await?;
        self.stop(others[0], self.rng.pick(&[Power::ShutDown, Power::Kill, Power::Cut])).await?;
        self.write_and_commit().await?;
        sleep(REACTION).await;
        if self.rng.chance(60) {
            let second = self.rng.pick(&[wrong, others[1]]);
            self.stop(second, self.rng.pick(&[Power::Kill, Power::Cut])).await?;
            self.machines.order(second, Power::Start);
            sleep(3 * REACTION).await;
        }
        self.start(others[0]).await?;
        self.check_starts(&[LEDGER, ARCHIVE, MOVED], 0).await?;
        self.log.add("all clocks are right");
        self.machines.world.set_skew(&node_host(wrong), 0);
        sleep(REACTION).await;
        self.check_starts(&[LEDGER, ARCHIVE, MOVED], 0).await
    }

    async fn write_and_commit(&self) -> Checked {
        self.write(LEDGER, 3, |record| record).await?;
        self.write(ARCHIVE, 3, |record| record.timestamp(self.in_days(-30))).await?;
        let admin = self.client.admin();
        // These ids have different coordinators.
        for group in ["a", "b", "c", "d", "e", "f"] {
            let earliest = self.in_days(0).get() - 1000;
            admin.reset_group_offsets(group, LEDGER, &[], OffsetAt::Latest).await?;
            let offsets = admin.group_offsets(group).await?;
            if offsets.len() != 3 || offsets.iter().any(|offset| offset.committed_at.get() < earliest) {
                return Err(format!("group {group} has committed after {earliest}, and has {offsets:?}").into());
            }
        }
        Ok(())
    }

    /// Writes one record to each partition.
    async fn write(&self, topic: &str, partitions: u32, change: impl Fn(ProducerRecord) -> ProducerRecord) -> Checked {
        let producer = self.client.producer(ProducerConfig::default())?;
        for partition in 0..partitions {
            let record = ProducerRecord::new(topic).partition(PartitionId::new(partition)).value("x");
            producer.send(change(record)).await?.await?;
        }
        Ok(())
    }

    async fn move_replica(&self) -> Checked {
        self.log.add(format!("topic {MOVED} moves to machine 2"));
        let topic = self.client.topic(MOVED).await.ok_or("the topic is unknown")?;
        let partition = TopicPartition::new(topic.id, PartitionId::new(0));
        let [from, to] = [1, 2].map(|id| vec![BrokerId::new(id)]);
        let request =
            ReplicaMove { topic: MOVED.into(), partition, from, to: to.clone(), reason: MoveReason::Requested };
        self.client.admin().move_replicas(&[request]).await?.into_iter().collect::<Result<(), _>>()?;
        until("the move ends", || self.machines.image().partition(partition).is_some_and(|it| it.replicas == to)).await
    }

    async fn stop(&self, id: u32, power: Power) -> Checked {
        self.log.add(format!("machine {id}: {power:?}"));
        self.machines.order(id, power);
        if power == Power::ShutDown {
            until("the process ends", || self.machines.has_ended(id)).await?;
            self.machines.order(id, Power::Kill);
        }
        sleep(Duration::from_millis(10)).await;
        Ok(())
    }

    /// Starts a machine, and waits until all replicas are in sync.
    async fn start(&self, id: u32) -> Checked {
        self.log.add(format!("machine {id} starts"));
        self.machines.order(id, Power::Start);
        sleep(REACTION).await;
        until("all replicas are in sync", || {
            let image = self.machines.image();
            image.active_brokers().len() == IDS.len()
                && image
                    .partitions()
                    .all(|(_, state)| state.leader().is_some() && state.isr.len() == state.replicas.len())
        })
        .await
    }

    /// Lets time pass on all wall clocks, until so many hours after the start.
    async fn go_to(&self, hours: i64) {
        self.log.add(format!("day {}, hour {}", hours / 24, hours % 24));
        self.machines.world.pass_time((hours - self.hours.replace(hours)) * HOUR_MS);
        sleep(REACTION).await;
    }

    fn in_days(&self, days: i64) -> TimestampMs {
        TimestampMs::new(self.machines.world.env(CLIENT).clock.now_ms() + days * DAY_MS)
    }

    /// Checks that each partition of the topics begins at `expected`.
    async fn check_starts(&self, topics: &[&str], expected: i64) -> Checked {
        for topic in topics {
            for (partition, found) in self.client.admin().list_offsets(topic, OffsetAt::Earliest).await? {
                let start = found.position().map(|position| position.offset.get());
                if start != Some(expected) {
                    let hours = self.hours.get();
                    return Err(
                        format!("after {hours} h, {topic}-{partition} begins at {start:?}, not {expected}").into()
                    );
                }
            }
        }
        Ok(())
    }
}
