//! Bounds the memory of responses that describe many things, such as the configs of all topics.
//!
//! Their size is known only once they are built. So few are built at a time, and none while the earlier ones that are
//! not sent yet fill their limit. They do not wait for the responses of consumers.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use highwater_transport::ConnectionMemory;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A request that names more things than this may have a large response.
pub(crate) const FEW_ITEMS_MAX: usize = 8;
/// The number of responses that are built at a time. With one, a slow coordinator would hold up all of them.
const TURNS: usize = 2;
const WAIT: Duration = Duration::from_millis(20);

/// See the [module](self). All listeners share one.
pub(crate) struct Descriptions {
    turns: Semaphore,
    unsent_bytes: Arc<AtomicUsize>,
    unsent_bytes_max: usize,
}

/// A response that counts until its last byte is dropped.
struct Unsent {
    frame: Bytes,
    total: Arc<AtomicUsize>,
}

impl Descriptions {
    pub(crate) fn new(unsent_bytes_max: usize) -> Self {
        Self { turns: Semaphore::new(TURNS), unsent_bytes: Arc::default(), unsent_bytes_max }
    }

    /// Waits until a response for the connection may be built. Keep the result until the response is counted.
    pub(crate) async fn turn(&self, memory: &ConnectionMemory) -> SemaphorePermit<'_> {
        let turn = self.turns.acquire().await.expect("the semaphore is never closed");
        while self.unsent_bytes.load(Relaxed) > self.unsent_bytes_max {
            memory.note_shortage();
            tokio::time::sleep(WAIT).await;
        }
        turn
    }

    pub(crate) fn count(&self, frame: Bytes) -> Bytes {
        self.unsent_bytes.fetch_add(frame.len(), Relaxed);
        Bytes::from_owner(Unsent { frame, total: Arc::clone(&self.unsent_bytes) })
    }
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.total.fetch_sub(self.frame.len(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_waits_until_the_earlier_ones_are_sent() {
        let (descriptions, memory) = (Descriptions::new(100), ConnectionMemory::unlimited());
        let has_turn = async || timeout(Duration::from_secs(60), descriptions.turn(&memory)).await.is_ok();
        let rest = descriptions.count(vec![0; 101].into()).slice(100..);
        assert!(!has_turn().await);
        drop(rest);
        assert!(has_turn().await);
    }
}
