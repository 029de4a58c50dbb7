//! Finds out that a topic, or a partition of it, does not exist.
//!
//! A topic that is missing in this client's metadata may have been created a moment ago. The creation of a topic gets
//! its response only once every unfenced broker knows the topic. So if no broker knows it, it does not exist, and there
//! is nothing to wait for. The same holds for partitions that are added to a topic.
//!
//! While a broker does not respond, nothing is certain: the others may be cut off from the controllers. Then the client
//! waits for the topic as long as [`topic_wait`](crate::ClientBuilder::topic_wait) says.

use std::time::Duration;

use highwater_proto::{MESSAGE_SIZE_MAX, v1};
use highwater_types::PartitionId;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use v1::metadata_client::MetadataClient;

use crate::call::call_all_brokers;
use crate::client::ClientInner;

/// Time before the brokers are asked. Usually the topic appears within it, if it is being created. It also limits how
/// often an application that goes on using a missing topic makes the client ask.
const GRACE: Duration = Duration::from_millis(100);

/// Asks the brokers for topics that this client does not know, one topic after the other.
#[derive(Default)]
pub(crate) struct MissingTopics {
    /// The last partition that no broker knew, and when the brokers were asked. Many records may be sent to one missing
    /// topic at the same time: the response is for all of them.
    last: Mutex<Option<(String, PartitionId, Instant)>>,
}

impl MissingTopics {
    /// Returns once it is certain that no topic `name` has `partition`. Never returns if the partition exists.
    pub async fn wait_until_certain(&self, client: &ClientInner, name: &str, partition: PartitionId) {
        let since = Instant::now();
        loop {
            sleep(GRACE).await;
            let mut last = self.last.lock().await;
            if last
                .as_ref()
                .is_some_and(|(topic, missing, asked)| topic == name && *missing == partition && *asked >= since)
            {
                return;
            }
            let asked = Instant::now();
            if is_unknown_everywhere(client, name, partition).await {
                *last = Some((name.to_owned(), partition, asked));
                return;
            }
        }
    }
}

/// Returns whether every broker has responded, and none knows the partition.
async fn is_unknown_everywhere(client: &ClientInner, name: &str, partition: PartitionId) -> bool {
    let request = v1::GetMetadataRequest { topics: vec![name.to_owned()] };
    let send = |channel| {
        let request = request.clone();
        async move {
            let mut client = MetadataClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX);
            client.get_metadata(request).await
        }
    };
    let responses = call_all_brokers(client, &format!("look for topic {name:?}"), send).await;
    let lacks_partition = |topic: &v1::TopicInfo| topic.partitions.len() <= partition.get() as usize;
    responses.is_ok_and(|responses| {
        !responses.is_empty() && responses.iter().flat_map(|(_, update)| &update.topics).all(lacks_partition)
    })
}
