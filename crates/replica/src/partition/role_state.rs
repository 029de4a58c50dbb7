//! The role of a replica, and the decision of the controller from which it follows.

use std::time::Duration;

use highwater_replication_core::{Follower, Leader, PartitionView};
use highwater_types::Offset;

/// See the [module](self).
#[derive(Default)]
pub(super) struct RoleState {
    role: Role,
    /// The newest decision of the controller about this partition. `None` until the first metadata arrives.
    view: Option<PartitionView>,
    /// Time until which this replica stays online although its disk is stalled, because the other replicas could
    /// not take writes without it.
    online_until: Duration,
    /// True if this replica has left the partition to others because its disk is full, and has not returned since.
    has_left_full_disk: bool,
    /// When this replica has last appended records as a follower.
    copied_at: Option<Duration>,
}

#[derive(Default)]
enum Role {
    #[default]
    None,
    Leader {
        leader: Box<Leader>,
        /// The high watermark up to which committed records are counted in the metrics.
        counted_to: Offset,
    },
    Follower(Box<Follower>),
}

impl RoleState {
    pub fn leader(&self) -> Option<&Leader> {
        if let Role::Leader { leader, .. } = &self.role { Some(leader) } else { None }
    }

    pub fn leader_mut(&mut self) -> Option<&mut Leader> {
        if let Role::Leader { leader, .. } = &mut self.role { Some(leader) } else { None }
    }

    pub fn follower(&self) -> Option<&Follower> {
        if let Role::Follower(follower) = &self.role { Some(follower) } else { None }
    }

    pub fn follower_mut(&mut self) -> Option<&mut Follower> {
        if let Role::Follower(follower) = &mut self.role { Some(follower) } else { None }
    }

    /// Returns whether the replica neither leads nor follows.
    pub fn is_none(&self) -> bool {
        matches!(self.role, Role::None)
    }

    /// Begins to lead. The records below `high_watermark` were committed before.
    pub fn lead(&mut self, leader: Leader, high_watermark: Offset) {
        self.role = Role::Leader { leader: Box::new(leader), counted_to: high_watermark };
    }

    pub fn follow(&mut self, follower: Follower) {
        self.role = Role::Follower(Box::new(follower));
    }

    pub fn end(&mut self) {
        self.role = Role::None;
    }

    pub fn view(&self) -> Option<&PartitionView> {
        self.view.as_ref()
    }

    pub fn set_view(&mut self, view: Option<PartitionView>) {
        self.view = view;
    }

    /// Returns the high watermark as far as this replica knows it. `None` if it has no role.
    pub fn high_watermark(&self) -> Option<Offset> {
        self.leader().map(Leader::high_watermark).or_else(|| self.follower().map(Follower::high_watermark))
    }

    /// Returns the number of offsets that this leader has committed since the last call.
    pub fn count_committed(&mut self, high_watermark: Offset) -> u64 {
        let Role::Leader { counted_to, .. } = &mut self.role else { return 0 };
        u64::try_from(high_watermark.get() - std::mem::replace(counted_to, high_watermark).get()).unwrap_or(0)
    }

    /// Keeps the replica online until the time `until`, although its disk is stalled.
    pub fn stay_online(&mut self, until: Duration) {
        self.online_until = until;
    }

    pub fn has_left_full_disk(&self) -> bool {
        self.has_left_full_disk
    }

    pub fn set_left_full_disk(&mut self, has_left: bool) {
        self.has_left_full_disk = has_left;
    }

    pub fn take_copied_at(&mut self) -> Option<Duration> {
        self.copied_at.take()
    }

    pub fn set_copied_at(&mut self, now: Duration) {
        self.copied_at = Some(now);
    }

    pub fn stays_online(&self, now: Duration) -> bool {
        now < self.online_until
    }
}
