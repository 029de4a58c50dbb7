//! A journal as its file has it. The layout is that of `docs/internals/formats-on-disk.md`. The product's reader is not
//! used, because it is under test.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use highwater_record::{Batch, split};
use highwater_types::TopicPartition;

const PAGE_BYTES: usize = 4096;

/// Returns the batches that the journal keeps for a log, whose file `topic-id` has the text `owner`.
pub(super) fn journaled_batches(journal: &[u8], partition: TopicPartition, owner: &[u8]) -> Vec<Batch> {
    // A log that has lost its origin writes entries with the epochs -1.
    let origin = owner.strip_prefix(format!("{partition}\n").as_bytes()).filter(|lines| !lines.is_empty());
    let origin = origin.unwrap_or(b"-1\n-1\n");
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
            if is_own && format!("{broker_epoch}\n{leader_epoch}\n").as_bytes() == origin {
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
    let pages = journal.chunks_exact(PAGE_BYTES).filter(|page| page[..4] == crc32c::crc32c(&page[4..]).to_be_bytes());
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
