//! Divides the records that a worker may still acquire among the leaders.
//!
//! A waiting fetch can return as many records as it asks for, so it reserves them. Leaders without records must not
//! reserve what a busy leader could use, and must still be asked.
//!
//! Example: the limit is 64, broker 1 has a backlog, and the brokers 2 and 3 are idle. Each of those has a waiting
//! fetch for one record, and broker 1 gets the other 62. With a limit of 1, the three take turns. The brokers 2 and 3
//! are then asked without waiting, every [`IDLE_PAUSE`].

use std::time::Duration;

use highwater_types::BrokerId;

/// The wait at a busy leader. If it runs out of records, its reservation is free for the others after this time.
const BUSY_WAIT: Duration = Duration::from_millis(20);
/// The wait at an idle leader while other idle leaders wait for their turn.
const TURN_WAIT: Duration = Duration::from_millis(50);
/// The time after an empty fetch without a wait, in which that leader is not asked.
pub(super) const IDLE_PAUSE: Duration = Duration::from_millis(20);

/// A leader from which the worker fetches.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub broker: BrokerId,
    /// True if its last fetch had records.
    pub is_busy: bool,
    pub is_fetching: bool,
    pub is_paused: bool,
    /// The id of its last fetch. The leader with the lowest one is served first.
    pub last_fetch: u64,
}

/// The size of a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Turn {
    pub broker: BrokerId,
    pub records: usize,
    pub wait: Duration,
}

/// Returns the fetches to send now. Together they ask for at most `free` records. `limit` is the prefetch limit, and
/// `long_wait` is the wait of a fetch that holds up no other.
pub(super) fn plan(mut leaders: Vec<Candidate>, mut free: usize, limit: usize, long_wait: Duration) -> Vec<Turn> {
    let is_only_leader = leaders.len() == 1;
    let busy = leaders.iter().filter(|leader| leader.is_busy).count();
    let mut without_fetch = leaders.iter().filter(|leader| !leader.is_fetching).count();
    leaders.retain(|leader| !leader.is_fetching && !leader.is_paused);
    leaders.sort_by_key(|leader| leader.last_fetch);
    let mut turns = Vec::new();
    for (index, leader) in leaders.iter().enumerate() {
        if free == 0 {
            break;
        }
        without_fetch -= 1;
        let (records, wait) = if is_only_leader {
            (free, long_wait)
        } else if leader.is_busy {
            let rest = &leaders[index..];
            let idle = rest.iter().filter(|leader| !leader.is_busy).count();
            (free.saturating_sub(idle).div_ceil(rest.len() - idle).clamp(1, limit.div_ceil(busy)), BUSY_WAIT)
        } else if free > without_fetch {
            (1, long_wait)
        } else if busy > 0 {
            (1, Duration::ZERO)
        } else {
            (1, TURN_WAIT)
        };
        free -= records;
        turns.push(Turn { broker: leader.broker, records, wait });
    }
    turns
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_millis(500);

    /// Plans for leaders that are busy or not, in the order of their last fetches. Returns records and wait of each
    /// turn.
    fn turns(are_busy: &[bool], free: usize, limit: usize) -> Vec<(usize, Duration)> {
        let candidate = |(number, is_busy): (u32, &bool)| Candidate {
            broker: BrokerId::new(number),
            is_busy: *is_busy,
            is_fetching: false,
            is_paused: false,
            last_fetch: number.into(),
        };
        let turns = plan((1..).zip(are_busy).map(candidate).collect(), free, limit, LONG);
        turns.iter().map(|turn| (turn.records, turn.wait)).collect()
    }

    #[test]
    fn idle_leaders_reserve_one_record_and_busy_ones_share_the_rest() {
        assert_eq!(turns(&[false], 64, 64), [(64, LONG)]);
        assert_eq!(turns(&[true, false, false], 64, 64), [(62, BUSY_WAIT), (1, LONG), (1, LONG)]);
        assert_eq!(turns(&[false, true, true], 64, 64), [(1, LONG), (32, BUSY_WAIT), (31, BUSY_WAIT)]);
    }

    #[test]
    fn leaders_take_turns_if_there_is_not_a_record_for_each() {
        assert_eq!(turns(&[false, false, false], 2, 2), [(1, TURN_WAIT), (1, TURN_WAIT)]);
        assert_eq!(turns(&[false, true], 1, 1), [(1, Duration::ZERO)]);
        assert_eq!(turns(&[true, false], 1, 1), [(1, BUSY_WAIT)]);
        assert_eq!(turns(&[true, false], 0, 1), []);
    }
}
