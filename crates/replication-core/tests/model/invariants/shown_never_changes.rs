//! An offset that was below the high watermark of any leader keeps its record forever, in every leader epoch. No
//! replica has a higher high watermark than the leaders have shown.

use crate::log::index;
use crate::world::World;

pub fn check(world: &World) -> Result<(), String> {
    if let Some(rewritten) = &world.rewritten {
        return Err(rewritten.clone());
    }
    for node in &world.nodes {
        let high_watermark = index(node.high_watermark());
        if high_watermark > world.shown.len() {
            let shown = world.shown.len();
            return Err(format!("broker {} believes in high watermark {high_watermark} of {shown} shown", node.id));
        }
    }
    Ok(())
}
