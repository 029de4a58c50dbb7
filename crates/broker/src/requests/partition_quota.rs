//! The quota for creating and deleting partitions (KIP-599), for every protocol.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_metadata::TopicState;
use highwater_replica::Clock;
use highwater_security::QuotaKey;
use highwater_types::{RequestError, TopicId};

use super::admin::{AdminRequests, AlterTopic, CreateTopic, TopicToDelete};
use crate::access::Caller;
use crate::quotas::MeteredClient;

/// Carries out the changes of one request to topics, and charges its client for the partitions.
pub struct PartitionQuota<'a> {
    admin: &'a AdminRequests,
    clock: &'a Clock,
    /// `None`: nothing limits the client.
    client: Option<MeteredClient<'a>>,
    may_reject: bool,
    has_rejected: AtomicBool,
}

impl<'a> PartitionQuota<'a> {
    /// With `may_reject`, changes fail while the client has used up its quota. Otherwise they are all carried out, and
    /// the client has to [wait](Self::wait_time) afterwards.
    pub fn new(
        admin: &'a AdminRequests,
        clock: &'a Clock,
        client: Option<MeteredClient<'a>>,
        may_reject: bool,
    ) -> Self {
        Self { admin, clock, client, may_reject, has_rejected: AtomicBool::new(false) }
    }

    pub async fn create_topic(&self, caller: &Caller, topic: CreateTopic) -> Result<TopicState, RequestError> {
        let counts = !topic.validate_only;
        self.meter(counts, self.admin.create_topic(caller, topic), |created| created.partitions.len()).await
    }

    pub async fn alter_topic(&self, caller: &Caller, change: AlterTopic) -> Result<TopicState, RequestError> {
        let counts = !change.validate_only && (change.partitions != 0 || !change.new_partitions.is_empty());
        let before = self.admin.link.image().topic_by_name(&change.name).map_or(0, |topic| topic.partitions.len());
        let added = |altered: &TopicState| altered.partitions.len().saturating_sub(before);
        self.meter(counts, self.admin.alter_topic(caller, change), added).await
    }

    pub async fn delete_topic(&self, caller: &Caller, topic: TopicToDelete) -> Result<TopicId, RequestError> {
        let image = self.admin.link.image();
        let known = match &topic {
            TopicToDelete::Name(name) => image.topic_by_name(name),
            TopicToDelete::Id(id, _) => image.topic(*id),
        };
        let partitions = known.map_or(0, |known| known.partitions.len());
        self.meter(true, self.admin.delete_topic(caller, topic), |_| partitions).await
    }

    /// Returns how long the client has to wait after this request. `None`: it is not told to wait, because it could
    /// have been rejected, and was not.
    pub fn wait_time(&self) -> Option<Duration> {
        (!self.may_reject || self.has_rejected.load(Ordering::Relaxed)).then(|| self.charge(0))
    }

    /// Runs `change`. If it `counts`, checks the quota before, and charges for the `partitions` of its result.
    async fn meter<T>(
        &self,
        counts: bool,
        change: impl Future<Output = Result<T, RequestError>>,
        partitions: impl FnOnce(&T) -> usize,
    ) -> Result<T, RequestError> {
        if let Some(client) = self.client.as_ref().filter(|_| counts && self.may_reject) {
            client
                .check_mutations(self.clock.now())
                .inspect_err(|_| self.has_rejected.store(true, Ordering::Relaxed))?;
        }
        let changed = change.await?;
        if counts {
            self.charge(partitions(&changed));
        }
        Ok(changed)
    }

    fn charge(&self, partitions: usize) -> Duration {
        let key = QuotaKey::ControllerMutationRate;
        self.client.as_ref().map_or(Duration::ZERO, |client| client.charge(key, partitions, self.clock.now()))
    }
}
