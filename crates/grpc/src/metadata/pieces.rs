//! Builds an update of the metadata piece by piece. So a client that reads slowly occupies the memory of one piece, and
//! can tell a large update from a silent broker.

use std::collections::BTreeSet;
use std::sync::Arc;

use highwater_broker::controller_link::ImageStep;
use highwater_metadata::{ClusterImage, TopicState};
use highwater_proto::topic_id_bytes;
use highwater_proto::v1::{MetadataUpdate, RemovedTopic};
use highwater_types::TopicId;

use super::{ClientView, broker_info, partition_info, topic_info_with};

/// The most partitions in a piece. They take about 20 KB, and half a millisecond to build.
const PIECE_PARTITIONS_MAX: usize = 1000;

/// The part of an update that is not built yet.
pub(super) struct UpdatePieces {
    image: Arc<ClusterImage>,
    /// The image that the client has, and the topics that differ from it. `None` for a snapshot.
    changed: Option<(Arc<ClusterImage>, BTreeSet<TopicId>)>,
    /// The next piece, without its topics.
    head: MetadataUpdate,
    /// The topic and the partition with which the next piece begins.
    resume_at: (TopicId, usize),
}

impl UpdatePieces {
    /// Returns all that the client has asked for.
    pub(super) fn snapshot(image: Arc<ClusterImage>, view: &ClientView) -> Self {
        let head = MetadataUpdate {
            snapshot: true,
            brokers: image.brokers.values().map(|broker| broker_info(broker, &view.caller.listener)).collect(),
            auto_create_topics: view.auto_creates_topics(&image),
            term_ids: image.terms.iter().map(|term| term.id).collect(),
            ..empty_update(&image)
        };
        Self { image, changed: None, head, resume_at: (TopicId::from_u128(0), 0) }
    }

    /// Returns the changes that the client has asked for.
    pub(super) fn changes(step: ImageStep, view: &ClientView) -> Self {
        let ImageStep { before, image, changes } = step;
        let mut head = empty_update(&image);
        for id in &changes.brokers {
            match image.broker(*id) {
                Some(broker) => head.brokers.push(broker_info(broker, &view.caller.listener)),
                None => head.removed_brokers.push(id.get()),
            }
        }
        let removed = changes.topics.iter().filter(|id| image.topic(**id).is_none()).filter_map(|id| before.topic(*id));
        for topic in removed.filter(|topic| view.wants(topic)) {
            let name = topic.name.as_str().to_owned();
            head.removed_topics.push(RemovedTopic { topic_id: topic_id_bytes(topic.id), name });
        }
        Self { image, changed: Some((before, changes.topics.clone())), head, resume_at: (TopicId::from_u128(0), 0) }
    }

    /// Returns the next piece. The last one has `has_more` unset.
    pub(super) fn next(&mut self, view: &ClientView) -> MetadataUpdate {
        let mut piece = std::mem::replace(&mut self.head, empty_update(&self.image));
        let (first_topic, first_partition) = self.resume_at;
        let topics: Box<dyn Iterator<Item = &Arc<TopicState>>> = match &self.changed {
            None => Box::new(self.image.topics.range(first_topic..).map(|(_, topic)| topic)),
            Some((_, changed)) => Box::new(changed.range(first_topic..).filter_map(|id| self.image.topic(*id))),
        };
        let mut room = PIECE_PARTITIONS_MAX;
        for topic in topics.filter(|topic| view.wants(topic)) {
            let known = self.changed.as_ref().and_then(|(before, _)| before.topic(topic.id));
            let first = if topic.id == first_topic { first_partition } else { 0 };
            let mut new = (first..topic.partitions.len())
                .filter(|index| known.and_then(|known| known.partitions.get(*index)) != topic.partitions.get(*index));
            let describe = |index: usize| partition_info(index as u32, &topic.partitions[index]);
            let partitions: Vec<_> = new.by_ref().take(room).map(describe).collect();
            let left_out = new.next();
            room = room.saturating_sub(partitions.len());
            if left_out.is_none() || !partitions.is_empty() {
                piece.topics.push(topic_info_with(topic, partitions, &view.access, &view.caller));
            }
            if let Some(partition) = left_out {
                self.resume_at = (topic.id, partition);
                piece.has_more = true;
                break;
            }
        }
        piece
    }
}

fn empty_update(image: &ClusterImage) -> MetadataUpdate {
    MetadataUpdate {
        version: image.version.get(),
        cluster_id: image.cluster_id.clone(),
        restorations: image.restorations,
        ..MetadataUpdate::default()
    }
}
