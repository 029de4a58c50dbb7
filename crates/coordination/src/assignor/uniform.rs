//! The uniform assignor: equal numbers of partitions, and as few moves as possible.

use super::rack_locality::improve_rack_locality;
use super::table::Table;
use super::{Assignment, Racks, Subscriptions};

pub(super) fn assign_uniform(subscriptions: &Subscriptions, current: &Assignment, racks: &Racks) -> Assignment {
    let mut table = Table::new(subscriptions, current, racks);
    assign_rack_local(&mut table);
    for partition in unassigned(&table) {
        // Takes the subscriber with the fewest partitions. Of those with equally many it prefers a local one, then the
        // first by id.
        let least = table
            .subscribers(table.partitions[partition].kind)
            .filter_map(|(pool, is_local)| pool.members.first().map(|&(count, member)| (count, !is_local, member)));
        let (.., member) = least.min().expect("each partition has a subscriber");
        table.assign(partition, member);
    }
    balance(&mut table);
    // Each round either evens out the numbers of partitions, or makes more partitions local at the same numbers. So the
    // loop ends.
    while improve_rack_locality(&mut table) && balance(&mut table) {}
    table.into_assignment(subscriptions)
}

fn unassigned(table: &Table) -> Vec<usize> {
    (0..table.partitions.len()).filter(|partition| table.partitions[*partition].owner.is_none()).collect()
}

/// Assigns partitions that are local to some of their subscribers but not to all, beginning with those that have the
/// fewest local ones. A member gets at most its fair share here, because it would have that many in any case.
fn assign_rack_local(table: &mut Table) {
    let fair_share = table.partitions.len() / table.subscriber_count().max(1);
    let with_local_count = |partition: usize| {
        let kind = table.partitions[partition].kind;
        let local: usize = table.local_subscribers(kind).map(|pool| pool.members.len()).sum();
        (local > 0 && table.subscribers(kind).any(|(_, is_local)| !is_local)).then_some((local, partition))
    };
    let mut constrained: Vec<_> = unassigned(table).into_iter().filter_map(with_local_count).collect();
    constrained.sort_unstable();
    for (_, partition) in constrained {
        let least = table.least_loaded_local(table.partitions[partition].kind);
        if let Some((_, member)) = least.filter(|(count, _)| *count < fair_share) {
            table.assign(partition, member);
        }
    }
}

/// Moves partitions from members with many to members with few, as long as the two differ by at least two. Returns
/// whether any partition has moved.
fn balance(table: &mut Table) -> bool {
    let mut has_moved = false;
    while balance_once(table) {
        has_moved = true;
    }
    has_moved
}

/// Gives partitions to the member with the fewest, again and again. A member that can take none is left out from then
/// on, so that it is not asked for each move of the others.
fn balance_once(table: &mut Table) -> bool {
    let mut takers = table.by_count.clone();
    let mut has_moved = false;
    while let Some((few, taker)) = takers.pop_first() {
        let mut givers = table.by_count.iter().rev().take_while(|(many, _)| *many >= few + 2);
        let found = givers.find_map(|&(many, giver)| Some((many, giver, choose_move(table, giver, taker)?)));
        let Some((many, giver, partition)) = found else { continue };
        table.assign(partition, taker);
        takers.insert((few + 1, taker));
        if takers.remove(&(many, giver)) {
            takers.insert((many - 1, giver));
        }
        has_moved = true;
    }
    has_moved
}

/// Returns a partition of `giver` that `taker` can read. Prefers one that becomes local by the move, then the last.
fn choose_move(table: &Table, giver: usize, taker: usize) -> Option<usize> {
    let buckets = table.members[giver].buckets.iter().filter(|(bucket, _)| table.subscribes(taker, bucket.kind));
    let gain = |kind: usize| i8::from(table.is_rack_local(taker, kind)) - i8::from(table.is_rack_local(giver, kind));
    let best = buckets.filter_map(|(bucket, held)| Some((gain(bucket.kind), *held.last()?))).max();
    best.map(|(_, partition)| partition)
}
