//! Applies the cluster's metadata to the accumulator, fails batches whose delivery timeout has passed, and starts a
//! sender for each broker that leads partitions.

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::deadline::deadline_after;
use crate::producer::shared::ProducerShared;
use crate::producer::tasks::send::Sender;

/// Fails all records if the supervisor ends early. It does when its tokio runtime ends, and the senders with it.
struct RuntimeEndGuard(Arc<ProducerShared>);

impl Drop for RuntimeEndGuard {
    fn drop(&mut self) {
        if !*self.0.ended.borrow() {
            self.0.on_runtime_end();
        }
    }
}

/// Starts the supervisor. The guard is created here, because a runtime can end before it has polled the task.
pub(crate) fn spawn(shared: &Arc<ProducerShared>) {
    tokio::spawn(supervise(Arc::clone(shared), RuntimeEndGuard(Arc::clone(shared))));
}

/// Runs until the producer is closed and everything is settled.
async fn supervise(shared: Arc<ProducerShared>, _on_end: RuntimeEndGuard) {
    let mut image = shared.client.watch_image();
    let mut done = shared.done.subscribe();
    let mut senders = JoinSet::new();
    loop {
        image.mark_unchanged();
        let now = Instant::now();
        let next = shared.apply_metadata(now);
        start_senders(&shared, &mut senders);
        // No batch that is accepted from now on expires before this.
        let wake_at = next.unwrap_or_else(|| deadline_after(now, shared.config.delivery_timeout));
        tokio::select! {
            biased;
            _ = done.wait_for(|done| *done) => break,
            _ = image.changed() => {}
            () = shared.supervisor_wake.notified() => {}
            () = sleep_until(wake_at) => {}
        }
    }
    while senders.join_next().await.is_some() {}
    shared.ended.send_replace(true);
}

fn start_senders(shared: &Arc<ProducerShared>, senders: &mut JoinSet<()>) {
    let mut accumulator = shared.lock();
    for (id, broker) in &mut accumulator.brokers {
        if !broker.sender_runs {
            broker.sender_runs = true;
            let sender = Sender::new(Arc::clone(shared), *id, Arc::clone(&broker.wake));
            senders.spawn(sender.run());
        } else {
            // A request in flight may have a new leader: the sender has to check.
            broker.wake.notify_one();
        }
    }
}
