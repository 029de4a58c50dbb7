//! The quota for creating and deleting partitions (KIP-599), for every protocol.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use highwater_metadata::{PARTITIONS_PER_TOPIC_MAX, TopicState};
use highwater_replica::Clock;
use highwater_security::QuotaKey;
use highwater_types::{ErrorCode, Outcome, RequestError, TopicId};

use super::admin::{AdminRequests, AlterTopic, CreateTopic, TopicToDelete};
use crate::access::Caller;
use crate::quotas::MeteredClient;

/// The most partitions that are charged before a change. A client keeps that charge if it does not wait for the
/// response, and an absurd number must not lock it out forever.
const ADVANCE_CHARGE_MAX: usize = 10_000;
/// The most new partitions for which one request can ask. The controller places each one, also if it only validates.
const NEW_PARTITIONS_MAX: usize = 200_000;

/// Carries out the changes of one request to topics, and charges its client for the partitions.
pub struct PartitionQuota<'a> {
    admin: &'a AdminRequests,
    clock: &'a Clock,
    /// `None`: nothing limits the client.
    client: Option<MeteredClient<'a>>,
    may_reject: bool,
    has_rejected: AtomicBool,
    new_partitions: AtomicUsize,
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
        Self {
            admin,
            clock,
            client,
            may_reject,
            has_rejected: AtomicBool::new(false),
            new_partitions: AtomicUsize::new(0),
        }
    }

    pub async fn create_topic(&self, caller: &Caller, topic: CreateTopic) -> Result<TopicState, RequestError> {
        let expected = self.partitions_of_new(&topic);
        self.count_new_partitions(expected)?;
        let expected = (!topic.validate_only).then_some(expected);
        self.meter(expected, Box::pin(self.admin.create_topic(caller, topic)), |created| created.partitions.len()).await
    }

    /// Fails once the request has asked for too many partitions. A topic that is too large gets an error of its own.
    fn count_new_partitions(&self, partitions: usize) -> Result<(), RequestError> {
        if partitions > PARTITIONS_PER_TOPIC_MAX as usize
            || self.new_partitions.fetch_add(partitions, Ordering::Relaxed) + partitions <= NEW_PARTITIONS_MAX
        {
            return Ok(());
        }
        let message = format!("one request can add {NEW_PARTITIONS_MAX} partitions; send this topic in another one");
        Err(RequestError::new(ErrorCode::PolicyViolation, message))
    }

    /// Returns the number of partitions that creating `topic` is expected to add.
    fn partitions_of_new(&self, topic: &CreateTopic) -> usize {
        let image = self.admin.link.image();
        if image.topic_by_name(&topic.name).is_some() {
            return 0;
        }
        let of_controller = || self.admin.link.status().borrow().topic_defaults.as_ref().map(|it| it.partitions);
        match (topic.assignments.len(), topic.partitions) {
            (0, 0) => image.cluster_configs.default_partitions().or_else(of_controller).unwrap_or(1) as usize,
            (assigned, stated) => assigned.max(stated as usize),
        }
    }

    pub async fn alter_topic(&self, caller: &Caller, change: AlterTopic) -> Result<TopicState, RequestError> {
        let counts = !change.validate_only && (change.partitions != 0 || !change.new_partitions.is_empty());
        let before = self.admin.link.image().topic_by_name(&change.name).map_or(0, |topic| topic.partitions.len());
        let added = |altered: &TopicState| altered.partitions.len().saturating_sub(before);
        let expected = (change.partitions as usize).saturating_sub(before).max(change.new_partitions.len());
        self.count_new_partitions(expected)?;
        self.meter(counts.then_some(expected), Box::pin(self.admin.alter_topic(caller, change)), added).await
    }

    pub async fn delete_topic(&self, caller: &Caller, topic: TopicToDelete) -> Result<TopicId, RequestError> {
        let image = self.admin.link.image();
        let known = match &topic {
            TopicToDelete::Name(name) => image.topic_by_name(name),
            TopicToDelete::Id(id, _) => image.topic(*id),
        };
        let partitions = known.map_or(0, |known| known.partitions.len());
        self.meter(Some(partitions), Box::pin(self.admin.delete_topic(caller, topic)), |_| partitions).await
    }

    /// Returns how long the client has to wait after this request. `None`: it is not told to wait, because it could
    /// have been rejected, and was not.
    pub fn wait_time(&self) -> Option<Duration> {
        (!self.may_reject || self.has_rejected.load(Ordering::Relaxed)).then(|| self.charge(0))
    }

    /// Runs `change`. Charges for the `expected` partitions before, so that parallel changes can't bypass the quota,
    /// and corrects that by the `partitions` of the result. `None`: the change does not count.
    async fn meter<T>(
        &self,
        expected: Option<usize>,
        change: impl Future<Output = Result<T, RequestError>>,
        partitions: impl FnOnce(&T) -> usize,
    ) -> Result<T, RequestError> {
        let (Some(client), Some(expected)) = (&self.client, expected) else { return change.await };
        let charged = expected.min(ADVANCE_CHARGE_MAX);
        if self.may_reject {
            client
                .try_charge_mutations(charged, self.clock.now())
                .inspect_err(|_| self.has_rejected.store(true, Ordering::Relaxed))?;
        } else {
            self.charge(charged);
        }
        let result = change.await;
        let used = match &result {
            Ok(changed) => partitions(changed),
            Err(error) if error.outcome == Outcome::Unknown => charged,
            Err(_) => 0,
        };
        match used.checked_sub(charged) {
            Some(more) => _ = self.charge(more),
            None => client.refund(QuotaKey::ControllerMutationRate, charged - used, self.clock.now()),
        }
        result
    }

    fn charge(&self, partitions: usize) -> Duration {
        let key = QuotaKey::ControllerMutationRate;
        self.client.as_ref().map_or(Duration::ZERO, |client| client.charge(key, partitions, self.clock.now()))
    }
}
