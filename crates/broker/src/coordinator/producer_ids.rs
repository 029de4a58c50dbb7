//! Gives out producer ids. The controllers allocate blocks of ids to brokers.
//!
//! **Invariant**: no id is given out twice, by this broker or any other. The controllers commit the allocation of a
//! block before the broker gets it. When a broker stops, the rest of its block is never used.
//!
//! Example: this broker has the block 5000 to 5999. When it has given out 5800, fewer than 200 ids are left, and it
//! asks for the next block. Other brokers got blocks in the meantime, so it gets 8000 to 8999. After 5999, it gives
//! out 8000.

use parking_lot::Mutex;
use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_metadata::{CommandResponse, NodeCommand};
use highwater_types::{ErrorCode, ProducerId, RequestError};
use tokio::sync::Mutex as AsyncMutex;
use tokio_util::sync::CancellationToken;

use crate::controller_link::ClusterLink;

/// If fewer ids than this are left in the current block, the broker asks for the next one.
const LEFT_MIN: i64 = 200;

/// A block of producer ids: those from `next` up to `end` (exclusive) are left.
#[derive(Debug, Clone, Copy, Default)]
struct Block {
    next: i64,
    end: i64,
}

impl Block {
    fn left(&self) -> i64 {
        self.end - self.next
    }
}

/// The blocks of this broker.
#[derive(Default)]
struct Blocks {
    current: Block,
    /// The block that follows `current`, if the controllers have allocated it already.
    next: Option<Block>,
}

impl Blocks {
    /// Takes an id, if there is one. Also returns whether the broker should ask for another block.
    fn take_id(&mut self) -> (Option<ProducerId>, bool) {
        if self.current.left() == 0
            && let Some(next) = self.next.take()
        {
            self.current = next;
        }
        let id = (self.current.left() > 0).then(|| {
            let id = self.current.next;
            self.current.next += 1;
            ProducerId::new(id)
        });
        (id, self.wants_more())
    }

    /// Returns whether the broker should ask for the next block.
    fn wants_more(&self) -> bool {
        self.next.is_none() && self.current.left() < LEFT_MIN
    }
}

/// Asks the active controller for a block.
type AllocateBlock = Box<dyn Fn() -> BoxFuture<'static, Result<CommandResponse, RequestError>> + Send + Sync>;

/// The producer ids of this broker. The module describes it.
pub struct ProducerIds {
    allocate: AllocateBlock,
    blocks: Mutex<Blocks>,
    /// Locked while a block is being allocated, so that there is one request at a time.
    allocating: AsyncMutex<()>,
}

impl ProducerIds {
    pub(crate) fn new(link: ClusterLink) -> Arc<Self> {
        Self::with_allocator(Box::new(move || {
            let link = link.clone();
            Box::pin(async move {
                let broker = link.broker();
                let broker_epoch = link.broker_epoch();
                let command = NodeCommand::AllocateProducerIds { broker, broker_epoch };
                link.execute(command).await.map(|(response, _)| response)
            })
        }))
    }

    fn with_allocator(allocate: AllocateBlock) -> Arc<Self> {
        Arc::new(Self { allocate, blocks: Mutex::default(), allocating: AsyncMutex::default() })
    }

    fn take_id(&self) -> (Option<ProducerId>, bool) {
        self.blocks.lock().take_id()
    }

    /// Returns an id that was never given out before. Waits only if the broker has no ids left. Fails if the
    /// controllers do not allocate a block.
    pub async fn next(self: &Arc<Self>) -> Result<ProducerId, RequestError> {
        loop {
            let (id, wants_more) = self.take_id();
            if let Some(id) = id {
                if wants_more {
                    self.allocate_ahead();
                }
                return Ok(id);
            }
            let allocating = self.allocating.lock().await;
            // Another caller may have got a block while this one waited for the lock.
            if let (Some(id), _) = self.take_id() {
                return Ok(id);
            }
            self.allocate_block().await?;
            drop(allocating);
        }
    }

    /// Asks for the first block once the controllers have unfenced this broker. With a block, the broker can serve new
    /// producers while there is no quorum of controllers.
    pub(super) async fn allocate_first(self: Arc<Self>, link: ClusterLink, stopping: CancellationToken) {
        if stopping.run_until_cancelled(link.unfenced()).await == Some(true) {
            self.allocate_ahead();
        }
    }

    /// Asks for the next block in the background, if few ids are left.
    fn allocate_ahead(self: &Arc<Self>) {
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let Ok(_allocating) = this.allocating.try_lock() else { return };
            // Several callers may have asked for the same block, and one of them has got it already.
            if !this.blocks.lock().wants_more() {
                return;
            }
            if let Err(error) = this.allocate_block().await {
                // Once no ids are left, the next caller asks again, and gets the error.
                tracing::debug!(reason = error.message, "could not get the next block of producer ids yet");
            }
        });
    }

    async fn allocate_block(&self) -> Result<(), RequestError> {
        let response = (self.allocate)().await.map_err(|error| match error.code {
            // The broker is not registered yet. The client's request is valid, and it should try again.
            ErrorCode::StaleBrokerEpoch => RequestError::new(ErrorCode::ControllerNotAvailable, error.message),
            _ => error,
        });
        match response? {
            CommandResponse::ProducerIdsAllocated { first, count } => {
                let block = Block { next: first.get(), end: first.get() + i64::from(count) };
                self.blocks.lock().next = Some(block);
                Ok(())
            }
            other => Err(RequestError::new(
                ErrorCode::Internal,
                format!("the controller has responded with something other than a block of producer ids: {other:?}"),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

    use futures::FutureExt;
    use highwater_replica::testing::eventually;

    use super::*;

    /// Creates producer ids whose first `rejections` allocations fail. Also returns the number of allocated ids.
    fn ids(rejections: usize) -> (Arc<ProducerIds>, Arc<AtomicI64>) {
        let given = Arc::new(AtomicI64::new(0));
        let counter = Arc::clone(&given);
        let rejections = AtomicUsize::new(rejections);
        let allocate = move || {
            let rejects =
                rejections.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
            let first = ProducerId::new(if rejects { 0 } else { counter.fetch_add(1000, Ordering::Relaxed) });
            let rejected = || RequestError::new(ErrorCode::ControllerNotAvailable, "none");
            let result = Ok(CommandResponse::ProducerIdsAllocated { first, count: 1000 });
            async move { if rejects { Err(rejected()) } else { result } }.boxed()
        };
        (ProducerIds::with_allocator(Box::new(allocate)), given)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn ids_are_never_given_twice() {
        let (ids, _) = ids(0);
        let take = |_| {
            let ids = Arc::clone(&ids);
            tokio::spawn(async move {
                let mut mine = Vec::new();
                for _ in 0..700 {
                    mine.push(ids.next().await.unwrap());
                }
                mine
            })
        };
        let all = futures::future::join_all((0..8).map(take)).await;
        let all: BTreeSet<ProducerId> = all.into_iter().flat_map(Result::unwrap).collect();
        assert_eq!(all.len(), 8 * 700);
    }

    #[tokio::test]
    async fn p6_before_its_registration_a_broker_responds_with_a_retriable_error() {
        let allocate = || async { Err(RequestError::new(ErrorCode::StaleBrokerEpoch, "epoch -1")) }.boxed();
        let error = ProducerIds::with_allocator(Box::new(allocate)).next().await.unwrap_err();
        assert_eq!(error.code, ErrorCode::ControllerNotAvailable);
        assert!(error.is_retriable());
    }

    #[tokio::test]
    async fn the_next_block_is_allocated_ahead_of_time_and_a_rejection_reaches_the_caller() {
        let (ids, given) = ids(1);
        assert_eq!(ids.next().await.unwrap_err().code, ErrorCode::ControllerNotAvailable);
        for n in 0..801 {
            assert_eq!(ids.next().await.unwrap().get(), n);
        }
        eventually(|| given.load(Ordering::Relaxed) == 2000).await;
    }

    #[tokio::test]
    async fn callers_that_ask_for_the_next_block_at_the_same_time_get_one_and_no_block_is_dropped() {
        let (ids, given) = ids(0);
        // The last ten of these calls each ask for the next block. The requests run only after all the calls.
        for n in 0..810 {
            assert_eq!(ids.next().await.unwrap().get(), n);
        }
        eventually(|| given.load(Ordering::Relaxed) >= 2000).await;
        for n in 810..1800 {
            assert_eq!(ids.next().await.unwrap().get(), n);
        }
    }
}
