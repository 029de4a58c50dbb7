//! A replica that joins the ISR is unfenced, and still runs in the broker epoch in which it was seen to be in sync. It
//! has, as durably as promised, everything that was ever below a high watermark, and everything from before the
//! leader's epoch (T8, T9, T10).

use highwater_types::Durability;

use crate::log::index;
use crate::world::World;

pub fn check(world: &World) -> Result<(), String> {
    let view = &world.controller.view;
    for broker in &world.joined {
        let node = world.node(*broker);
        let registered = world.controller.brokers[broker];
        if registered.fenced || registered.shutting_down {
            return Err(format!("broker {broker} joined the ISR: {registered:?}"));
        }
        if node.lost_power {
            continue;
        }
        let has = match world.setup.durability {
            Durability::Sync => node.log.durable(),
            Durability::Replicated => node.log.end(),
        };
        if has < world.shown.len() {
            let shown = world.shown.len();
            return Err(format!("broker {broker} joined the ISR with {has} of {shown} committed"));
        }
        let leader = view.leader.map(|leader| world.node(leader)).and_then(|node| node.leadership());
        if let Some(leadership) = leader
            && leadership.leader.leader_epoch() == view.leader_epoch
            && has < index(leadership.leader.epoch_start())
        {
            return Err(format!(
                "broker {broker} joined the ISR with {has}, before {}",
                leadership.leader.epoch_start()
            ));
        }
    }
    Ok(())
}
