//! Improves an assignment so that more partitions are read in the rack of one of their replicas. The numbers of
//! partitions do not become more uneven, and no partition stops being local.

use std::collections::BTreeSet;

use super::table::{Partition, Table};

/// Moves partitions to members in the racks of their replicas. Returns whether any partition has moved.
///
/// A partition whose reader is in another rack goes to a local subscriber that has fewer partitions than its current
/// reader. If there is none, a local subscriber takes it in exchange for another partition, which must not stop being
/// local.
///
/// Example: member A is in rack x, member B in rack y, and both have one partition. A reads partition 0, whose replicas
/// are in y; B reads partition 1, whose replicas are in x. They exchange the two, and both read locally.
pub(super) fn improve_rack_locality(table: &mut Table) -> bool {
    let mut has_moved = false;
    while improve_once(table) {
        has_moved = true;
    }
    has_moved
}

fn improve_once(table: &mut Table) -> bool {
    // The pools and kinds for which this pass has found no exchange.
    let mut searched = BTreeSet::new();
    let mut has_moved = false;
    for partition in 0..table.partitions.len() {
        let Partition { kind, owner: Some(from), .. } = table.partitions[partition] else { continue };
        let Some((count, least)) = table.least_loaded_local(kind).filter(|_| !table.is_rack_local(from, kind)) else {
            continue;
        };
        let search = (table.members[from].pool, kind);
        if count < table.members[from].count {
            table.assign(partition, least);
        } else if !searched.contains(&search)
            && let Some((to, other)) = find_exchange(table, kind, from)
        {
            table.assign(partition, to);
            table.assign(other, from);
        } else {
            searched.insert(search);
            continue;
        }
        has_moved = true;
    }
    has_moved
}

/// Finds a partition that a local subscriber of `kind` can give to the member `from` in exchange. Returns that member
/// and the partition. Prefers partitions that become local by the exchange, then partitions that the member did not
/// have before this assignment. Never takes a partition that would stop being local.
fn find_exchange(table: &Table, kind: usize, from: usize) -> Option<(usize, usize)> {
    let mut best: Option<((bool, bool), (usize, usize))> = None;
    for &(_, to) in table.local_subscribers(kind).flat_map(|pool| &pool.members) {
        for (bucket, held) in &table.members[to].buckets {
            let (before, after) = (table.is_rack_local(to, bucket.kind), table.is_rack_local(from, bucket.kind));
            let rank = (after && !before, bucket.is_new);
            if (before && !after)
                || best.is_some_and(|(found, _)| rank <= found)
                || !table.subscribes(from, bucket.kind)
            {
                continue;
            }
            let found = (to, *held.first().expect("no bucket is empty"));
            if rank == (true, true) {
                return Some(found);
            }
            best = Some((rank, found));
        }
    }
    best.map(|(_, found)| found)
}
