//! Groups whose members commit what they have read, and come, go, die and stall.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::App;
use super::readers::POLL;
use crate::history::ProgressSignal;
use crate::kafka::Flavor;
use crate::kafka::consumer::OffsetReset;
use crate::kafka::consumer::reactions::Api;
use crate::kafka::group::{Coordinator, Failure, GroupConsumer, MemberConfig, Offsets, Protocol, StaticInstance};
use crate::kafka::producer::workloads::write;
use crate::workloads::{Fallible, PAUSE};

/// `auto.commit.interval.ms`.
const COMMIT_INTERVAL: Duration = Duration::from_millis(700);

/// What the members of one group share.
pub(super) struct Group {
    protocol: Protocol,
    /// When a member stalls next. The lock is held during the stall, so that the other members take over.
    next_stall: Mutex<Instant>,
    /// True once the members have to end. They outlive the load, to show that the group makes progress.
    done: AtomicBool,
}

impl Group {
    pub fn is_done(&self) -> bool {
        self.done.load(Ordering::Relaxed)
    }
}

impl App {
    pub(super) async fn group(&self, protocol: Protocol) -> Fallible<()> {
        let group = self.new_group(protocol);
        let instance = (protocol == Protocol::Classic).then(|| StaticInstance::new(format!("{}-static", self.name)));
        let members = join_all([instance, None].map(|instance| self.run_members(&group, instance)));
        tokio::join!(biased; members, self.feed(&group)).1?;
        self.read_whole(&self.name, false).await
    }

    pub(super) fn new_group(&self, protocol: Protocol) -> Group {
        let next_stall = Mutex::new(Instant::now() + self.millis(4_000..10_000));
        Group { protocol, next_stall, done: AtomicBool::new(false) }
    }

    /// Writes the group's input until the load ends. Then it shows that the group commits all of it, and tells the
    /// members to end.
    pub(super) async fn feed(&self, group: &Group) -> Fallible<()> {
        let shown = async {
            self.probe().await?;
            self.show(ProgressSignal::Consumed { group: Arc::clone(&self.name) }, self.wait_until_committed()).await
        };
        let fed = async {
            tokio::join!(biased; write(self.load(), self.stopping.clone()), shown).1?;
            // The writer's last records may be newer than those of the probe.
            let waited = timeout(self.config().patience, self.wait_until_committed()).await;
            waited.map_err(|_| format!("group {} has not committed the last records", self.name))?
        };
        let result = fed.await;
        group.done.store(true, Ordering::Relaxed);
        result
    }

    /// Waits until the group has committed the current high watermarks.
    async fn wait_until_committed(&self) -> Fallible<()> {
        let ends = self.admin().list_offsets(&self.name, OffsetReset::Latest).await?.offsets;
        let observer = self.observer();
        let is_past = |offsets: Offsets| {
            ends.iter().zip(0..).all(|(end, partition)| offsets.get(&partition).is_some_and(|at| at.offset >= *end))
        };
        // A coordinator that was replaced may still respond, so the responses need not be the newest.
        while !self.fetch_offsets(&observer, Duration::ZERO).await.is_some_and(is_past) {
            sleep(2 * PAUSE).await;
        }
        Ok(())
    }

    /// Creates a client of the group's coordinator that is not a member.
    pub(super) fn observer(&self) -> Coordinator {
        let number = self.number();
        Coordinator::new(
            self.connect(Flavor::Java, number),
            self.history(),
            Flavor::Java,
            number,
            &self.name,
            &self.name,
        )
    }

    /// Asks once for the group's offsets in all partitions. See [`Coordinator::fetch`] for `since`.
    pub(super) async fn fetch_offsets(&self, observer: &Coordinator, since: Duration) -> Option<Offsets> {
        let fetched = observer.fetch(None, &self.partitions().collect::<Vec<_>>(), since).await;
        if let Err(Failure::Error(error)) = fetched {
            observer.react(Api::OffsetFetch, error);
        }
        fetched.ok()
    }

    /// Draws the settings of a member that commits its offsets by itself.
    pub(super) fn member_config(&self, group: &Group) -> MemberConfig {
        MemberConfig {
            group: self.name.to_string(),
            topic: self.name.to_string(),
            partitions: self.partitions().end,
            protocol: group.protocol,
            instance: None,
            session_timeout: self.config().session_timeout,
            poll_interval_max: self.config().session_timeout,
            commits_on_revoke: true,
            consumer: self.consumer_config(OffsetReset::Earliest, true),
        }
    }

    pub(super) fn member(&self, number: u32, config: MemberConfig) -> GroupConsumer {
        let cluster = self.connect(config.consumer.flavor, number);
        GroupConsumer::new(cluster, self.history(), &*self.random, number, config)
    }

    /// Returns whether a member whose life ends at `end` goes on. No member ends between the load and the end of the
    /// group.
    pub(super) fn lives_on(&self, group: &Group, end: Instant) -> bool {
        !group.is_done() && (self.is_stopping() || Instant::now() < end)
    }

    /// Leaves the group, or dies without a word. After the load, members always leave.
    pub(super) async fn end_member(&self, member: GroupConsumer) {
        if self.is_stopping() || !self.one_in(3) {
            member.close().await;
        }
    }

    /// Stalls beyond the session and the poll interval, if it is time for that and no other member stalls.
    pub(super) async fn stall_if_due(&self, group: &Group) {
        if let Ok(mut next) = group.next_stall.try_lock()
            && *next <= Instant::now()
        {
            self.pause(self.config().session_timeout + self.millis(1_500..4_000)).await;
            *next = Instant::now() + self.millis(2_000..6_000);
        }
    }

    /// Runs one member after the other, until the group is done.
    async fn run_members(&self, group: &Group, instance: Option<Arc<StaticInstance>>) {
        let static_number = instance.as_ref().map(|_| self.number());
        while !group.is_done() {
            let config = MemberConfig { instance: instance.clone(), ..self.member_config(group) };
            let mut member = self.member(static_number.unwrap_or_else(|| self.number()), config);
            let end = Instant::now() + self.millis(5_000..25_000);
            let mut last_commit = Instant::now();
            while self.lives_on(group, end) {
                let has_records = !member.poll(POLL).await.is_empty();
                if has_records && instance.is_none() {
                    self.stall_if_due(group).await;
                }
                if last_commit.elapsed() >= COMMIT_INTERVAL {
                    member.commit().await;
                    last_commit = Instant::now();
                }
            }
            self.end_member(member).await;
            self.pause(self.millis(0..2_000)).await;
        }
    }
}
