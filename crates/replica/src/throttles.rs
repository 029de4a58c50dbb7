//! The limits on the rate at which old records are copied, so that producers don't notice it.

mod copy_rate;
mod log_move;
mod throttle;

use highwater_metadata::{MoveThrottle, MoveThrottles};
use highwater_settings::BrokerSettings;
use highwater_types::BrokerId;

pub use self::copy_rate::ProducerLoad;
use self::log_move::LogMoveThrottle;
use self::throttle::ReplicationThrottle;
use crate::clock::Clock;

/// All throttles of one broker.
pub struct Throttles {
    me: BrokerId,
    /// Limits the rate at which replicas that are not in sync get old records.
    pub copying: ReplicationThrottle,
    /// Limits the rate of uploads to the bucket. The limits for moves do not apply, or disks would fill.
    pub(crate) uploads: ReplicationThrottle,
    /// Limits the rate at which compaction reads.
    pub(crate) compaction: ReplicationThrottle,
    /// Kafka's throttles: a limit for replicas that a move adds, in addition to that of `copying`.
    pub(crate) replica_moves: ReplicationThrottle,
    /// A limit for logs that move between the data directories, in addition to that of `copying`.
    pub(crate) log_moves: LogMoveThrottle,
}

impl Throttles {
    pub(crate) fn new(settings: &BrokerSettings, clock: &Clock) -> Self {
        let compaction = ReplicationThrottle::unlimited(clock.clone());
        let limit = Some(settings.compaction_bytes_per_second_max).filter(|limit| *limit > 0);
        compaction.set_bound("broker.compaction_bytes_per_second_max", limit);
        Self {
            me: settings.id,
            compaction,
            copying: ReplicationThrottle::new(clock.clone(), settings.move_bytes_per_second_max),
            uploads: ReplicationThrottle::new(clock.clone(), 0),
            replica_moves: ReplicationThrottle::unlimited(clock.clone()),
            log_moves: LogMoveThrottle::new(clock.clone()),
        }
    }

    /// Moves replicas no faster than these throttles allow, from now on.
    pub fn apply(&self, throttles: &MoveThrottles) {
        let rate = |throttle| throttles.effective(self.me, throttle);
        for throttle in [MoveThrottle::Leader, MoveThrottle::Follower] {
            self.replica_moves.set_bound(throttle.key(), rate(throttle));
        }
        self.log_moves.set_rate(rate(MoveThrottle::DataDirs));
    }
}
