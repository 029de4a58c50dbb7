//! A journal as its file has it. The layout is that of `docs/internals/formats-on-disk.md`. The product's reader is not
//! used, because it is under test.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use highwater_record::{Batch, split};
use highwater_types::TopicPartition;

const PAGE_BYTES: usize = 4096;

/// The broker epoch and the leader epoch in which a log was created.
pub type Origin = (i64, i32);

/// The origin in the entries of a log that has lost its own.
pub(super) const NO_ORIGIN: Origin = (-1, -1);

/// Returns the origin in a `topic-id` file, unless the file is corrupt or has none.
pub(super) fn origin_in(topic_id: &[u8]) -> Option<Origin> {
    let lines: Vec<&str> = str::from_utf8(topic_id).ok()?.split_inclusive('\n').collect();
    let [_, broker_epoch, leader_epoch, crc] = lines[..] else { return None };
    if crc != format!("{:08x}\n", crc32c::crc32c(lines[..3].concat().as_bytes())) {
        return None;
    }
    Some((broker_epoch.trim_end().parse().ok()?, leader_epoch.trim_end().parse().ok()?))
}

/// Returns the batches that the journal keeps for a log.
pub(super) fn journaled_batches(journal: &[u8], partition: TopicPartition, origin: Origin) -> Vec<Batch> {
    let mut run: Vec<Batch> = Vec::new();
    for mut entries in needed_groups(journal) {
        while entries.has_remaining() {
            let is_own = (&entries.split_to(16)[..], entries.get_u32())
                == (&partition.topic.as_bytes()[..], partition.partition.get());
            let broker_epoch = entries.get_i64();
            let leader_epoch = entries.get_i32();
            entries.advance(12);
            let len = entries.get_u32() as usize;
            let batches = entries.split_to(len);
            if is_own && (broker_epoch, leader_epoch) == origin {
                let batches = split(batches).unwrap_or_default();
                if batches.first().map(|one| one.header().base_offset)
                    != run.last().map(|one| one.header().next_offset())
                {
                    run.clear();
                }
                run.extend(batches);
            }
        }
    }
    run
}

/// Returns the entries of each complete group that the newest one calls needed, in order.
fn needed_groups(journal: &[u8]) -> impl Iterator<Item = Bytes> {
    let (pages, _) = journal.as_chunks::<PAGE_BYTES>();
    let pages = pages.iter().filter(|page| page[..4] == crc32c::crc32c(&page[4..]).to_be_bytes());
    let intact = pages.map(|page| ((&page[4..]).get_u64(), &page[20..]));
    let mut groups: BTreeMap<u64, (usize, Vec<u8>)> = BTreeMap::new();
    let mut needed_from = 0;
    for mut page in intact.collect::<BTreeMap<_, _>>().into_values() {
        let first_page = page.get_u64();
        needed_from = page.get_u64();
        let len = page.get_u32() as usize;
        groups.entry(first_page).or_insert((len, Vec::new())).1.extend_from_slice(page);
    }
    let needed = groups.split_off(&needed_from).into_values();
    needed.filter(|(len, bytes)| bytes.len() >= *len).map(|(len, bytes)| Bytes::from(bytes).slice(..len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_id_file_with_a_flipped_bit_has_no_origin() {
        let lines = "topic-0\n7\n3\n";
        let file = format!("{lines}{:08x}\n", crc32c::crc32c(lines.as_bytes())).into_bytes();
        assert_eq!(origin_in(&file), Some((7, 3)));
        for bit in 0..8 * file.len() {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(origin_in(&flipped), None, "bit {bit}");
        }
    }
}
