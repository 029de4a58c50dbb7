//! Tests that the errors of clients are noted, so that `highwater explain` can find them.

use highwater_client::ErrorCode;
use highwater_proto::v1;
use highwater_security::ActivityLog;
use parking_lot::Mutex;

use crate::fake::soon;
use crate::permissions::publish;
use crate::subscribe::TestGateway;

/// The topic and the code of each error.
#[derive(Default)]
pub(super) struct TestErrors(Mutex<Vec<(String, ErrorCode)>>);

impl ActivityLog for TestErrors {
    fn note_received(&self, _: usize) {}

    fn note_sent(&self, _: usize) {}

    fn note_topic_error(&self, topic: &str, code: ErrorCode, _: &str) {
        self.0.lock().push((topic.to_owned(), code));
    }
}

#[tokio::test]
async fn each_failed_request_is_noted_once_with_its_topic() {
    let test = TestGateway::new(1).await;
    let mut client = test.connect().await;
    soon(client.publish(publish("t", ""))).await.unwrap();
    soon(client.publish(publish("called", ""))).await.unwrap_err();
    let requests = tokio_stream::iter([publish("streamed", ""), publish("t", "")]);
    let mut responses = client.publish_stream(requests).await.unwrap().into_inner();
    while soon(responses.message()).await.unwrap().is_some() {}
    soon(client.read(v1::ReadRequest { topic: "read".to_owned(), ..Default::default() })).await.unwrap_err();

    let expected = ["called", "streamed", "read"].map(|topic| (topic.to_owned(), ErrorCode::UnknownTopic));
    assert_eq!(*test.errors.0.lock(), expected);
}
