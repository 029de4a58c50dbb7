//! Reads the records that a page shows.
//!
//! **Invariants**
//! - A viewer reads only topics that the viewer may read.
//! - Each page has limits on its records, on the bytes that are read for it, and on the time. A search that reaches one
//!   of them shows what it has found, and can be continued.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_client::{
    Client, Consumer, ConsumerConfig, ConsumerRecord, IsolationLevel, OffsetAt, OffsetReset, StartAt,
};
use highwater_record_tools::{
    NamedPartition, OffsetRange, Order, RecordDecoder, RecordFilter, RecordSearch, ScanLimits, ScanResult,
    StartPosition, scan,
};
use highwater_schema::DataFormat;
use highwater_security::Operation;
use highwater_types::{Offset, PartitionId};

use crate::context::PageContext;
use crate::params::{Params, parse_offsets};
use crate::problem::Problem;

/// The limits of a page.
pub const PAGE_LIMITS: ScanLimits =
    ScanLimits { records_max: 50, bytes_max: 64 << 20, time_max: Some(Duration::from_secs(3)) };
/// The limits of a download.
pub const DOWNLOAD_LIMITS: ScanLimits =
    ScanLimits { records_max: 10_000, bytes_max: 8 << 20, time_max: Some(Duration::from_secs(10)) };
/// The time within which the leaders must say where open transactions begin.
const STABLE_OFFSETS_WAIT: Duration = Duration::from_secs(1);
/// The largest number of words in a search. Each word is searched for in up to 64 MiB of records.
const WORDS_MAX: usize = 16;
/// The length limit of the positions in the address of the next page. Some browsers and proxies reject long addresses.
const PLACE_LENGTH_MAX: usize = 6_000;

type Ranges = BTreeMap<NamedPartition, OffsetRange>;
/// Partitions that can't be read, each with the reason.
type Unreadable = Vec<(PartitionId, String)>;

/// The records that a viewer asks for.
#[derive(Debug, Clone)]
pub struct RecordRequest {
    /// The partition to read. `None`: all.
    pub partition: Option<PartitionId>,
    /// The position to read from. `None`: the newest records come first.
    pub from: Option<StartPosition>,
    pub filter: RecordFilter,
    /// The offsets at which the page before this one has ended. Partitions that are read completely are not here.
    place: Option<BTreeMap<PartitionId, Offset>>,
}

/// The records for a page.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordsRead {
    pub records: Vec<ConsumerRecord>,
    /// The number of records that were looked at.
    pub read_records: u64,
    pub unreadable: Unreadable,
    /// The partitions with an open transaction, each with the offset from which its records can't be read yet.
    pub held_back: Vec<(PartitionId, Offset)>,
    /// The timeout has ended the read before it had the wanted records.
    pub is_timed_out: bool,
    /// There are more records after these.
    pub has_more: bool,
    /// The parameter for the next page. `None`: there is no next page, or the text would be too long.
    pub next_place: Option<String>,
}

impl RecordsRead {
    /// Fails if a partition could not be read, or if the timeout came before the first record. For responses that can't
    /// say that they are incomplete.
    pub fn check_readable(&self) -> Result<(), Problem> {
        match self.unreadable.first() {
            Some((partition, why)) => Err(Problem::later(format!("Partition {partition} is unavailable: {why}"))),
            None if self.is_timed_out && self.records.is_empty() => {
                Err(Problem::later("The read timed out before it found a record. Try again."))
            }
            None => Ok(()),
        }
    }
}

impl RecordRequest {
    pub fn parse(params: &Params) -> Result<Self, Problem> {
        let from = match params.get("from") {
            "" => None,
            text => {
                let wrong = |why| Problem::bad_entry(format!("Invalid start position {text:?}: {why}."));
                Some(text.parse::<StartPosition>().map_err(wrong)?)
            }
        };
        let filter = RecordFilter::new(params.get("key"), params.get("search"));
        if filter.word_count() > WORDS_MAX {
            return Err(Problem::bad_entry(format!("A search can have at most {WORDS_MAX} words.")));
        }
        Ok(Self {
            partition: params.partition()?,
            from: from.filter(|from| *from != StartPosition::End),
            filter,
            place: Some(params.get("place")).filter(|place| !place.is_empty()).map(parse_offsets),
        })
    }

    pub fn order(&self) -> Order {
        if self.from.is_none() { Order::NewestFirst } else { Order::OldestFirst }
    }

    /// Returns whether this is the first page.
    pub fn begins(&self) -> bool {
        self.place.is_none()
    }

    /// Returns the search for this request, with the formats that the viewer has chosen.
    pub fn search(&self, context: &PageContext) -> Result<RecordSearch, Problem> {
        Ok(RecordSearch::new(decoder(context)?, self.filter.clone()))
    }

    /// Reads the records of `topic` that `search` finds, within `limits`.
    pub async fn read(
        &self,
        context: &PageContext,
        topic: &str,
        search: &mut RecordSearch,
        limits: ScanLimits,
    ) -> Result<RecordsRead, Problem> {
        context.access().check_topic(&context.caller, Operation::Read, topic)?;
        let (mut ranges, unreadable) = self.find_ranges(context, topic).await?;
        let _turn = context.wait_to_read().await?;
        let client = context.client().await?;
        let held_back = end_at_open_transactions(&client, topic, &mut ranges).await;
        let mut consumer = client.consumer(consumer_config());
        match (&self.place, self.from) {
            (Some(place), _) => continue_at(&mut ranges, place, self.order()),
            (None, Some(from)) => begin_at(&mut ranges, &mut consumer, from.start_at(context.now())).await?,
            (None, None) => {}
        }
        let scanned = scan(&mut consumer, ranges, self.order(), limits, search).await?;
        Ok(RecordsRead { held_back, ..self.finish(scanned, unreadable) })
    }

    /// Asks the leaders where the partitions begin and end. A partition without a leader does not keep the others from
    /// being read.
    async fn find_ranges(&self, context: &PageContext, topic: &str) -> Result<(Ranges, Unreadable), Problem> {
        let id = context.topic(topic)?.id;
        let wanted: BTreeSet<PartitionId> = self.partition.into_iter().collect();
        let mut ranges = BTreeMap::new();
        let mut unreadable = Vec::new();
        for (partition, described) in context.api().admin.describe_partitions(&context.caller, id, wanted).await? {
            match described {
                Ok(it) => {
                    let range = OffsetRange { start: it.log_start_offset, end: it.high_watermark };
                    ranges.insert((topic.to_owned(), partition), range);
                }
                Err(error) => unreadable.push((partition, error.message)),
            }
        }
        Ok((ranges, unreadable))
    }

    fn finish(&self, scanned: ScanResult, mut unreadable: Unreadable) -> RecordsRead {
        unreadable.extend(scanned.stalled.into_iter().map(|stall| (stall.partition, stall.message)));
        let rest = scanned.rest.iter().filter(|(_, range)| !range.is_empty());
        let place: Vec<String> = rest
            .map(|((_, partition), range)| match self.order() {
                Order::NewestFirst => format!("{partition}:{}", range.end),
                Order::OldestFirst => format!("{partition}:{}", range.start),
            })
            .collect();
        let next = Some(place.join(",")).filter(|place| (1..=PLACE_LENGTH_MAX).contains(&place.len()));
        RecordsRead {
            records: scanned.records,
            read_records: scanned.read_records,
            unreadable,
            held_back: Vec::new(),
            is_timed_out: scanned.is_timed_out,
            has_more: !place.is_empty(),
            next_place: next,
        }
    }
}

/// Returns a decoder for the formats of the parameters `key-format` and `value-format`.
pub fn decoder(context: &PageContext) -> Result<RecordDecoder, Problem> {
    let format = |name: &str| match context.params.get(name) {
        "" => Ok(DataFormat::Auto),
        text => text.parse().map_err(|why| Problem::bad_entry(format!("Invalid format {text:?}: {why}."))),
    };
    let schemas = context.options.schemas.clone();
    RecordDecoder::new(schemas, format("key-format")?, format("value-format")?).map_err(Problem::bad_entry)
}

/// Reads the record at an offset or, if there is none, the next one.
pub async fn read_one(
    context: &PageContext,
    topic: &str,
    partition: PartitionId,
    offset: Offset,
) -> Result<Option<ConsumerRecord>, Problem> {
    let request = RecordRequest {
        partition: Some(partition),
        from: Some(StartPosition::Offset(offset)),
        filter: RecordFilter::default(),
        place: None,
    };
    let mut search = request.search(context)?;
    let found = request.read(context, topic, &mut search, ScanLimits { records_max: 1, ..PAGE_LIMITS }).await?;
    found.check_readable()?;
    if found.records.is_empty() && !found.held_back.is_empty() {
        return Err(Problem::later("An open transaction holds this record back. Try again once it has ended."));
    }
    Ok(found.records.into_iter().next())
}

/// Ends each range where its oldest open transaction begins, and returns these offsets. If the leaders do not respond,
/// the ranges stay, and the scan reports what it can't read.
async fn end_at_open_transactions(client: &Client, topic: &str, ranges: &mut Ranges) -> Vec<(PartitionId, Offset)> {
    let partitions: Vec<_> = ranges.iter().filter(|(_, range)| !range.is_empty()).map(|((_, id), _)| *id).collect();
    if partitions.is_empty() {
        return Vec::new();
    }
    let admin = client.admin();
    let asked = admin.list_offsets_as(topic, &partitions, OffsetAt::Latest, IsolationLevel::ReadCommitted);
    let Ok(Ok(ends)) = tokio::time::timeout(STABLE_OFFSETS_WAIT, asked).await else { return Vec::new() };
    let mut held_back = Vec::new();
    for (partition, end) in ends {
        if let Some(range) = ranges.get_mut(&(topic.to_owned(), partition))
            && let Some(stable) = end.offset.filter(|stable| *stable < range.end)
        {
            range.end = stable;
            held_back.push((partition, stable));
        }
    }
    held_back
}

/// Returns a configuration with which a consumer reads little more than it returns.
fn consumer_config() -> ConsumerConfig {
    ConsumerConfig::default()
        // Retention may delete the first records while they are read.
        .offset_reset(OffsetReset::Earliest)
        .poll_records_max(256)
        .partition_bytes_max(256 << 10)
        .fetch_bytes_max(2 << 20)
        .prefetch_bytes(4 << 20)
        .decompressed_bytes_max(64 << 20)
}

/// Limits the ranges to the records that come after those of the previous page.
fn continue_at(ranges: &mut Ranges, place: &BTreeMap<PartitionId, Offset>, order: Order) {
    ranges.retain(|(_, partition), range| {
        let Some(at) = place.get(partition) else { return false };
        match order {
            Order::NewestFirst => range.end = range.end.min(*at),
            Order::OldestFirst => range.start = range.start.max(*at),
        }
        true
    });
}

/// Moves the beginnings of the ranges to a position.
async fn begin_at(ranges: &mut Ranges, consumer: &mut Consumer, at: StartAt) -> Result<(), Problem> {
    if let StartAt::Timestamp(_) = at {
        let starts: Vec<_> = ranges.keys().map(|(topic, partition)| (topic, *partition, at)).collect();
        consumer.assign(starts).await?;
    }
    for ((topic, partition), range) in ranges {
        let start = match at {
            StartAt::Offset(offset) => offset,
            StartAt::Timestamp(_) => consumer.position(topic, *partition).map_or(range.end, |position| position.offset),
            _ => range.start,
        };
        range.start = start.clamp(range.start, range.end.max(range.start));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(query: &str) -> Result<RecordRequest, Problem> {
        RecordRequest::parse(&Params::parse(query.as_bytes()))
    }

    #[test]
    fn the_newest_records_come_first_unless_a_position_is_given() {
        let order = |query| request(query).unwrap().order();
        assert_eq!([order(""), order("from=end"), order("from=latest")], [Order::NewestFirst; 3]);
        assert_eq!([order("from=beginning"), order("from=offset:7"), order("from=-1h")], [Order::OldestFirst; 3]);
        let long_search = format!("search={}", "a+".repeat(WORDS_MAX + 1));
        for wrong in ["from=yesterday", "from=7", "partition=x", "partition=-1", &long_search] {
            assert!(request(wrong).is_err(), "{wrong}");
        }
    }

    fn ranges(ends: &[(u32, i64, i64)]) -> Ranges {
        let range = |(partition, start, end): &(u32, i64, i64)| {
            let id = ("orders".to_owned(), PartitionId::new(*partition));
            (id, OffsetRange { start: Offset::new(*start), end: Offset::new(*end) })
        };
        ends.iter().map(range).collect()
    }

    #[test]
    fn the_next_page_continues_where_this_one_ended() {
        for (query, place, left) in
            [("", "0:40,2:7", [(0, 10, 40), (2, 0, 7)]), ("from=-1h", "0:10,2:0", [(0, 10, 99), (2, 0, 9)])]
        {
            let rest = match query {
                "" => ranges(&[(0, 10, 40), (1, 5, 5), (2, 0, 7)]),
                _ => ranges(&[(0, 10, 99), (1, 5, 5), (2, 0, 9)]),
            };
            let scanned = ScanResult { rest, read_records: 100, ..ScanResult::default() };
            let page = request(query).unwrap().finish(scanned, Vec::new());
            assert_eq!(page.next_place.as_deref(), Some(place), "{query}");
            let mut now = ranges(&[(0, 10, 99), (1, 5, 5), (2, 0, 9)]);
            continue_at(&mut now, &parse_offsets(place), request(query).unwrap().order());
            assert_eq!(now, ranges(&left), "{query}");
        }
    }

    #[test]
    fn a_timeout_is_not_taken_for_the_absence_of_records() {
        for is_timed_out in [false, true] {
            let scanned = ScanResult { is_timed_out, ..ScanResult::default() };
            assert_eq!(request("").unwrap().finish(scanned, Vec::new()).check_readable().is_err(), is_timed_out);
        }
    }

    #[test]
    fn a_place_that_somebody_made_up_does_no_harm() {
        let mut now = ranges(&[(0, 10, 99)]);
        continue_at(&mut now, &parse_offsets("0:-5,7:1"), Order::NewestFirst);
        assert!(now.values().all(|range| range.is_empty()));
    }

    #[test]
    fn a_page_of_too_many_partitions_has_no_next_one_but_says_that_there_is_more() {
        let all: Vec<_> = (0..5_000).map(|partition| (partition, 0, 1)).collect();
        let scanned = ScanResult { rest: ranges(&all), ..ScanResult::default() };
        let page = request("").unwrap().finish(scanned, Vec::new());
        assert!(page.has_more && page.next_place.is_none());
    }
}
