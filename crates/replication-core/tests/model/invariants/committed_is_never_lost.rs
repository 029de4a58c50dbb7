//! Records that were acknowledged with `acks=all`, or were below a high watermark, are in the log of every replica that
//! could lead. These are the members of ISR and ELR, unless their copy has lost its power since. Records that retention
//! has deleted count as present. With durability `sync` the records survive even if all replicas lose power now.

use highwater_types::Durability;

use crate::world::World;

pub fn check(world: &World) -> Result<(), String> {
    for node in &world.nodes {
        if !world.controller.is_electable(node.id) || node.lost_power {
            continue;
        }
        let safe_below = match world.setup.durability {
            Durability::Sync => node.log.durable(),
            Durability::Replicated => node.log.end(),
        };
        let shown = world.shown.iter().copied().enumerate();
        for (at, entry) in world.acknowledged.iter().copied().chain(shown) {
            let has = at < node.log.start() || at < safe_below && node.log.get(at) == Some(entry);
            if !has {
                return Err(format!(
                    "broker {} may lead ({:?}) without {entry:?}, committed at {at}; its log: {:?}",
                    node.id, world.controller.view, node.log
                ));
            }
        }
    }
    Ok(())
}
