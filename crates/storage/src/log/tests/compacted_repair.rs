//! Tests of repairing a compacted log from a peer that has compacted more, or less.

use super::compaction::{end_of, fixture, from, put};
use super::discarding::{corrupt, corrupt_bytes, restart_without_snapshots};
use super::*;
use crate::log::repair::fillers;

/// Bytes of a batch to corrupt: one of the CRC, and one that it covers. Then nothing proves what the batch was.
const BEYOND_PROOF: &[u64] = &[18, 30];

fn log_of(batches: Vec<Batch>) -> Fixture {
    let mut f = fixture(300);
    batches.into_iter().for_each(|batch| _ = f.append(batch));
    f.roll_and_commit();
    f
}

/// Returns a log with an aborted transaction at 2 and 3, a tombstone at 4, and a transaction with a tombstone at 5
/// to 7.
fn history() -> Fixture {
    log_of(vec![
        put(&[("k", "committed"), ("gone", "secret")]),
        from(Some((1, 0, 0, true)), &[("k", "aborted")]),
        end_of(1, 1, false),
        put(&[("gone", "-")]),
        from(Some((2, 0, 0, true)), &[("old", "1")]),
        from(Some((2, 0, 1, true)), &[("old", "-")]),
        end_of(2, 1, true),
        from(Some((1, 1, 0, true)), &[("a", "1")]),
        end_of(1, 2, true),
        from(Some((2, 1, 0, true)), &[("b", "1")]),
        end_of(2, 2, false),
        put(&[("c", "1")]),
    ])
}

/// Returns a new replica of `leader`, after so many passes. The second one removes tombstones, and the third the last
/// markers.
fn replica_of(leader: &Fixture, passes: i64) -> Fixture {
    copy_into(fixture(400), leader, passes)
}

fn copy_into(mut f: Fixture, leader: &Fixture, passes: i64) -> Fixture {
    leader.all().into_iter().for_each(|batch| _ = f.log.append_follower(&[batch]).unwrap());
    f.roll_and_commit();
    (0..passes).for_each(|pass| _ = f.compact(pass * 10_000).map(Result::unwrap));
    f.drop_cache();
    f
}

fn segment_contents(f: &Fixture) -> Vec<Vec<u8>> {
    let read = |base| crate::read_small_file(&*f.log.disk, &f.path(base, "log"), 1 << 20).unwrap().unwrap();
    f.segments().into_iter().map(read).collect()
}

/// Returns whether the first corrupt range is repaired from `peer`. If it is not, asserts that nothing was written.
fn repair(f: &mut Fixture, peer: &Fixture) -> bool {
    let lost = f.log.corruption().unwrap();
    let job = f.log.begin_repair(lost).unwrap();
    let before = segment_contents(f);
    match block_on(job.run_from_peer(peer.read_batches(lost.start.get()).unwrap())) {
        Ok(repaired) => f.log.finish_repair(repaired),
        Err(RepairError::NotIdentical(_)) => {
            assert_eq!(segment_contents(f), before);
            false
        }
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_compacted_log_is_repaired_only_with_the_bytes_that_it_has_lost() {
    let original = history();
    for (own_passes, peer_passes) in (0..4).flat_map(|own| (0..4).map(move |peer| (own, peer))) {
        let peer = replica_of(&original, peer_passes);
        let intact = replica_of(&original, own_passes).all();
        for (lost, byte) in intact.iter().flat_map(|lost| [(lost, 18), (lost, 30)]) {
            let base = lost.header().base_offset.get();
            let case = format!("{own_passes} and {peer_passes} passes, byte {byte} of offset {base}");
            let mut f = replica_of(&original, own_passes);
            corrupt_bytes(&mut f, &[byte], |at| at == base);
            if repair(&mut f, &peer) {
                assert_eq!(f.all(), intact, "{case}");
            } else {
                assert!(!peer.all().contains(lost), "{case}");
            }
        }
    }
}

#[test]
fn only_a_log_that_was_never_compacted_takes_batches_without_proof() {
    let peer = history();
    for was_compacted in [false, true] {
        let mut f = copy_into(Fixture::with(|config| config.was_compacted = was_compacted), &peer, 0);
        corrupt_bytes(&mut f, BEYOND_PROOF, |at| at == 2);
        assert_eq!(repair(&mut f, &peer), !was_compacted);
    }
}

#[test]
fn a_partial_repair_leaves_the_next_batch_intact() {
    let original = log_of(["a", "a", "precious", "a"].map(|key| put(&[(key, "1")])).into());
    let mut f = replica_of(&original, 1);
    corrupt(&mut f, |at| at == 0);
    let job = f.log.begin_repair(range(0, 2)).unwrap();
    assert!(f.log.finish_repair(block_on(job.run(fillers(offset(0), offset(1), EPOCH))).unwrap()));
    assert_eq!(f.log.corrupt_ranges(), [range(1, 2)]);
    restart_without_snapshots(&mut f);
    assert_eq!(f.log.corrupt_ranges(), [range(1, 2)]);
    f.repair_all(&fillers(offset(1), offset(2), EPOCH));
    assert_eq!(f.all()[2..], original.all()[2..]);
}
