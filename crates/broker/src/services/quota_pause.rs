//! Pauses the gRPC streams of clients that have used up a quota.

use highwater_security::QuotaKey;
use tokio::time::Instant;

use crate::core::Core;
use crate::quotas::QuotaGate;
use crate::requests::Caller;

/// Says until when nothing more is read from a stream. HTTP/2's flow control then stops the client.
#[derive(Debug)]
pub(super) struct QuotaPause {
    key: QuotaKey,
    gate: QuotaGate,
    /// `None`: the stream is read.
    until: Option<Instant>,
}

impl QuotaPause {
    /// Returns the state of a new stream. It begins with a pause if the client has used up the quota on other streams.
    pub(super) fn new(core: &Core, caller: &Caller, key: QuotaKey) -> Self {
        let mut pause = Self { key, gate: QuotaGate::default(), until: None };
        pause.ask_gate(core, caller);
        pause
    }

    fn ask_gate(&mut self, core: &Core, caller: &Caller) {
        let delay = self.gate.delay(core.quotas.client(caller, "").as_ref(), self.key, core.clock.now());
        self.until = (!delay.is_zero()).then(|| Instant::now() + delay);
    }

    /// Charges the client for bytes that it has sent or received.
    pub(super) fn charge(&mut self, core: &Core, caller: &Caller, bytes: usize) {
        let Some(client) = core.quotas.client(caller, "") else { return };
        let wait = client.charge(self.key, bytes, core.clock.now());
        if !wait.is_zero() {
            self.until = Some(Instant::now() + wait);
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.until.is_some()
    }

    /// Waits until the stream may be read again. Returns at once if it may be read now. The future can be dropped at any
    /// time.
    pub(super) async fn wait_until_over(&mut self, core: &Core, caller: &Caller) {
        while let Some(until) = self.until {
            tokio::time::sleep_until(until).await;
            self.ask_gate(core, caller);
        }
    }
}
