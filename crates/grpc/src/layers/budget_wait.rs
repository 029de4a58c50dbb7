//! Lets a gRPC stream wait for a budget.
//!
//! HTTP/2 does not poll a stream whose client does not read its responses. If such a stream waited in a budget's queue
//! itself, it would be granted its share and never release it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

/// The time for which a share is kept for a stream that is not polled.
const KEPT_MAX: Duration = Duration::from_secs(1);

/// Waits for `share` in a task of its own. Returns `None` if the caller was not polled for so long that the share was
/// given back. The caller then asks again.
pub(crate) async fn wait_in_task<T: Send + 'static>(share: impl Future<Output = T> + Send + 'static) -> Option<T> {
    let kept = Arc::new(Mutex::new(None));
    let (tell, told) = oneshot::channel();
    let kept_by_task = Arc::clone(&kept);
    let _task = AbortOnDropHandle::new(tokio::spawn(async move {
        let share = share.await;
        *kept_by_task.lock() = Some(share);
        // Sending fails if the stream has ended.
        let _ = tell.send(());
        tokio::time::sleep(KEPT_MAX).await;
        kept_by_task.lock().take();
    }));
    told.await.ok()?;
    kept.lock().take()
}

#[cfg(test)]
mod tests {
    use highwater_transport::Budget;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_is_not_polled_does_not_keep_its_share() {
        let budget = Budget::new(1 << 20);
        let wait = || {
            let budget = budget.clone();
            Box::pin(wait_in_task(async move { budget.acquire(1 << 20).await }))
        };
        let mut stalled = wait();
        assert!(futures::poll!(&mut stalled).is_pending());
        let other = tokio::time::timeout(2 * KEPT_MAX, wait()).await;
        assert!(other.expect("the share is given back").is_some());
        assert!(stalled.await.is_none());
    }
}
