//! If a leader calls its high watermark certain, and is still the current leader, its high watermark is at least as
//! high as any that an earlier leader has shown (T6, KIP-207).

use crate::log::index;
use crate::world::World;

pub fn check(world: &World) -> Result<(), String> {
    for node in &world.nodes {
        let Some(leadership) = node.leadership() else { continue };
        let is_current = leadership.leader.leader_epoch() == world.controller.view.leader_epoch;
        let high_watermark = index(leadership.leader.high_watermark());
        if is_current && leadership.leader.high_watermark_is_certain() && high_watermark < world.shown.len() {
            let shown = world.shown.len();
            return Err(format!("leader {} is certain of high watermark {high_watermark}; {shown} was shown", node.id));
        }
    }
    Ok(())
}
