//! Below its own high watermark, every replica has the records that were shown there. So any two replicas agree. The
//! high watermark is within the log, whatever is deleted at either end (T4, T5).

use crate::log::index;
use crate::node::Role;
use crate::world::World;

pub fn check(world: &World) -> Result<(), String> {
    for node in &world.nodes {
        let high_watermark = index(node.high_watermark());
        let is_within = (node.log.start()..=node.log.end()).contains(&high_watermark);
        if !matches!(node.role, Role::None) && !is_within {
            return Err(format!("broker {} has its high watermark at {high_watermark} of {:?}", node.id, node.log));
        }
        let below = high_watermark.min(world.shown.len());
        for at in node.log.start()..below {
            let own = node.log.get(at);
            let shown = world.shown[at];
            if own != Some(shown) {
                return Err(format!(
                    "broker {} has {own:?} at {at}, below its high watermark; shown: {shown:?}",
                    node.id
                ));
            }
        }
    }
    Ok(())
}
