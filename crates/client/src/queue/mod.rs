//! The worker of a queue, which Kafka calls a share consumer (KIP-932).
//!
//! One background task sends the `heartbeat`s and runs the `driver`. The driver has a `session` with each leader, and
//! knows the locks and acknowledgements of each `partition`. `turns` divides the prefetch limit among the leaders. The
//! application and the task meet only in the `exchange`.

mod acquired;
mod config;
mod delivery;
mod driver;
mod exchange;
mod heartbeat;
mod partition;
mod session;
mod turns;

pub use config::QueueConfig;
pub use delivery::{Confirmation, QueueDelivery};

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::task::coop::consume_budget;

use crate::client::ClientInner;
use crate::consumer::group::shared::uuid;
use crate::queue::driver::Driver;
use crate::queue::exchange::{Ending, Exchange, ExchangeGuard};
use crate::queue::heartbeat::Heartbeats;
use crate::{ConsumeError, InvalidSetting, StalledPartition};

/// A member of a queue. Any number of workers read the same partitions, and each record is locked for one of them.
///
/// ```no_run
/// # async fn run(client: highwater_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use highwater_client::QueueConfig;
///
/// let worker = client.queue_worker(QueueConfig::new("billing", ["orders"]))?;
/// for _ in 0..100 {
///     let delivery = worker.recv().await?;
///     println!("{:?}", delivery.record().value);
///     delivery.accept();
/// }
/// worker.close().await;
/// # Ok(()) }
/// ```
///
/// Each record is delivered at least once. The worker follows changes of leaders and of the coordinator by itself.
/// Several tasks can share one worker through an [`Arc`].
///
/// [`close`](Self::close) the worker when it is done. A worker that is dropped vanishes as if its process had died: it
/// sends nothing more, not even waiting acknowledgements, and stays in the group until its session times out.
pub struct QueueWorker {
    exchange: Arc<Exchange>,
    member_id: String,
    /// `None` once the worker is closing. The task then ends by itself.
    task: Option<JoinHandle<()>>,
}

impl Drop for QueueWorker {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            self.exchange.end();
            task.abort();
        } else {
            // A delivery that is dropped after a cancelled `disconnect` must not release its record.
            self.exchange.reject_later_decisions();
        }
    }
}

impl QueueWorker {
    pub(crate) fn new(client: Arc<ClientInner>, config: QueueConfig) -> Result<Self, InvalidSetting> {
        config.check()?;
        let member_id = uuid(client.env.entropy.next_u128());
        let exchange = Arc::new(Exchange::new(config.prefetch_bytes));
        let (assigned, assignment) = watch::channel(Default::default());
        let heartbeats = Heartbeats::new(Arc::clone(&client), &config, member_id.clone());
        let driver = Driver::new(client, config, member_id.clone(), Arc::clone(&exchange));
        let guard = ExchangeGuard(Arc::clone(&exchange));
        let task = tokio::spawn(async move {
            let stay_member = async {
                guard.0.fail(heartbeats.run(&assigned, &guard.0.assignment_error).await);
                // The driver still sends acknowledgements.
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = Box::pin(driver.run(assignment)) => {}
                () = stay_member => {}
            }
            drop(guard);
            heartbeats.leave().await;
        });
        Ok(Self { exchange, member_id, task: Some(task) })
    }

    /// Returns the id under which the group knows this worker. It never changes.
    pub fn member_id(&self) -> &str {
        &self.member_id
    }

    /// Waits for the next record. A record whose lock may have expired while it waited is left out, and the queue
    /// delivers it again.
    ///
    /// Fails if retrying can't help: for example, if the user is not authorized, or if the id is that of a consumer
    /// group. The worker then fetches no more, and each call returns that error. Other failures are retried, and logged
    /// as warnings if they last.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, no record is lost.
    pub async fn recv(&self) -> Result<QueueDelivery, ConsumeError> {
        // An application that receives in a loop must not keep the driver from running in a single-threaded runtime.
        consume_budget().await;
        loop {
            if let Some(delivery) = self.try_recv()? {
                return Ok(delivery);
            }
            self.exchange.arrived.notified().await;
        }
    }

    /// Returns a record like [`recv`](Self::recv), if one is there already.
    pub fn try_recv(&self) -> Result<Option<QueueDelivery>, ConsumeError> {
        Ok(self.exchange.take_record()?.map(|acquired| QueueDelivery::new(acquired, Arc::clone(&self.exchange))))
    }

    /// Returns the assigned partitions that have no leader, or whose last request has failed.
    pub fn stalled(&self) -> Vec<StalledPartition> {
        self.exchange.stalls.lock().clone()
    }

    /// Returns why this worker may lack partitions: the last heartbeat has failed, or one of its topics does not exist.
    /// The worker keeps trying.
    pub fn assignment_error(&self) -> Option<crate::AdminError> {
        self.exchange.assignment_error.lock().clone()
    }

    /// Allows the worker to acquire so many more records. Has no effect without [`QueueConfig::credit`].
    pub fn add_credit(&self, records: u64) {
        self.exchange.add_credit(records);
    }

    /// Sends no more fetches, so that the application can finish its work before it [closes](Self::close) the worker. A
    /// fetch that waits at a leader can still bring records.
    pub fn stop_fetching(&self) {
        self.exchange.stop_fetching();
    }

    /// Waits for the results of all acknowledgements, releases the worker's other records, and leaves the group.
    /// Other workers get the released records after the back-off, so finish or stop the work on all deliveries first.
    ///
    /// Prefetched records that `recv` has not returned are refunded: they are available immediately, and lose no
    /// delivery.
    ///
    /// Takes at most 20 s if brokers do not respond. The [`Confirmation`] of each acknowledgement has its result.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after its first poll, the worker ends in the background. It still sends the
    /// acknowledgements that were made until then.
    pub async fn close(self) {
        self.end(Ending::Close).await;
    }

    /// Does the same as [`close`](Self::close), but ends the sessions as a lost connection does. So an ordered queue
    /// keeps the worker's records locked until their locks expire. This is for work that may still go on elsewhere.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after its first poll, the worker ends in the background. It still sends the
    /// acknowledgements that were made until then.
    pub async fn disconnect(self) {
        self.end(Ending::Disconnect).await;
    }

    async fn end(mut self, ending: Ending) {
        self.exchange.begin_ending(ending);
        let Some(task) = self.task.take() else { return };
        // The task fails only if its runtime has ended, and then nothing is left to wait for.
        let _ = task.await;
    }
}
