//! Scenarios in which all brokers die, and the one with a bad disk is back first. It has died last, so it was the last
//! member of each ISR. It must not lead before its logs are compared with those of another broker (T17).

use highwater_env::Entropy;

use super::Scenario;
use crate::faults::Fault;

impl Scenario<'_> {
    /// Corrupts old records on one broker. They are below its recovery point, and no longer in memory, so they are
    /// read from the disk.
    pub(super) fn bit_rot(&mut self, times: u32, fault: impl Fn(String) -> Fault) {
        let [bad, others @ ..] = self.shuffled_brokers();
        self.wait((20_000, 2_000));
        for _ in 0..times {
            self.inject(fault(bad.clone()));
        }
        self.kill_last(&bad, &others);
        self.start_first(bad, &others);
    }

    /// The snapshot is from the broker's last run, so nothing on its disk shows that records are missing.
    pub(super) fn snapshot_returns_first(&mut self) {
        let [bad, others @ ..] = self.shuffled_brokers();
        self.inject(Fault::CopyDisk { host: bad.clone() });
        self.wait((1_000, 2_000));
        self.kill_last(&bad, &others);
        self.inject(Fault::PutDiskBack { host: bad.clone() });
        self.start_first(bad, &others);
    }

    /// Recovery can't tell a flipped bit in the last batch from a torn write.
    pub(super) fn corrupt_returns_first(&mut self) {
        let [bad, others @ ..] = self.shuffled_brokers();
        self.wait((1_000, 2_000));
        self.kill_last(&bad, &others);
        self.inject(Fault::FlipNewestBits { host: bad.clone() });
        for _ in 0..8 {
            self.inject(Fault::FlipBit { host: bad.clone(), seed: self.random.next_u64() });
        }
        for _ in 0..4 {
            self.inject(Fault::BadFile { host: bad.clone(), seed: self.random.next_u64() });
        }
        self.start_first(bad, &others);
    }

    fn kill_last(&mut self, last: &str, others: &[String]) {
        for host in others.iter().cloned().chain([last.to_owned()]) {
            self.kill(&[host]);
            self.wait((200, 300));
        }
    }

    fn start_first(&mut self, first: String, others: &[String]) {
        self.start(&[first]);
        self.wait((1_500, 1_000));
        self.start(others);
        self.wait((800, 800));
    }
}
