//! Objects that the leader can't read, and lost ones whose records only a follower has.

use highwater_replication_core::FollowerFetch;

use super::*;

impl Tiered {
    fn unreadable(&self) -> Option<(i64, String)> {
        self.progress()?.unreadable.map(|skipped| (skipped.offsets.start.get(), skipped.error))
    }

    fn leader(&self) -> Option<BrokerId> {
        self.replicas.image.partition(self.partition().tp()).unwrap().leader()
    }

    /// Adds the brokers 2 and 3 to the ISR, with logs that start at `starts` and end with the leader's.
    async fn add_followers(&mut self, starts: [i64; 2]) {
        let tp = self.partition().tp();
        let all = vec![broker(ME), broker(2), broker(3)];
        self.replicas.change(tp, |state| (state.replicas, state.isr) = (all.clone(), all)).await;
        let end = self.committed_tier().end();
        for (id, start) in (2..).zip(starts) {
            let fetch = FollowerFetch {
                disk_full: false,
                follower: broker(id),
                broker_epoch: BrokerEpoch::new(10 + i64::from(id)),
                leader_epoch: self.replicas.image.partition(tp).unwrap().leader_epoch,
                fetch_offset: end,
                durable_offset: end,
                last_fetched_epoch: self.committed_tier().newest.unwrap().last_epoch,
                log_start_offset: Offset::new(start),
            };
            assert_eq!(self.partition().on_replica_fetch(&fetch).unwrap().diverging, None);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_object_is_skipped_and_reported_and_the_pass_counts_once_it_is_verified() {
    // The footer of the newest object leads to all others, unless the cache has it.
    for (denied, corrupt) in [(0, Some(2)), (3, None)] {
        let mut tiered = Tiered::with_objects(1, 3).await;
        tiered.complete_pass().await;
        let verified_at = tiered.progress().unwrap().verified_at;
        let key = tiered.objects().into_keys().nth(denied).unwrap();
        tiered.bucket.deny_reads([key.clone()]);
        if let Some(index) = corrupt {
            tiered.lose(index, Loss::CorruptBlock);
        }
        tiered.complete_pass().await;
        assert_eq!(tiered.losses(), (u64::from(corrupt.is_some()), 0));
        let mut tiered = tiered.restart_scrubbing(scrubbing()).await;
        tiered.settle().await;
        assert!(tiered.unreadable().is_some_and(|(start, error)| start <= denied as i64 && error.contains(&key)));
        assert_eq!(tiered.progress().unwrap().verified_at, verified_at);

        tiered.bucket.deny_reads([]);
        tiered.commit_until(|tiered| tiered.progress().unwrap().verified_at > verified_at).await;
        assert_eq!(tiered.unreadable(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_store_skips_no_object() {
    let mut tiered = Tiered::with_objects(1, 1).await;
    tiered.complete_pass().await;
    tiered.bucket.set_faults(DOWN);
    tiered.settle().await;
    assert_eq!((tiered.unreadable(), tiered.progress().unwrap().remaining.unwrap().start.get()), (None, 0));
}

#[tokio::test(start_paused = true)]
async fn the_follower_with_the_longest_log_takes_over_if_it_has_the_records_of_a_lost_object() {
    // The leader's log starts at offset 3, and the object with offset 1 is lost.
    for (starts, leader) in [([1, 0], 3), ([1, 2], 2), ([2, 3], ME)] {
        let mut tiered = Tiered::with_objects(3, 1).await;
        tiered.add_followers(starts).await;
        tiered.lose(1, Loss::Missing);
        tiered.commit_until(|tiered| tiered.leader() != Some(broker(ME)) || tiered.losses().1 > 0).await;
        assert_eq!(tiered.leader(), Some(broker(leader)), "{starts:?}");
        assert_eq!(tiered.progress().unwrap().lost, Some(Offset::new(1)..Offset::new(2)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_that_a_consumer_or_an_upload_finds_does_not_wait_for_the_next_pass() {
    for is_newest in [false, true] {
        let mut tiered = Tiered::with_objects(2, 0).await;
        tiered.complete_pass().await;
        tiered.lose(usize::from(is_newest), Loss::Missing);
        let mut tiered = tiered.restart_scrubbing(tier_settings()).await;
        if !is_newest {
            tiered.fetch(0, -1).await.unwrap_err();
        }
        tiered.settle().await;
        tiered.settle().await;
        let progress = tiered.progress().unwrap();
        assert_eq!(
            (progress.remaining, progress.lost.map(|lost| lost.end.get())),
            (None, Some(1 + i64::from(is_newest)))
        );
    }
}
