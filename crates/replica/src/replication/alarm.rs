//! A timer for deadlines that change with every message.

use std::pin::Pin;

use tokio::time::{Instant, Sleep};

/// Waits for a deadline that is usually cancelled or moved before it is due.
///
/// A new timer of tokio can cost a system call, because the thread that sleeps for the runtime has to be woken. So this
/// one stays set, and is only set again if it is too late for the deadline, or has fired too early.
pub(super) struct Alarm(Pin<Box<Sleep>>);

impl Alarm {
    pub(super) fn new() -> Self {
        Self(Box::pin(tokio::time::sleep_until(Instant::now())))
    }

    /// Resolves at `deadline`, or never. Cancel safe.
    pub(super) async fn at(&mut self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else { return std::future::pending().await };
        if self.0.deadline() < deadline {
            self.0.as_mut().await;
        }
        if self.0.deadline() != deadline {
            self.0.as_mut().reset(deadline);
        }
        self.0.as_mut().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_alarm_resolves_at_its_last_deadline_whether_that_is_earlier_or_later() {
        let mut alarm = Alarm::new();
        for (first, last) in [(10, 30), (30, 10)] {
            let after = |ms| Instant::now() + Duration::from_millis(ms);
            assert!(alarm.at(Some(after(first))).now_or_never().is_none());
            let deadline = after(last);
            alarm.at(Some(deadline)).await;
            assert_eq!(Instant::now(), deadline);
        }
    }
}
