//! Scenarios in which an administrator moves replicas, and adds, drains and removes brokers.

use highwater_env::Entropy;

use super::Scenario;
use crate::cluster::{BROKERS, broker_host};
use crate::faults::{BrokerChange, Fault};

impl Scenario<'_> {
    /// All partitions move to two new brokers, of which one is down. So the moves can't end, although the other new
    /// broker is in sync. The moves are cancelled twice (T23).
    ///
    /// 1. The old brokers are drained, so the new one leads. It must give way when the moves are cancelled.
    /// 2. Two old brokers are dead, so only the third and the new one are in sync. The cancel must be rejected.
    ///
    /// Then the new brokers are removed. The one that is down must stay registered until it has no replicas.
    pub(super) fn cancelled(&mut self) {
        let [stays, one, other] = self.shuffled_ids();
        let new = BROKERS + 1;
        let down = BROKERS + 2;
        self.change(&[new, down], BrokerChange::Add);
        self.wait((800, 200));
        self.kill(&[broker_host(down)]);
        self.move_among(&[new, down, stays]);
        self.wait((1_200, 300));
        self.change(&[stays, one, other], BrokerChange::Drain);
        self.wait((700, 300));
        self.inject(Fault::CancelMoves);
        self.wait((300, 200));
        self.change(&[stays, one, other], BrokerChange::Undrain);
        self.move_among(&[new, down, stays]);
        self.wait((1_500, 300));
        let dying = [one, other].map(broker_host);
        self.kill(&dying);
        self.wait((500, 300));
        self.inject(Fault::CancelMoves);
        self.wait((300, 200));
        self.start(&dying);
        self.change(&[new, down], BrokerChange::Remove);
        self.wait((1_500, 500));
        self.start(&[broker_host(down)]);
    }

    /// A broker is down while all partitions move away from it, and back to it. In between, compaction removes
    /// tombstones that the broker has never seen. Then it leads, because the others are drained. It must have begun
    /// with empty logs, or deleted keys are back (T23).
    pub(super) fn returned(&mut self) {
        let [away, one, other] = self.shuffled_ids();
        self.change(&[away, one, other], BrokerChange::Undrain);
        self.wait((1_000, 500));
        self.kill(&[broker_host(away)]);
        self.move_among(&[one, other]);
        self.wait((11_000, 1_000));
        self.move_among(&[away, one, other]);
        self.wait((300, 300));
        self.start(&[broker_host(away)]);
        self.change(&[one, other], BrokerChange::Drain);
        self.wait((1_500, 500));
        // This only reorders the replicas. The load goes on until this last step, so the broker has time to catch up.
        self.move_among(&[away, one, other]);
    }

    /// The ids of the first brokers, in random order.
    pub(super) fn shuffled_ids(&self) -> [u32; 3] {
        let mut left: Vec<u32> = (1..=BROKERS).collect();
        std::array::from_fn(|_| left.remove(self.random.below(left.len() as u64) as usize))
    }

    fn change(&mut self, ids: &[u32], change: BrokerChange) {
        ids.iter().for_each(|id| self.inject(Fault::Broker { id: *id, change }));
    }

    fn move_among(&mut self, brokers: &[u32]) {
        let draw = self.random.next_u64();
        self.inject(Fault::MoveAmong { brokers: brokers.to_vec(), draw });
    }
}
