//! Takes the results of the copier's requests.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use highwater_kafka_client::{Connection, Metadata};
use highwater_metadata::MirrorUpdate;
use highwater_types::{Offset, TopicPartition};
use tokio::time::{Instant, sleep};

use super::cursor::{Cursor, Phase};
use super::{Checked, Copier, Failure, Link, Probed};
use crate::source::{FetchSession, Fetched, SourceError, SourcePartition};

/// The pause after a failure, and the least time between two requests for metadata.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The number of a partition's failures in a row that another leader at the source may explain.
const FAILURES_WITH_REFRESH: u32 = 4;
/// The least time between two fetches that bring nothing, in case the source does not wait for records.
const EMPTY_FETCH_INTERVAL: Duration = Duration::from_millis(10);
/// The time for which the source's log must end too early before the topic stops. An outdated leader has a short log
/// too, and the source's other brokers name its successor meanwhile.
const SHORT_LOG_PATIENCE: Duration = Duration::from_secs(10);

/// The result of a request. A `ticket` is that of the partition's cursor when the request began.
pub(super) enum Event {
    Metadata(Result<Metadata, SourceError>),
    Opened(i32, Result<Connection, SourceError>),
    Located {
        tickets: Vec<(TopicPartition, u64)>,
        ranges: Vec<Result<Range<Offset>, SourceError>>,
    },
    Checked {
        tp: TopicPartition,
        ticket: u64,
        checked: Result<Checked, Failure>,
    },
    Probed {
        tp: TopicPartition,
        ticket: u64,
        probed: Result<Probed, SourceError>,
    },
    Fetched {
        broker: i32,
        connection: Connection,
        session: Box<FetchSession>,
        sent_at: Instant,
        /// The fetch has left out partitions that were about to be ready.
        is_partial: bool,
        tickets: Vec<(TopicPartition, u64)>,
        fetched: Result<Fetched, SourceError>,
    },
    Deleted(TopicPartition),
    Stopped,
}

/// The share of the source's new records that a response had.
enum Yield {
    Nothing,
    Part,
    All,
}

impl Copier {
    pub(super) fn handle(&mut self, event: Event) {
        match event {
            Event::Metadata(metadata) => {
                self.refresh_at = Some(Instant::now() + self.mirror.broker.refresh_interval());
                match metadata {
                    Ok(metadata) => self.metadata = Some(metadata),
                    Err(_) => self.refresh_soon(),
                }
                self.route();
            }
            Event::Opened(broker, Ok(connection)) => {
                self.links
                    .insert(broker, Link::Idle { connection, session: Box::default(), not_before: Instant::now() });
            }
            Event::Opened(broker, Err(error)) | Event::Fetched { broker, fetched: Err(error), .. } => {
                self.links.insert(broker, Link::Failed { until: Instant::now() + self.source_pause() });
                self.start_over_at(broker, Some(&error.message));
                self.refresh_soon();
            }
            Event::Located { tickets, ranges } => {
                for ((tp, ticket), range) in tickets.into_iter().zip(ranges) {
                    self.step(tp, ticket, |cursor| {
                        let Range { start, end } = range?;
                        cursor.phase = Phase::Located { start, end };
                        Ok(())
                    });
                }
            }
            Event::Checked { tp, ticket, checked } => {
                self.checks -= 1;
                self.step(tp, ticket, |cursor| cursor.on_checked(checked?));
            }
            Event::Probed { tp, ticket, probed } => {
                self.checks -= 1;
                self.step(tp, ticket, |cursor| {
                    cursor.phase = match probed? {
                        Probed::Records(_) => Phase::Copying,
                        Probed::NothingBelow(to) => Phase::Filling { to, is_log_start: false },
                    };
                    Ok(())
                });
            }
            Event::Fetched { broker, connection, session, sent_at, is_partial, tickets, fetched: Ok(fetched) } => {
                let throttled_until = Instant::now() + fetched.throttle;
                let interval = match self.on_fetched(tickets, fetched) {
                    Yield::Nothing => EMPTY_FETCH_INTERVAL,
                    // A rate limit is to protect the source, so new records are collected for a while.
                    Yield::All if self.rate_max().is_some() && !is_partial => super::FETCH_WAIT,
                    Yield::All | Yield::Part => Duration::ZERO,
                };
                let not_before = throttled_until.max(sent_at + interval);
                self.links.insert(broker, Link::Idle { connection, session, not_before });
            }
            Event::Deleted(tp) => self.cursors.get_mut(&tp).into_iter().for_each(|cursor| cursor.is_deleting = false),
            Event::Stopped => {}
        }
    }

    /// Changes a cursor, unless it has started over since it got the `ticket`.
    fn step<T>(
        &mut self,
        tp: TopicPartition,
        ticket: u64,
        change: impl FnOnce(&mut Cursor) -> Result<T, Failure>,
    ) -> Option<T> {
        let cursor = self.cursors.get_mut(&tp).filter(|cursor| cursor.ticket == ticket)?;
        change(cursor).map_err(|failure| self.fail(tp, failure)).ok()
    }

    fn on_fetched(&mut self, tickets: Vec<(TopicPartition, u64)>, fetched: Fetched) -> Yield {
        let image = Arc::clone(&self.image);
        let adopts = self.mirror.created.adopts;
        let now = self.mirror.broker.now();
        let number = self.next_number();
        let mut bytes = 0;
        let mut has_more = false;
        for ((tp, ticket), result) in tickets.into_iter().zip(fetched.partitions) {
            if result.as_ref().is_ok_and(|fetched| !fetched.has_offsets()) {
                continue;
            }
            let appended = self.step(tp, ticket, |cursor| {
                let fetched = result?;
                if !fetched.records.is_empty() {
                    cursor.served_in = number;
                    bytes += fetched.records.len() as u64;
                }
                let position = cursor.on_fetched(&fetched, &image, adopts, now)?;
                has_more |= position.log_end < fetched.high_watermark;
                Ok((position, fetched.log_start))
            });
            if let Some((position, source_start)) = appended {
                self.follow_log_start(tp, &position, source_start);
            }
        }
        if bytes > 0 {
            self.mirror.traffic.lock().add(bytes, self.mirror.broker.api.clock.now());
        }
        self.mirror.charge(bytes);
        match (bytes, has_more) {
            (0, _) => Yield::Nothing,
            (_, true) => Yield::Part,
            (_, false) => Yield::All,
        }
    }

    /// Gives each cursor its partition's leader at the source.
    pub(super) fn route(&mut self) {
        let mut changed = Vec::new();
        for (tp, cursor) in &mut self.cursors {
            let Some(metadata) = &self.metadata else { break };
            let at = SourcePartition::of(metadata, &cursor.topic, tp.partition);
            let is_asked_for = metadata.topics.contains_key(cursor.topic.name.as_str());
            if at.as_ref().ok() != cursor.at.as_ref() || at.is_err() {
                cursor.at = at.as_ref().ok().cloned();
                (cursor.failures, cursor.retry_at) = (0, None);
                changed.push((*tp, at.err().filter(|_| is_asked_for)));
            }
        }
        for (tp, error) in changed {
            self.start_over(tp, error.as_ref().map(|error| error.message.as_str()));
        }
        if self.cursors.values().any(|cursor| cursor.at.is_none()) {
            self.refresh_soon();
        }
    }

    /// Returns the pause before the source is tried again. It grows to 2 s while the source is away or rejects the
    /// password.
    fn source_pause(&self) -> Duration {
        RETRY_PAUSE * self.mirror.source.failures().clamp(1, 8)
    }

    fn refresh_soon(&mut self) {
        let earliest = self.refreshed_at.map_or_else(Instant::now, |at| at + self.source_pause());
        self.refresh_at = self.refresh_at.map(|at| at.min(earliest));
    }

    /// Has a partition checked again before it gets more records.
    fn start_over(&mut self, tp: TopicPartition, problem: Option<&str>) {
        let ticket = self.next_number();
        let Some(cursor) = self.cursors.get_mut(&tp).filter(|cursor| cursor.phase != Phase::Halted) else { return };
        cursor.phase = Phase::Unchecked;
        cursor.ticket = ticket;
        let mut progress = cursor.progress.lock();
        progress.set_checked(None);
        if let Some(problem) = problem {
            progress.problem = Some(problem.to_owned());
        }
    }

    /// Does the same for all partitions that a broker of the source leads.
    pub(super) fn start_over_at(&mut self, broker: i32, problem: Option<&str>) {
        let led = self.cursors.iter().filter(|(_, cursor)| cursor.at.as_ref().is_some_and(|at| at.leader == broker));
        for tp in led.map(|(tp, _)| *tp).collect::<Vec<_>>() {
            self.start_over(tp, problem);
        }
    }

    /// Handles the failure of a partition. Returns when it is tried again.
    pub(super) fn fail(&mut self, tp: TopicPartition, failure: Failure) -> Option<Instant> {
        let (Failure::Retry(problem) | Failure::Stop(problem)) = &failure;
        self.start_over(tp, Some(problem));
        let failures = self.cursors.get(&tp)?.failures;
        if failures < FAILURES_WITH_REFRESH {
            self.refresh_soon();
        }
        let retry_at = self.started_at + retry_time(self.started_at.elapsed(), failures, self.cursors.len());
        let cursor = self.cursors.get_mut(&tp)?;
        let Failure::Stop(why) = failure else {
            cursor.failures = failures.saturating_add(1);
            cursor.retry_at = Some(retry_at);
            return cursor.retry_at;
        };
        cursor.phase = Phase::Halted;
        let why = format!("partition {}: {why}", tp.partition);
        tracing::error!(
            mirror = self.mirror.name,
            topic = %cursor.topic.name,
            why,
            "the mirror stops a topic, which keeps its records"
        );
        let stop = MirrorUpdate::Stop { topic: tp.topic, first_epoch: cursor.mirror().first_epoch, why };
        let mirror = Arc::clone(&self.mirror);
        self.requests.push(Box::pin(async move {
            while mirror.update(stop.clone()).await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
            Event::Stopped
        }));
        None
    }
}

/// Returns when one of `partitions` is tried again that fails `now`, and has had `failures` before.
///
/// The pause doubles up to a limit of 2 to 30 s, at which the source gets about 20 checks a second if all partitions
/// fail. It ends at a multiple of [`RETRY_PAUSE`], so that partitions share their requests.
pub(super) fn retry_time(now: Duration, failures: u32, partitions: usize) -> Duration {
    let steps_max = (partitions / 5).clamp(8, 120) as u32;
    RETRY_PAUSE.mul_f64(now.div_duration_f64(RETRY_PAUSE).round()) + RETRY_PAUSE * steps_max.min(1 << failures.min(7))
}

impl Cursor {
    fn on_checked(&mut self, checked: Checked) -> Result<(), Failure> {
        let (phase, source_end) = match checked {
            Checked::Continues { last_timestamp, source_end, .. } => {
                self.last_timestamp = last_timestamp;
                (Phase::Copying, source_end)
            }
            Checked::StartsLater { source_start, source_end, .. } => {
                (Phase::Filling { to: source_start, is_log_start: true }, source_end)
            }
            Checked::EndsEarlier { log_end, source_end } => {
                let why = format!(
                    "the source's log ends at offset {source_end}, so it has lost records that were copied up to \
                     offset {log_end}"
                );
                let has_lasted = self.short_since.get_or_insert_with(Instant::now).elapsed() >= SHORT_LOG_PATIENCE;
                return Err(if has_lasted { Failure::Stop(why) } else { Failure::Retry(why) });
            }
        };
        self.phase = phase;
        self.short_since = None;
        self.progress.lock().set_checked(self.at.as_ref().map(|at| (at.leader_epoch, source_end)));
        Ok(())
    }
}
