//! Liveness: when the faults stop, the partition recovers by itself, as far as it can.

use std::time::Duration;

use highwater_types::{BrokerId, Durability};

use crate::invariants;
use crate::log::offset;
use crate::world::World;

const ROUNDS_MAX: usize = 400;

/// Stops all faults, and checks that everything converges. All brokers run, are unfenced and reach one another. One
/// broker may not fetch although it is unfenced.
pub fn heal(world: &mut World) -> Result<(), String> {
    world.lose_all_messages();
    for node in 0..world.nodes.len() {
        let id = world.nodes[node].id;
        if !world.nodes[node].up || world.controller.brokers[&id].shutting_down {
            world.restart(node, true, 0);
        }
        world.unfence(node, 0);
    }
    let Some(leader) = world.controller.view.leader else {
        let view = &world.controller.view;
        if world.setup.durability == Durability::Sync || !view.isr.is_empty() || !view.elr.is_empty() {
            return Err(format!("nobody leads, though somebody could: {view:?}"));
        }
        // Every copy has lost its power, and with it records. Only an operator can decide to go on.
        return Ok(());
    };
    let silent = world.setup.silent.map(|node| world.nodes[node].id);
    let silent = silent.filter(|b| *b != leader && world.config.min_insync < world.nodes.len());
    let leader = usize::try_from(leader.get() - 1).unwrap();
    let mut appended = false;
    for _ in 0..ROUNDS_MAX {
        round(world, silent)?;
        if !is_converged(world, leader, silent) {
            continue;
        }
        if appended {
            return stays_quiet(world, silent);
        }
        // The partition also takes writes.
        let before = world.nodes[leader].log.end();
        world.append(leader, 2, true);
        if world.nodes[leader].log.end() == before {
            return Err("a converged leader rejects an append".to_owned());
        }
        appended = true;
    }
    Err(format!("no convergence: {world:#?}"))
}

fn round(world: &mut World, silent: Option<BrokerId>) -> Result<(), String> {
    world.joined.clear();
    world.advanced.clear();
    world.advance_time(Duration::from_millis(500));
    for node in 0..world.nodes.len() {
        if Some(world.nodes[node].id) != silent {
            world.deliver_metadata(node, world.controller.images.len() - 1);
            world.sync(node, 16);
            world.exchange(node);
        }
    }
    world.deliver_all_decisions();
    invariants::check(world)
}

fn is_converged(world: &World, leader: usize, silent: Option<BrokerId>) -> bool {
    let Some(leadership) = world.nodes[leader].leadership() else { return false };
    let log = &world.nodes[leader].log;
    let end = offset(log.end());
    let view = leadership.leader.view();
    // The silent broker may be in the ISR while it lacks nothing. It has to leave once an append waits for it.
    world.nodes.iter().all(|node| Some(node.id) == silent || view.isr.contains(&node.id))
        && *view == world.controller.view
        && leadership.leader.high_watermark() == end
        && leadership.leader.high_watermark_is_certain()
        && leadership.waiting.is_empty()
        && world.nodes.iter().filter(|node| Some(node.id) != silent).all(|node| {
            node.high_watermark() == end
                && (log.start().max(node.log.start())..log.end()).all(|at| node.log.get(at) == log.get(at))
                && node.log.end() == log.end()
        })
}

/// Checks that nothing goes back and forth: no proposals are made, and the ISR stays as it is.
fn stays_quiet(world: &mut World, silent: Option<BrokerId>) -> Result<(), String> {
    // Proposals that have not been settled yet may be repeated once.
    let settling = world.config.lag_time_max + world.config.proposal_lifetime;
    for _ in 0..settling.as_millis() / 500 + 2 {
        round(world, silent)?;
    }
    let proposed = world.proposed;
    let view = world.controller.view.clone();
    for _ in 0..30 {
        round(world, silent)?;
    }
    if world.proposed != proposed || world.controller.view != view {
        return Err(format!("the ISR flaps: {} proposals in a quiet time", world.proposed - proposed));
    }
    Ok(())
}
