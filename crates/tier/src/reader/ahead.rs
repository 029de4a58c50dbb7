//! Loads the blocks that a reader will need next, also those of later objects.
//!
//! Nothing here waits. Each read of a whole block requests the next footers, and the blocks of those that have arrived.

use std::sync::Arc;

use highwater_types::Offset;

use super::{Tier, TierReader};
use crate::object::{BlockEntry, TAIL_BYTES};
use crate::{Footer, ObjectKey, ObjectRef};

/// The blocks that are loaded ahead in one object. With blocks of 1 MiB and a store that responds after 30 ms, this
/// allows 280 MB/s.
const BLOCKS_AHEAD: usize = 8;
/// The limits for later objects. A quiet partition has tiny objects, each of which takes two requests.
const OBJECTS_AHEAD: usize = 32;
const BYTES_AHEAD: u64 = 8 << 20;

impl TierReader {
    /// Continues behind a block of `object`, whose other unread blocks are `later`.
    pub(super) fn read_ahead(&self, tier: &Tier, object: &ObjectKey, later: &[BlockEntry]) {
        if !self.load_blocks_ahead(object, later) || later.len() >= BLOCKS_AHEAD {
            return;
        }
        if later.is_empty() && *object != tier.newest.key {
            self.footers.pass(object);
        }
        let mut bytes: u64 = later.iter().map(|entry| entry.section.bytes).sum();
        for next in self.objects_after(tier, object.end).iter().take(OBJECTS_AHEAD) {
            let is_cache_full = |footer: Arc<Footer>| !self.load_blocks_ahead(&next.key, &footer.fields.blocks);
            if bytes >= BYTES_AHEAD || self.footer_ahead(next).is_some_and(is_cache_full) {
                return;
            }
            bytes += next.bytes;
        }
    }

    /// Returns false if the cache has no memory for them.
    fn load_blocks_ahead(&self, object: &ObjectKey, blocks: &[BlockEntry]) -> bool {
        blocks.iter().take(BLOCKS_AHEAD).all(|entry| {
            let block = (object.clone(), entry.section.position);
            self.blocks.load_ahead(&block, entry.section.bytes, || self.load_block(object, entry))
        })
    }

    fn footer_ahead(&self, object: &ObjectRef) -> Option<Arc<Footer>> {
        self.footers.get_ahead(&object.key, TAIL_BYTES.min(object.bytes), || self.load_footer(object))
    }

    /// Returns the next objects from `offset` on, as far as cached footers name them.
    fn objects_after(&self, tier: &Tier, mut offset: Offset) -> Vec<ObjectRef> {
        let mut found = Vec::new();
        let mut searched = tier.newest.clone();
        while found.len() < OBJECTS_AHEAD
            && offset < tier.end()
            && let Some(footer) = self.footer_ahead(&searched)
        {
            let earlier = &footer.fields.earlier;
            match &earlier[earlier.partition_point(|run| run.last.key.end <= offset)..] {
                [first, ..] if first.level > 0 => searched = first.last.clone(),
                singles => {
                    found.extend(singles.iter().map(|run| run.last.clone()).chain([searched]));
                    (offset, searched) = (footer.end(), tier.newest.clone());
                }
            }
        }
        found
    }
}
