//! The source's records and offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use highwater_kafka_client::{Connection, text};
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, ProducerId};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{ApiKey, BrokerId, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest};
use uuid::Uuid;

use super::session::{self, FetchSession};
use super::{Source, SourceError, SourcePartition, request_metadata};

/// The first version of Fetch that names topics by their ids. Later ones add nothing that a mirror needs.
const FETCH_BY_ID: i16 = 13;
/// The timeout of a fetch, whose response can have 64 MiB.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause that a quota of the source can ask for.
const THROTTLE_MAX: Duration = Duration::from_secs(60);
const CONSUMER: BrokerId = BrokerId(-1);
/// The replica id for which the latest offset of ListOffsets is the log's end, and not the high watermark.
const DEBUGGING_REPLICA: BrokerId = BrokerId(-2);

/// The limits of a fetch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FetchOptions {
    pub isolation: IsolationLevel,
    /// The limit of the whole response. The first batch is sent even if it is larger.
    pub max_bytes: usize,
    pub max_wait: Duration,
}

/// The response to a fetch.
#[derive(Debug)]
pub(crate) struct Fetched {
    /// The pause that the source's quota asks for (KIP-219). A throttled response may have no records.
    pub throttle: Duration,
    /// The results, in the order of the request.
    pub partitions: Vec<Result<FetchedPartition, SourceError>>,
}

/// The records of one partition, with the source's offsets.
#[derive(Debug, Clone, Default)]
pub(crate) struct FetchedPartition {
    pub log_start: Offset,
    pub last_stable: Offset,
    pub high_watermark: Offset,
    /// Batches, of which the last may be incomplete.
    pub records: Bytes,
    /// With `read_committed`, the producers and first offsets of the aborted transactions among the records.
    pub aborted: Vec<(ProducerId, Offset)>,
}

impl FetchedPartition {
    pub fn new(partition: impl std::fmt::Display, data: PartitionData) -> Result<Self, SourceError> {
        SourceError::check(ApiKey::Fetch, partition, data.error_code)?;
        let aborted = data.aborted_transactions.iter().flatten();
        Ok(Self {
            log_start: Offset::new(data.log_start_offset),
            last_stable: Offset::new(data.last_stable_offset),
            high_watermark: Offset::new(data.high_watermark),
            aborted: aborted.map(|one| (ProducerId::new(one.producer_id.0), Offset::new(one.first_offset))).collect(),
            records: data.records.unwrap_or_default(),
        })
    }
}

/// Fetches from each partition at its offset, as a consumer. The first partitions are served first, but within a
/// session the source takes turns itself. Returns no records of a topic with another id.
pub(crate) async fn fetch(
    connection: &Connection,
    mut session: Option<&mut FetchSession>,
    from: &[(SourcePartition, Offset)],
    options: FetchOptions,
) -> Result<Fetched, SourceError> {
    let failed = |error| SourceError::of_call(ApiKey::Fetch, &error);
    let has_ids = from.iter().all(|(partition, _)| !partition.topic_id.is_nil());
    let version = connection
        .version_up_to::<FetchRequest>(if has_ids { FETCH_BY_ID } else { FETCH_BY_ID - 1 })
        .map_err(failed)?;
    let max_bytes = i32::try_from(options.max_bytes).unwrap_or(i32::MAX);
    let wanted = from.iter().map(|(partition, offset)| {
        let (name, id) = match version {
            FETCH_BY_ID => (text(""), Uuid::from_bytes(*partition.topic_id.as_bytes())),
            _ => (text(partition.topic.as_str()), Uuid::nil()),
        };
        let wanted = FetchPartition::default()
            .with_partition(partition.wire_index())
            .with_current_leader_epoch(partition.leader_epoch.get())
            .with_fetch_offset(offset.get())
            .with_partition_max_bytes(max_bytes);
        ((name.into(), id, partition.wire_index()), wanted)
    });
    let wanted: Vec<_> = wanted.collect();
    let request = match &mut session {
        Some(session) => session.request(version, &wanted),
        None => FetchRequest::default().with_topics(session::topics(&wanted)),
    };
    let request = request
        .with_max_wait_ms(i32::try_from(options.max_wait.as_millis()).unwrap_or(i32::MAX))
        .with_min_bytes(1)
        .with_max_bytes(max_bytes)
        .with_isolation_level(isolation_code(options.isolation));
    let response = connection.send_with_timeout(&request, version, FETCH_TIMEOUT).await.map_err(failed)?;
    let throttle = Duration::from_millis(u64::try_from(response.throttle_time_ms).unwrap_or(0)).min(THROTTLE_MAX);
    if let Some(session) = &mut session {
        if let Some(
            ResponseError::FetchSessionIdNotFound
            | ResponseError::InvalidFetchSessionEpoch
            | ResponseError::FetchSessionTopicIdError,
        ) = ResponseError::try_from_code(response.error_code)
        {
            session.on_response(0);
            return Ok(Fetched { throttle, partitions: vec![Ok(FetchedPartition::UNKNOWN); from.len()] });
        }
        session.on_response(response.session_id);
    }
    SourceError::check(ApiKey::Fetch, "all partitions", response.error_code)?;
    let mut found = BTreeMap::new();
    for topic in response.responses {
        let key = |index| (topic.topic.clone(), topic.topic_id, index);
        found.extend(topic.partitions.into_iter().map(|data| (key(data.partition_index), data)));
    }
    let result = |((key, _), (partition, _)): (&(session::Key, _), &(SourcePartition, _))| match found.remove(key) {
        Some(data) => {
            let fetched = FetchedPartition::new(partition, data);
            session.iter_mut().for_each(|session| session.on_reported(key, fetched.as_ref().ok()));
            fetched
        }
        // Kafka leaves all partitions out of a throttled response.
        None if !throttle.is_zero() => Ok(FetchedPartition::UNKNOWN),
        None => (session.as_mut().and_then(|session| session.unchanged(key)))
            .ok_or_else(|| SourceError::missing(ApiKey::Fetch, partition)),
    };
    let mut partitions: Vec<_> = wanted.iter().zip(from).map(result).collect();
    if version < FETCH_BY_ID {
        reject_recreated(connection, from, &mut partitions).await?;
    }
    Ok(Fetched { throttle, partitions })
}

/// Replaces the records that a fetch by name has got from another topic of that name by an error. Kafka 2.8 and 3.0
/// have topic ids, but not in Fetch. A broker forgets the old id before it has the new log, so it is asked after the
/// fetch.
async fn reject_recreated(
    connection: &Connection,
    from: &[(SourcePartition, Offset)],
    results: &mut [Result<FetchedPartition, SourceError>],
) -> Result<(), SourceError> {
    let unconfirmed: Vec<_> = (from.iter().map(|(partition, _)| partition).zip(results))
        .filter(|(partition, result)| {
            !partition.topic_id.is_nil() && result.as_ref().is_ok_and(|fetched| !fetched.records.is_empty())
        })
        .collect();
    if unconfirmed.is_empty() {
        return Ok(());
    }
    let names: BTreeSet<_> = unconfirmed.iter().map(|(partition, _)| partition.topic.to_string()).collect();
    let metadata = request_metadata(connection, Some(&Vec::from_iter(names))).await?;
    for (partition, result) in unconfirmed {
        if let Err(error) = partition.check_topic_id(&metadata) {
            *result = Err(error);
        }
    }
    Ok(())
}

impl FetchedPartition {
    const UNKNOWN: Self = Self {
        log_start: Offset::new(-1),
        last_stable: Offset::new(-1),
        high_watermark: Offset::new(-1),
        records: Bytes::new(),
        aborted: Vec::new(),
    };

    /// Returns whether the response says anything about the partition. A throttled one does not.
    pub fn has_offsets(&self) -> bool {
        self.high_watermark >= Offset::ZERO
    }
}

fn isolation_code(isolation: IsolationLevel) -> i8 {
    i8::from(isolation == IsolationLevel::ReadCommitted)
}

/// An offset of a partition at the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Boundary {
    LogStart,
    LastStable,
    HighWatermark,
    /// The end of the leader's log. Records below it may be acknowledged with `acks=1`, and the high watermark of a new
    /// leader may be below that of its predecessor.
    LogEnd,
    /// The offset at which this leader epoch ends (KIP-320).
    EpochEnd(LeaderEpoch),
}

/// The error code and the offset of each partition in a response, by topic and index.
type Offsets = BTreeMap<(String, i32), (i16, i64)>;

impl Source {
    pub async fn offset(&self, partition: &SourcePartition, boundary: Boundary) -> Result<Offset, SourceError> {
        self.offsets(std::slice::from_ref(partition), boundary).await.remove(0)
    }

    /// Asks the leaders of the partitions where their logs start and end.
    pub async fn ranges(&self, partitions: &[SourcePartition]) -> Vec<Result<Range<Offset>, SourceError>> {
        let (starts, ends) =
            tokio::join!(self.offsets(partitions, Boundary::LogStart), self.offsets(partitions, Boundary::LogEnd));
        starts.into_iter().zip(ends).map(|(start, end)| Ok(start?..end?)).collect()
    }

    /// Asks the leaders of the partitions for an offset. The results are in the order of the partitions.
    pub async fn offsets(
        &self,
        partitions: &[SourcePartition],
        boundary: Boundary,
    ) -> Vec<Result<Offset, SourceError>> {
        let mut by_leader: BTreeMap<i32, BTreeMap<&str, Vec<&SourcePartition>>> = BTreeMap::new();
        for partition in partitions {
            by_leader.entry(partition.leader).or_default().entry(partition.topic.as_str()).or_default().push(partition);
        }
        let is_by_epoch = matches!(boundary, Boundary::LogEnd | Boundary::EpochEnd(_));
        let mut asked = Vec::new();
        for (leader, topics) in &by_leader {
            asked.push(async move {
                let offsets = match boundary {
                    Boundary::LogEnd => self.log_ends(*leader, topics).await,
                    Boundary::EpochEnd(_) => self.epoch_ends(*leader, topics, boundary).await,
                    _ => self.list_offsets(*leader, topics, boundary).await,
                };
                (*leader, offsets)
            });
        }
        let responses: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
        let api = if is_by_epoch { ApiKey::OffsetForLeaderEpoch } else { ApiKey::ListOffsets };
        let result = |partition: &SourcePartition| {
            let offsets = responses[&partition.leader].as_ref().map_err(SourceError::clone)?;
            let found = offsets.get(&(partition.topic.to_string(), partition.wire_index()));
            let (code, offset) = found.ok_or_else(|| SourceError::missing(api, partition))?;
            SourceError::check(api, partition, *code)?;
            let is_valid = *offset >= 0 || matches!(boundary, Boundary::EpochEnd(_));
            if is_valid {
                Ok(Offset::new(*offset))
            } else {
                Err(SourceError::missing(api, format!("the offset of {partition}")))
            }
        };
        partitions.iter().map(result).collect()
    }

    /// Returns where the leader's current epoch ends. Kafka stores no epochs for a log with `message.format.version`
    /// below 0.11, nor afterwards until the next append. For such a log, ListOffsets tells the end.
    async fn log_ends(
        &self,
        leader: i32,
        topics: &BTreeMap<&str, Vec<&SourcePartition>>,
    ) -> Result<Offsets, SourceError> {
        let mut ends = self.epoch_ends(leader, topics, Boundary::LogEnd).await?;
        let is_undefined = |(code, offset): &(i16, i64)| *code == 0 && *offset < 0;
        if ends.values().any(is_undefined) {
            for (partition, listed) in self.list_offsets(leader, topics, Boundary::LogEnd).await? {
                if let Some(end) = ends.get_mut(&partition).filter(|end| is_undefined(end)) {
                    *end = listed;
                }
            }
        }
        Ok(ends)
    }

    async fn list_offsets(
        &self,
        leader: i32,
        topics: &BTreeMap<&str, Vec<&SourcePartition>>,
        boundary: Boundary,
    ) -> Result<Offsets, SourceError> {
        let partition = |partition: &&SourcePartition| {
            ListOffsetsPartition::default()
                .with_partition_index(partition.wire_index())
                .with_current_leader_epoch(partition.leader_epoch.get())
                .with_timestamp(if boundary == Boundary::LogStart { -2 } else { -1 })
        };
        let topics = topics.iter().map(|(name, partitions)| {
            ListOffsetsTopic::default()
                .with_name(text(name).into())
                .with_partitions(partitions.iter().map(partition).collect())
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id(if boundary == Boundary::LogEnd { DEBUGGING_REPLICA } else { CONSUMER })
            .with_isolation_level(i8::from(boundary == Boundary::LastStable))
            .with_topics(topics.collect());
        let response = self.call_up_to(Some(leader), 6, |_| request).await?;
        let offsets = response.topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|one| ((topic.name.to_string(), one.partition_index), (one.error_code, one.offset)))
        });
        Ok(offsets.collect())
    }

    async fn epoch_ends(
        &self,
        leader: i32,
        topics: &BTreeMap<&str, Vec<&SourcePartition>>,
        boundary: Boundary,
    ) -> Result<Offsets, SourceError> {
        let partition = |partition: &&SourcePartition| {
            let epoch = if let Boundary::EpochEnd(epoch) = boundary { epoch } else { partition.leader_epoch };
            OffsetForLeaderPartition::default()
                .with_partition(partition.wire_index())
                .with_current_leader_epoch(partition.leader_epoch.get())
                .with_leader_epoch(epoch.get())
        };
        let topics = topics.iter().map(|(name, partitions)| {
            OffsetForLeaderTopic::default()
                .with_topic(text(name).into())
                .with_partitions(partitions.iter().map(partition).collect())
        });
        let request = OffsetForLeaderEpochRequest::default().with_replica_id(CONSUMER).with_topics(topics.collect());
        let response = self.call(Some(leader), |_| request).await?;
        let offsets = response.topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|one| ((topic.topic.to_string(), one.partition), (one.error_code, one.end_offset)))
        });
        Ok(offsets.collect())
    }

    /// Fetches from one partition, on the connection that other calls share. Waits while the source throttles the
    /// mirror.
    pub async fn fetch_one(
        &self,
        partition: &SourcePartition,
        from: Offset,
        options: FetchOptions,
    ) -> Result<FetchedPartition, SourceError> {
        let connection = self.shared_connection(Some(partition.leader), ApiKey::Fetch).await?;
        Self::fetch_one_on(&connection, partition, from, options).await
    }

    /// Like [`Self::fetch_one`], on this connection.
    pub async fn fetch_one_on(
        connection: &Connection,
        partition: &SourcePartition,
        from: Offset,
        options: FetchOptions,
    ) -> Result<FetchedPartition, SourceError> {
        loop {
            let Fetched { throttle, mut partitions } =
                fetch(connection, None, &[(partition.clone(), from)], options).await?;
            let fetched = partitions.remove(0)?;
            if throttle.is_zero() {
                return Ok(fetched);
            }
            tokio::time::sleep(throttle).await;
            if !fetched.records.is_empty() {
                return Ok(fetched);
            }
        }
    }
}
