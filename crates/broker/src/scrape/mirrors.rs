//! The metrics of mirrors. A cluster without mirrors has none of them.

use highwater_diagnostics::mirror_status;
use highwater_metrics::{Page, families as f};
use highwater_types::TimestampMs;
use highwater_views::MirrorTopicState::{Closing, Following, Promoted, Stopped};
use highwater_views::{MirrorPartitionStatus, MirrorTopicState, MirrorTopicStatus};

use super::BrokerScrape;

impl BrokerScrape {
    pub(super) fn mirrors(&self, page: &mut Page) {
        let image = self.partitions.image();
        let now = TimestampMs::new(self.link.now_ms());
        for (name, report) in &self.mirrors.reports() {
            let own = mirror_status(&image, name, &[(self.partitions.me(), report)], now);
            let Some(own) = own else { continue };
            let offsets_behind = |states: &[MirrorTopicState]| {
                let topics = own.topics.iter().filter(|topic| states.contains(&topic.state));
                let partitions = topics.flat_map(|topic| &topic.partitions);
                partitions.filter_map(MirrorPartitionStatus::offsets_behind).fold(0, u64::saturating_add)
            };
            let behind = own.topics.iter().filter_map(MirrorTopicStatus::behind).max().unwrap_or_default();
            let waiting = report.groups.iter().filter(|group| group.waits_for.is_some()).count();
            let name = name.as_str();
            page.add(&f::MIRROR_COPIED_BYTES, &[name], report.copied_bytes);
            page.add(&f::MIRROR_LAG, &[name], offsets_behind(&[Following, Closing]));
            page.add(&f::MIRROR_LAG_SECONDS, &[name], behind.as_secs_f64());
            page.add(&f::MIRROR_SOURCE_USABLE, &[name], u8::from(report.source_problem.is_none()));
            page.add(&f::MIRROR_WAITING_GROUPS, &[name], waiting);
            page.add(&f::MIRROR_OFFSETS_AFTER_PROMOTION, &[name], offsets_behind(&[Promoted]));
            for state in [Following, Closing, Stopped, Promoted] {
                let topics = own.topics.iter().filter(|topic| topic.state == state).count();
                page.add(&f::MIRROR_TOPICS, &[name, state.as_str()], topics);
            }
        }
    }
}
