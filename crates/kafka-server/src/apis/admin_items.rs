//! Helpers for administrative requests with many items, such as topics. Each item has a result of its own, with an
//! error message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use highwater_types::{KafkaConfigError, RequestError, TopicName};
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
use tokio::time::{Instant, timeout_at};

use crate::error::{self, Responder};

/// The largest number of items of one request that are carried out at the same time.
const CONCURRENT_ITEMS_MAX: usize = 16;

/// Why an item of a request is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ItemError {
    pub error: ResponseError,
    pub message: String,
}

impl ItemError {
    pub(super) fn new(error: ResponseError, message: impl Into<String>) -> Self {
        Self { error, message: message.into() }
    }

    /// The request itself is wrong, whatever the state of the cluster.
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ResponseError::InvalidRequest, message)
    }

    pub(super) fn duplicate_topic(topic: &str) -> Self {
        Self::invalid(format!("topic {topic:?} is in the request more than once"))
    }

    pub(super) fn unknown_topic(name: &str) -> Self {
        // A response repeats the message for each partition, and a name that is not valid can be long.
        let message = match TopicName::new(name) {
            Ok(_) => format!("unknown topic {name:?}"),
            Err(_) => "there is no such topic, because its name is not valid".to_owned(),
        };
        Self::new(ResponseError::UnknownTopicOrPartition, message)
    }
}

impl From<RequestError> for ItemError {
    fn from(error: RequestError) -> Self {
        Self::new(error::from_code(Responder::Controller, error.code), error.message)
    }
}

impl From<KafkaConfigError> for ItemError {
    fn from(error: KafkaConfigError) -> Self {
        Self::new(ResponseError::InvalidConfig, error.to_string())
    }
}

/// Returns the error code and the error message of an item.
pub(super) fn code_and_message<T>(result: &Result<T, ItemError>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (error::NONE, None),
        Err(error) => (error.error.code(), Some(StrBytes::from_string(error.message.clone()))),
    }
}

/// The time until which the client waits for a response.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadline {
    at: Instant,
    timeout: Duration,
}

/// The shortest time that is allowed for a request. Some clients send a timeout of 0, as librdkafka does with
/// `operation_timeout=0`. They still expect the result if it is known soon.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

impl Deadline {
    pub(super) fn after_ms(timeout_ms: i32) -> Self {
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).max(TIMEOUT_MIN);
        Self { at: Instant::now() + timeout, timeout }
    }

    /// Waits for the result of a request to the broker. Fails with REQUEST_TIMED_OUT at the deadline. The outcome is
    /// unknown then.
    pub(super) async fn wait_for<T>(
        self,
        request: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, ItemError> {
        match timeout_at(self.at, request).await {
            Ok(result) => Ok(result?),
            Err(_) => {
                let message =
                    format!("the request was not completed within {:?}; it may still take effect", self.timeout);
                Err(ItemError::new(ResponseError::RequestTimedOut, message))
            }
        }
    }
}

/// Calls `run` for up to [`CONCURRENT_ITEMS_MAX`] items at the same time. Returns the results in the order of the
/// items. A future can take kilobytes, so each one is created only when it is run.
pub(super) async fn run_concurrently<T, F: Future>(items: Vec<T>, run: impl FnMut(T) -> F) -> Vec<F::Output> {
    stream::iter(items).map(run).buffered(CONCURRENT_ITEMS_MAX).collect().await
}

/// Returns one item for each key, in their order, and whether the key occurred more than once.
pub(super) fn deduplicate<T, K: Ord + Clone>(items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<(T, bool)> {
    let duplicates = duplicates(items.iter().map(&key));
    let mut not_returned = duplicates.clone();
    let first_with_key = |item: T| {
        let key = key(&item);
        let is_duplicate = duplicates.contains(&key);
        (!is_duplicate || not_returned.remove(&key)).then_some((item, is_duplicate))
    };
    items.into_iter().filter_map(first_with_key).collect()
}

/// Returns the first item of each key. A short request that repeats a name would otherwise cause a huge response.
pub(super) fn distinct<T, K: Ord>(mut items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(key(item)));
    items
}

/// Returns one item for each key, in the order in which the keys are first named. `merge` adds a later item to it.
pub(super) fn merge_repeated<T, K: Ord>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
    merge: impl Fn(&mut T, T),
) -> Vec<T> {
    let mut merged = Vec::new();
    let mut positions = BTreeMap::new();
    for item in items {
        let position = *positions.entry(key(&item)).or_insert(merged.len());
        match merged.get_mut(position) {
            Some(first) => merge(first, item),
            None => merged.push(item),
        }
    }
    merged
}

/// Adds `more` to a list of what a request asks for. `None` asks for everything.
pub(super) fn merge_selection<T>(selection: &mut Option<Vec<T>>, more: Option<Vec<T>>) {
    *selection = selection.take().zip(more).map(|(mut all, more)| {
        all.extend(more);
        all
    });
}

/// Returns each topic once, with each of its partitions once.
pub(super) fn distinct_partitions<N: Ord + Clone>(
    topics: impl IntoIterator<Item = (N, Vec<i32>)>,
) -> Vec<(N, Vec<i32>)> {
    let merged = merge_repeated(topics, |(name, _)| name.clone(), |(_, indexes), (_, more)| indexes.extend(more));
    merged.into_iter().map(|(name, indexes)| (name, distinct(indexes, |index| *index))).collect()
}

/// Returns the items that occur more than once.
pub(super) fn duplicates<T: Ord + Clone>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    items.into_iter().filter(|item| !seen.insert(item.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_item_asks_for_all_that_its_repeats_ask_for() {
        let topics = [("b", vec![2, 1]), ("a", vec![0]), ("b", vec![1, 3])];
        assert_eq!(distinct_partitions(topics), [("b", vec![2, 1, 3]), ("a", vec![0])]);
        let asked = [(1, Some(vec!['x'])), (2, Some(vec!['x'])), (1, Some(vec!['y'])), (2, None), (2, Some(vec!['z']))];
        let merged = merge_repeated(asked, |(key, _)| *key, |first, later| merge_selection(&mut first.1, later.1));
        assert_eq!(merged, [(1, Some(vec!['x', 'y'])), (2, None)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_without_a_timeout_waits_for_one_second() {
        for timeout_ms in [i32::MIN, -1, 0, 1] {
            let complete_after = async |time| {
                let request = async {
                    tokio::time::sleep(time).await;
                    Ok(())
                };
                Deadline::after_ms(timeout_ms).wait_for(request).await.map_err(|error| error.error)
            };
            assert_eq!(complete_after(Duration::from_millis(900)).await, Ok(()), "{timeout_ms} ms");
            assert_eq!(complete_after(Duration::from_millis(1100)).await, Err(ResponseError::RequestTimedOut));
        }
    }
}
