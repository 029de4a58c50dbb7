//! Calls to other brokers, with retries.

use std::time::Duration;

use highwater_proto::request_error;
use highwater_types::{ErrorCode, HostPort, RequestError};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::controller_link::ClusterLink;

/// The time for which a call is retried, and the timeout of each attempt. A new coordinator loads its groups meanwhile.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Sends a request to the broker that `target` returns for each attempt.
pub(super) async fn call<T, Reply: Future<Output = Result<tonic::Response<T>, tonic::Status>>>(
    link: &ClusterLink,
    target: impl Fn() -> Result<HostPort, RequestError>,
    send: impl Fn(Channel) -> Reply,
) -> Result<T, RequestError> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let attempt = async {
            let endpoint = target()?;
            let response = timeout(CALL_TIMEOUT, send(link.peers().channel(&endpoint))).await;
            let late = || format!("the broker at {endpoint} did not respond within {CALL_TIMEOUT:?}");
            let response = response.map_err(|_| RequestError::new(ErrorCode::RequestTimedOut, late()))?;
            response.map(tonic::Response::into_inner).map_err(|status| request_error(&status))
        };
        match attempt.await {
            Err(error) if error.is_retriable() && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}
