//! Keeps the requests of a stream from overtaking a publisher's first request.
//!
//! The first request may have any sequence number. If request 1 fails, the cluster therefore sees no gap before request
//! 2. Only the stream that has carried both knows that one is missing.

use std::collections::BTreeMap;

use highwater_proto::v1;
use highwater_types::TopicName;

use super::check_request;

/// The number of publishers whose failure a stream remembers. It is bounded because clients choose the names. The first
/// request of a further one can be overtaken, and its repetition is then rejected.
const PUBLISHERS_MAX: usize = 256;

/// The lowest sequence number that has failed on one stream since the last success, by publisher id and topic.
#[derive(Default)]
pub(crate) struct FailedRequests(BTreeMap<(String, TopicName), u64>);

impl FailedRequests {
    /// Calls `accept` with the request and its publisher's lowest failed sequence number, and notes the outcome.
    pub async fn track<T, F: Future<Output = Result<T, v1::Error>>>(
        &mut self,
        request: v1::PublishRequest,
        accept: impl FnOnce(v1::PublishRequest, Option<u64>) -> F,
    ) -> Result<T, v1::Error> {
        let Some(key) = key_of(&request) else { return accept(request, None).await };
        let failed_before = self.0.remove(&key);
        let lowest = request.sequence.min(failed_before.unwrap_or(u64::MAX));
        let accepted = accept(request, failed_before).await;
        if accepted.is_err() && self.0.len() < PUBLISHERS_MAX {
            self.0.insert(key, lowest);
        }
        accepted
    }
}

/// Returns `None` for a request without a publisher id, and for one that can never be stored.
fn key_of(request: &v1::PublishRequest) -> Option<(String, TopicName)> {
    if request.publisher_id.is_empty() || check_request(request).is_err() {
        return None;
    }
    Some((request.publisher_id.clone(), TopicName::new(&request.topic).ok()?))
}
