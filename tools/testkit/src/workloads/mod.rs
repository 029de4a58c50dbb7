//! Workloads: clients that run while faults are injected, on real processes and in the simulation. They record in a
//! history what they do and see, and which guarantees hold for it. [`crate::oracle`] checks the history.

pub mod appends;
pub mod front;
pub mod grpc_pipeline;
pub mod grpc_publisher;
pub mod grpc_reader;
pub mod impostor;
pub mod leavers;
pub mod members;
pub mod permissions;
pub mod pipeline;
pub mod probe;
pub mod queues;
pub mod readers;
pub mod replays;
pub mod retention;
pub mod shape;
pub mod subscribers;
pub mod table;
pub mod transactors;
pub mod trims;
pub mod zombies;

use std::error::Error;
use std::time::Duration;

use highwater_client::{AdminError, Client, ErrorCode, NewTopic};
use tokio::runtime::{self, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::History;
use crate::rng::Rng;

/// The pause before a failed request is sent again.
pub const PAUSE: Duration = Duration::from_millis(200);

pub type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// A task that runs until it is told to stop.
pub struct BackgroundTask<T = ()> {
    stop: watch::Sender<bool>,
    task: JoinHandle<T>,
}

impl<T: Send + 'static> BackgroundTask<T> {
    /// Starts the future that `work` returns. `work` is given the signal to stop.
    pub fn start<F: Future<Output = T> + Send + 'static>(work: impl FnOnce(watch::Receiver<bool>) -> F) -> Self {
        let (stop, stopping) = watch::channel(false);
        Self { stop, task: tokio::spawn(work(stopping)) }
    }

    /// Tells the task to stop, without waiting for it.
    pub fn signal_stop(&self) {
        self.stop.send_replace(true);
    }

    /// Tells the task to stop, and waits for its result.
    ///
    /// # Panics
    /// If the task has panicked.
    pub async fn stop(self) -> T {
        self.signal_stop();
        match self.task.await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(error) => panic!("a workload's task is gone: {error}"),
        }
    }
}

/// A runtime for clients that can be killed like a process. Dropping it does not wait for its tasks. So it can also
/// be dropped in async code, as when a test fails.
struct OwnRuntime(Option<Runtime>);

impl OwnRuntime {
    /// # Panics
    /// If no thread can be started.
    fn start(name: String) -> Self {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name(name).enable_all().build();
        Self(Some(runtime.expect("a runtime of its own")))
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.0.as_ref().expect("the runtime exists until the drop").spawn(work)
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Waits for the time `after`, or until told to stop. Returns whether to continue.
pub async fn sleep_unless_stopped(stopping: &mut watch::Receiver<bool>, after: Duration) -> bool {
    tokio::select! {
        biased;
        // An error means that the sender is gone, so nobody wants this to continue.
        _ = stopping.wait_for(|stop| *stop) => false,
        () = sleep(after) => true,
    }
}

/// Sends a request until it succeeds. Once `patience` is over, returns the last error.
pub async fn retry<T, F>(patience: Duration, mut ask: impl FnMut() -> F) -> Result<T, AdminError>
where
    F: Future<Output = Result<T, AdminError>>,
{
    let deadline = Instant::now() + patience;
    loop {
        match ask().await {
            Ok(response) => return Ok(response),
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Creates a topic. Tries again until `patience` is over, because brokers may still be registering.
pub async fn create(client: &Client, topic: NewTopic, patience: Duration) -> Result<(), AdminError> {
    let admin = client.admin();
    retry(patience, || admin.create_topic(topic.clone())).await.map(drop)
}

/// Returns whether a client of `topic` may get this error because an administrator has deleted the topic or denied
/// access.
pub fn is_caused_by_administrator(history: &History, topic: &str, code: ErrorCode) -> bool {
    use ErrorCode as E;
    matches!(code, E::UnknownTopic | E::UnknownTopicId | E::UnknownPartition | E::TopicNotAuthorized)
        && history.was_withdrawn(topic)
}

/// Awaits `future`, and with this chance sets a deadline of a few round trips. Returns `None` if the future was
/// dropped.
pub async fn maybe_cancel<T>(rng: &Rng, percent: u64, future: impl Future<Output = T>) -> Option<T> {
    if rng.chance(percent) {
        timeout(rng.millis(0..rng.pick(&[3, 20, 100])), future).await.ok()
    } else {
        Some(future.await)
    }
}
