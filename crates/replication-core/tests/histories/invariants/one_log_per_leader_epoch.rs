//! If two logs have a record of the same leader epoch at the same offset, they are equal up to there. Truncation by
//! epoch relies on it (T1). The epoch history of a log names the right epoch for each record (T3).

use crate::node::offset;
use crate::world::World;

pub fn check(world: &World) {
    for node in &world.nodes {
        for (i, record) in node.log.iter().enumerate() {
            assert_eq!(node.epochs.epoch_at(offset(i)), Some(record.epoch), "broker {} at {i}", node.id);
        }
    }
    for (i, a) in world.nodes.iter().enumerate() {
        for b in &world.nodes[i + 1..] {
            let last = a.log.iter().zip(&b.log).rposition(|(x, y)| x.epoch == y.epoch);
            if let Some(last) = last {
                assert_eq!(a.log[..=last], b.log[..=last], "brokers {} and {}", a.id, b.id);
            }
        }
    }
}
