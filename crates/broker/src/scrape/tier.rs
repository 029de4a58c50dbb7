//! The metrics of tiered storage and backups. They are 0 on a broker without a bucket.

use std::time::Duration;

use highwater_metrics::{Page, families as f};
use highwater_replica::TierMetrics;

use super::BrokerScrape;

impl BrokerScrape {
    pub(super) async fn tiers(&self, page: &mut Page) {
        let mut bytes = 0;
        let mut waiting_bytes = 0;
        let mut waiting_for = Duration::ZERO;
        let mut scrub_age = Duration::ZERO;
        let tiering = self.partitions.tiering();
        if tiering.is_some() {
            let survey = self.partitions.for_each(|partition| {
                let Some(status) = partition.tier_status() else { return };
                bytes += status.bytes;
                waiting_bytes += if status.is_paused { 0 } else { status.waiting_bytes };
                waiting_for = waiting_for.max(status.waiting_for);
                scrub_age = scrub_age.max(partition.tier_scrub_age());
            });
            survey.await;
        }
        page.add(&f::TIER_BYTES, &[], bytes);
        page.add(&f::TIER_WAITING_BYTES, &[], waiting_bytes);
        page.add(&f::TIER_WAITING_SECONDS, &[], waiting_for.as_secs_f64());
        let zeroes = TierMetrics::default();
        let metrics = tiering.map_or(&zeroes, |tiering| &tiering.metrics);
        page.add(&f::TIER_UPLOADS, &["done"], metrics.uploads.get());
        page.add(&f::TIER_UPLOADS, &["failed"], metrics.upload_failures.get());
        page.add(&f::TIER_UPLOADED_BYTES, &[], metrics.uploaded_bytes.get());
        page.add(&f::TIER_READ_BYTES, &[], metrics.read_bytes.get());
        page.add(&f::TIER_READ_FAILURES, &[], metrics.read_failures.get());
        page.add(&f::TIER_DELETED_OBJECTS, &[], metrics.deleted_objects.get());
        let cached_bytes = tiering.map_or(0, |tiering| tiering.reader.cached_bytes());
        page.add(&f::TIER_CACHE_BYTES, &[], cached_bytes);
        page.add(&f::MEMORY_USED, &["tier_cache"], cached_bytes);
        page.add(&f::TIER_SCRUB_AGE, &[], scrub_age.as_secs_f64());
        page.add(&f::TIER_SCRUB_BYTES, &[], metrics.scrubbed_bytes.get());
        page.add(&f::TIER_LOST_OBJECTS, &["replaced"], metrics.replaced_objects.get());
        page.add(&f::TIER_LOST_OBJECTS, &["unrepaired"], metrics.unrepaired_objects.get());
        page.add(&f::BACKUP_FAILURES, &[], self.backups.failures.get());
        page.add(&f::BACKUP_CATALOG_AGE, &[], self.backups.catalog_age().unwrap_or_default().as_secs_f64());
    }
}
