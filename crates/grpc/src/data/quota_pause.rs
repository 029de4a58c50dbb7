//! Pauses the gRPC streams of clients that have used up a quota.

use highwater_broker::quotas::QuotaGate;
use highwater_broker::requests::Caller;
use highwater_security::QuotaKey;
use tokio::time::Instant;

use crate::data::context::DataContext;

/// Says until when nothing more is read from a stream. HTTP/2's flow control then stops the client.
#[derive(Debug)]
pub(crate) struct QuotaPause {
    key: QuotaKey,
    gate: QuotaGate,
    /// `None`: the stream is read.
    until: Option<Instant>,
}

impl QuotaPause {
    /// Returns the state of a new stream. It begins with a pause if the client has used up the quota on other streams.
    pub(crate) fn new(data: &DataContext, caller: &Caller, key: QuotaKey) -> Self {
        let mut pause = Self { key, gate: QuotaGate::default(), until: None };
        pause.ask_gate(data, caller);
        pause
    }

    fn ask_gate(&mut self, data: &DataContext, caller: &Caller) {
        let delay = self.gate.delay(data.quotas.client(caller, "").as_ref(), self.key, data.clock.now());
        self.until = (!delay.is_zero()).then(|| Instant::now() + delay);
    }

    /// Charges the client for bytes that it has sent or received.
    pub(crate) fn charge(&mut self, data: &DataContext, caller: &Caller, bytes: usize) {
        let Some(client) = data.quotas.client(caller, "") else { return };
        let wait = client.charge(self.key, bytes, data.clock.now());
        if !wait.is_zero() {
            self.until = Some(Instant::now() + wait);
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.until.is_some()
    }

    /// Waits until the stream may be read again. Returns immediately if it may be read now. The future can be dropped
    /// at any time.
    pub(crate) async fn wait_until_over(&mut self, data: &DataContext, caller: &Caller) {
        while let Some(until) = self.until {
            tokio::time::sleep_until(until).await;
            self.ask_gate(data, caller);
        }
    }
}
