//! Tests of healing a compacted log from a peer that has compacted more, or less.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::compaction::{end_of, fixture, from, put, shown_to_clients};
use super::giving_up::{corrupt, corrupt_bytes, restart_without_snapshots};
use super::*;
use crate::{PeerLog, PeerRead};

/// Bytes of a batch to corrupt. With the second choice, which includes the CRC, nothing proves what the batch was.
const FLIPS: [&[u64]; 2] = [&[30], &[18, 30]];

/// Returns the newest value of each key, as a `read_committed` consumer finds it.
fn table(f: &Fixture) -> BTreeMap<Bytes, Bytes> {
    assert_eq!(f.log.first_unstable_offset(Offset::MAX), None);
    let newest: BTreeMap<_, _> = shown_to_clients(f).into_iter().map(|one| (one.key.unwrap(), one.value)).collect();
    newest.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

fn log_of(batches: Vec<Batch>) -> Fixture {
    let mut f = fixture(300);
    batches.into_iter().for_each(|batch| _ = f.append(batch));
    f.roll_and_commit();
    f
}

/// Returns a new replica of `leader`, after so many passes. The second one removes tombstones, and the third the last markers.
fn replica_of(leader: &Fixture, passes: i64) -> Fixture {
    copy_into(fixture(400), leader, passes)
}

/// Returns a replica of `leader` that was created after the topic's policy had changed to `delete`, and does not know
/// of that change.
fn uncompacted_replica_of(leader: &Fixture) -> Fixture {
    copy_into(Fixture::with(|config| (config.segment_bytes, config.index_interval_bytes) = (400, 100)), leader, 0)
}

fn copy_into(mut f: Fixture, leader: &Fixture, passes: i64) -> Fixture {
    leader.all().into_iter().for_each(|batch| _ = f.log.append_follower(&[batch]).unwrap());
    f.roll_and_commit();
    (0..passes).for_each(|pass| _ = f.compact(pass * 10_000).map(Result::unwrap));
    f
}

async fn read_peer(peer: &Fixture, at: Offset) -> PeerRead {
    let read = async { peer.log.read(at, Offset::MAX, 1 << 20, true)?.read().await };
    match read.await {
        Ok(pieces) if pieces.is_empty() => PeerRead::End,
        Ok(pieces) => PeerRead::Batches(split(pieces.concat().into()).unwrap()),
        Err(ReadError::Corrupt(range)) => PeerRead::Corrupt { end: range.end },
        Err(error) => panic!("{error}"),
    }
}

/// Runs one heal job for `range`. Returns the number of reads of the peer that followed the first one.
fn heal(f: &mut Fixture, peer: &Fixture, range: CorruptRange, is_last_resort: bool) -> Result<usize, HealError> {
    let PeerRead::Batches(batches) = block_on(read_peer(peer, range.start)) else {
        return Err(HealError::Nothing(range));
    };
    let mut reads = 0;
    let read = |at| {
        reads += 1;
        async move { Ok(read_peer(peer, at).await) }
    };
    let job = f.log.begin_heal(range)?;
    let healed = block_on(job.run_from_peer(batches, PeerLog { read, is_last_resort }, |new| f.log.swap_pruned(new)));
    let healed = healed.inspect_err(|_| f.log.abandon_heal())?;
    assert!(f.log.finish_heal(healed));
    Ok(reads)
}

fn heal_all(f: &mut Fixture, peer: &Fixture) {
    while let Some(range) = f.log.corruption() {
        heal(f, peer, range, false).unwrap();
    }
}

/// Asserts that consumers get `expected`: now, after a power loss and further passes, and from a new replica.
fn check(mut f: Fixture, expected: &BTreeMap<Bytes, Bytes>, case: &str) {
    assert_eq!(&table(&f), expected, "{case}");
    assert_eq!(&table(&replica_of(&f, 0)), expected, "{case}, at a new replica");
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(&table(&f), expected, "{case}, after a restart");
    (10..13).for_each(|pass| _ = f.compact(pass * 10_000).map(Result::unwrap));
    assert_eq!(&table(&f), expected, "{case}, after compaction");
    restart_without_snapshots(&mut f);
    assert_eq!(&table(&f), expected, "{case}, after a rebuild");
}

/// Returns a log with an aborted transaction at 2 and 3, a tombstone at 4, and a transaction with a tombstone at 5 to 7.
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

#[test]
fn each_batch_is_healed_from_a_peer_that_has_compacted_more_or_less() {
    let original = history();
    let expected = table(&original);
    for (own_passes, peer_passes) in (0..4).flat_map(|own| (0..4).map(move |peer| (own, peer))) {
        let peer = replica_of(&original, peer_passes);
        // A replica that copies a compacted log lacks records without having run a pass.
        for kind in ["original", "copy", "copy with the policy delete"] {
            let build = || match (kind, replica_of(&original, own_passes)) {
                ("original", compacted) => compacted,
                ("copy", compacted) => replica_of(&compacted, 0),
                (_, compacted) => uncompacted_replica_of(&compacted),
            };
            for (lost, flips) in build().offsets().into_iter().flat_map(|lost| FLIPS.map(|flips| (lost, flips))) {
                let mut f = build();
                corrupt_bytes(&mut f, flips, |at| at == lost);
                heal_all(&mut f, &peer);
                check(f, &expected, &format!("{own_passes} and {peer_passes} passes, {kind}, {flips:?} of {lost}"));
            }
        }
    }
}

#[test]
fn a_record_stays_removed_if_the_place_of_its_tombstone_or_marker_is_corrupt_too() {
    let keep = || put(&[("c", "1")]);
    let by_tombstone = [put(&[("a", "1"), ("gone", "secret")]), put(&[("b", "1")]), put(&[("gone", "-")]), keep()];
    let aborted = from(Some((1, 0, 0, true)), &[("k", "aborted")]);
    let by_marker = [aborted, put(&[("b", "1"), ("d", "1")]), end_of(1, 1, false), keep()];
    for (batches, case) in [(by_tombstone, "tombstone"), (by_marker, "marker")] {
        let original = log_of(batches.into());
        for flips in FLIPS {
            let mut f = replica_of(&original, 3);
            corrupt_bytes(&mut f, flips, |at| at == 0 || at == 3);
            heal_all(&mut f, &original);
            check(f, &table(&original), &format!("{case}, {flips:?}"));
        }
    }
}

#[test]
fn the_lost_batch_itself_is_written_without_a_comparison() {
    let peer = history();
    let mut f = replica_of(&peer, 0);
    corrupt(&mut f, |at| at == 2);
    assert_eq!(heal(&mut f, &peer, range(2, 3), false).unwrap(), 0);
    assert_eq!(f.all(), peer.all());
}

#[test]
fn logs_without_signs_of_compaction_are_not_compared() {
    let peer = history();
    let mut f = uncompacted_replica_of(&peer);
    corrupt_bytes(&mut f, FLIPS[1], |at| at == 2);
    assert_eq!(heal(&mut f, &peer, range(2, 3), false).unwrap(), 0);
    assert_eq!(f.all(), peer.all());
}

#[test]
fn a_log_of_a_formerly_compacted_topic_is_compared_without_signs_of_compaction() {
    let peer = history();
    let formerly_compacted = Fixture::with(|config| {
        (config.segment_bytes, config.index_interval_bytes, config.was_compacted) = (400, 100, true);
    });
    let mut f = copy_into(formerly_compacted, &peer, 0);
    corrupt_bytes(&mut f, FLIPS[1], |at| at == 2);
    assert!(heal(&mut f, &peer, range(2, 3), false).unwrap() > 0);
    assert_eq!(table(&f), table(&peer));
}

#[test]
fn a_corrupt_filler_does_not_bring_back_an_aborted_record_whose_outcome_the_peer_can_not_show() {
    let original = history();
    // The filler has the offsets 2 to 7. The peer has the aborted record at 2, and its marker at 3.
    for byte in 0..highwater_record::HEADER_LEN as u64 {
        let mut f = replica_of(&original, 3);
        let mut peer = replica_of(&original, 0);
        let before = f.all();
        corrupt_bytes(&mut f, &[byte], |at| at == 2);
        corrupt(&mut peer, |at| at == 3);
        let lost = f.log.corruption().unwrap();
        heal(&mut f, &peer, lost, true).unwrap();
        assert_eq!(f.log.corruption(), None, "byte {byte}");
        assert_eq!(f.all(), before, "byte {byte}");
        heal_all(&mut peer, &f);
        check(peer, &table(&original), "the peer");
    }
}

#[test]
fn a_partial_heal_leaves_the_next_batch_intact() {
    let original = log_of(["a", "a", "precious", "a"].map(|key| put(&[(key, "1")])).into());
    let mut f = replica_of(&original, 1);
    let mut peer = replica_of(&original, 0);
    corrupt_bytes(&mut f, FLIPS[1], |at| at == 0);
    corrupt(&mut peer, |at| at == 1);
    heal(&mut f, &peer, range(0, 2), true).unwrap();
    assert_eq!(f.log.corrupt_ranges(), [range(1, 2)]);
    restart_without_snapshots(&mut f);
    assert_eq!(f.log.corrupt_ranges(), [range(1, 2)]);
    heal_all(&mut f, &original);
    check(f, &table(&original), "healed in two parts");
}

#[test]
fn a_power_loss_at_any_call_of_a_heal_job_keeps_the_newest_values() {
    let original = history();
    let peers = [replica_of(&original, 3), replica_of(&original, 0)];
    for crash in [Crash::Power, Crash::PowerLosingAll] {
        for calls in 0.. {
            let mut f = replica_of(&original, 0);
            corrupt(&mut f, |at| at == 7);
            f.commit();
            f.hardware.end_run_after(calls);
            let is_done = heal(&mut f, &peers[0], range(7, 8), false).is_ok() && !f.hardware.is_run_over();
            f.reopen(crash);
            if let Err(ReadError::Corrupt(range)) = f.read(7) {
                f.log.note_corruption(range);
            }
            heal_all(&mut f, &peers[calls as usize % 2]);
            check(f, &table(&original), &format!("{crash:?} at call {calls}"));
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn corrupt_records_are_left_out_of_the_comparison_only_as_a_last_resort() {
    let original = history();
    let mut f = replica_of(&original, 0);
    let mut peer = replica_of(&original, 3);
    corrupt(&mut f, |at| at == 7);
    corrupt(&mut peer, |at| at == 0);
    assert!(matches!(heal(&mut f, &peer, range(7, 8), false), Err(HealError::PeerCorrupt(_))));
    heal(&mut f, &peer, range(7, 8), true).unwrap();
    heal_all(&mut peer, &f);
    check(f, &table(&original), "the log");
    check(peer, &table(&original), "its peer");
}

#[test]
fn earlier_corruption_is_healed_first() {
    let original = history();
    let mut f = replica_of(&original, 0);
    corrupt(&mut f, |at| at == 0 || at == 4);
    let result = heal(&mut f, &replica_of(&original, 3), range(4, 5), false);
    assert!(matches!(result, Err(HealError::EarlierCorruption { earlier, .. }) if earlier == range(0, 2)));
}

#[test]
fn aborted_records_stay_hidden_if_they_are_corrupt_on_one_replica_and_their_marker_on_the_other() {
    let aborted = |sequence| from(Some((1, 0, sequence, true)), &[("k", "aborted")]);
    let next = from(Some((1, 1, 0, true)), &[("a", "1")]);
    let before = [put(&[("k", "1")]), aborted(0), put(&[("b", "1")])];
    let original = log_of(before.into_iter().chain([end_of(1, 1, false), next, end_of(1, 2, true)]).collect());
    let mut f = replica_of(&original, 0);
    let mut peer = replica_of(&original, 3);
    corrupt(&mut f, |at| at == 3);
    corrupt_bytes(&mut peer, FLIPS[1], |at| at == 1);
    assert!(matches!(heal(&mut peer, &f, range(1, 2), true), Err(HealError::PeerCorrupt(_))));
    heal(&mut f, &peer, range(3, 4), true).unwrap();
    heal_all(&mut peer, &f);
    check(f, &table(&original), "the log");
    check(peer, &table(&original), "its peer");
}

/// Returns a log of these steps. Each has a producer (0: none), a key (4 or 5: abort or commit), and whether it deletes.
fn random_history(steps: &[(i64, u8, bool)]) -> Fixture {
    let mut producers = [(0, 0); 3];
    let ends = [(1, 5, false), (2, 4, false)];
    let step = |(index, &(id, key, deletes)): (usize, &(i64, u8, bool))| {
        let value = if deletes { "-".to_owned() } else { index.to_string() };
        let keys = [key.to_string(), ((index + 3) % 7).to_string()];
        let pairs = [(keys[0].as_str(), value.as_str()), (keys[1].as_str(), value.as_str())];
        let (epoch, sequence) = &mut producers[id as usize];
        if id == 0 {
            put(&pairs)
        } else if key < 4 {
            *sequence += 2;
            from(Some((id, *epoch, *sequence - 2, true)), &pairs)
        } else {
            (*epoch, *sequence) = (*epoch + 1, 0);
            end_of(id, *epoch, key == 5)
        }
    };
    log_of(steps.iter().chain(&ends).enumerate().map(step).collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn healing_never_changes_the_newest_values(
        steps in prop::collection::vec((0..3i64, 0..6u8, any::<bool>()), 4..24),
        passes in prop::array::uniform3(0..4i64),
        lost in any::<[u64; 2]>(),
        restarts in any::<bool>(),
        flips in prop::sample::select(&FLIPS[..]),
        has_policy_delete in any::<bool>(),
    ) {
        let original = random_history(&steps);
        let mut f = replica_of(&original, passes[0]);
        if has_policy_delete {
            f = uncompacted_replica_of(&f);
        }
        for (lost, passes) in lost.into_iter().zip(&passes[1..]) {
            corrupt_bytes(&mut f, flips, |at| (lost & (lost >> 1)) >> at & 1 == 1);
            if restarts {
                restart_without_snapshots(&mut f);
            }
            let peer = replica_of(&original, *passes);
            while let Some(range) = f.log.corruption() {
                match heal(&mut f, &peer, range, false) {
                    Err(HealError::BeginsEarlier { range, at }) => {
                        f.log.note_corruption(CorruptRange { start: at, end: range.start });
                    }
                    result => _ = result.unwrap(),
                }
            }
            f.drop_cache();
        }
        check(f, &table(&original), "healed twice");
    }
}
