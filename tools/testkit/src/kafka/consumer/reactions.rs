//! How stock consumers react to each error code.
//! `docs/internals/stock-clients.md` names the source of each rule.

use kafka_protocol::error::ResponseError;

use crate::kafka::Flavor;

/// The requests of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Fetch,
    ListOffsets,
    OffsetForLeaderEpoch,
    FindCoordinator,
    JoinGroup,
    SyncGroup,
    Heartbeat,
    ConsumerGroupHeartbeat,
    OffsetCommit,
    OffsetFetch,
}

/// A client's reaction to an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    /// Sends the request again after a backoff.
    Retry,
    /// Asks for metadata, and then retries.
    RefreshMetadata,
    /// Looks for the coordinator, and then retries.
    FindCoordinator,
    /// Moves the position as `auto.offset.reset` says.
    ResetOffset,
    /// Joins the group again, as the same member.
    Rejoin,
    /// The group does not know the member. The member has lost its partitions.
    LoseMembership,
    /// The member's generation is over. The member has lost its partitions.
    LoseGeneration,
    /// Fails the call with an error that applications expect in a rebalance, such as `CommitFailedException`.
    FailCall,
    /// Throws an exception from `poll` or `commit`, or delivers an error event. Applications usually end there.
    Throw,
}

impl Api {
    /// The client's reaction to `error` in the response.
    pub fn reaction(self, flavor: Flavor, error: ResponseError) -> Reaction {
        match flavor {
            Flavor::Librdkafka => librdkafka(self, error),
            Flavor::Java => java(self, error),
        }
    }
}

fn librdkafka(api: Api, error: ResponseError) -> Reaction {
    use Api as A;
    use ResponseError::*;
    // The errors for which `rd_kafka_err_action` has a default other than "permanent".
    let by_default = |refresh| match error {
        LeaderNotAvailable | NotLeaderOrFollower | BrokerNotAvailable | ReplicaNotAvailable => refresh,
        CoordinatorNotAvailable | NotCoordinator | KafkaStorageError => refresh,
        RequestTimedOut | NotEnoughReplicas | NotEnoughReplicasAfterAppend | CorruptMessage => Reaction::Retry,
        CoordinatorLoadInProgress => Reaction::Retry,
        _ => Reaction::Throw,
    };
    match (api, error) {
        (A::Fetch, OffsetOutOfRange) => Reaction::ResetOffset,
        (
            A::Fetch,
            OffsetNotAvailable
            | UnknownTopicOrPartition
            | LeaderNotAvailable
            | NotLeaderOrFollower
            | BrokerNotAvailable
            | ReplicaNotAvailable
            | KafkaStorageError
            | UnknownLeaderEpoch
            | FencedLeaderEpoch
            | UnknownTopicId,
        ) => Reaction::RefreshMetadata,
        (A::Fetch, _) => Reaction::Throw,
        (A::ListOffsets, OffsetNotAvailable | FencedLeaderEpoch | UnknownLeaderEpoch) => Reaction::RefreshMetadata,
        (A::ListOffsets, _) => by_default(Reaction::RefreshMetadata),
        (A::OffsetForLeaderEpoch, _) => Reaction::RefreshMetadata,
        (A::JoinGroup | A::SyncGroup | A::Heartbeat | A::OffsetCommit, FencedInstanceId) => Reaction::Throw,
        (A::JoinGroup | A::SyncGroup | A::Heartbeat, UnknownMemberId) => Reaction::LoseMembership,
        (A::JoinGroup | A::SyncGroup | A::Heartbeat | A::OffsetCommit, IllegalGeneration) => Reaction::LoseGeneration,
        (A::SyncGroup | A::Heartbeat, NotCoordinator | CoordinatorNotAvailable) => Reaction::FindCoordinator,
        (A::SyncGroup, _) | (A::Heartbeat, RebalanceInProgress) => Reaction::Rejoin,
        (A::Heartbeat, _) => Reaction::Retry,
        (A::ConsumerGroupHeartbeat, UnknownMemberId | FencedMemberEpoch) => Reaction::LoseMembership,
        (A::OffsetCommit, UnknownMemberId) => Reaction::LoseMembership,
        (A::OffsetCommit, RebalanceInProgress | StaleMemberEpoch) => Reaction::FailCall,
        (A::OffsetCommit, UnknownTopicOrPartition) | (A::OffsetFetch, UnstableOffsetCommit) => Reaction::Retry,
        (A::OffsetFetch, StaleMemberEpoch | UnknownMemberId) => Reaction::FailCall,
        (A::FindCoordinator | A::JoinGroup | A::ConsumerGroupHeartbeat | A::OffsetCommit | A::OffsetFetch, _) => {
            by_default(Reaction::FindCoordinator)
        }
    }
}

fn java(api: Api, error: ResponseError) -> Reaction {
    use Api as A;
    use ResponseError::*;
    match (api, error) {
        (A::Fetch, OffsetOutOfRange) => Reaction::ResetOffset,
        (
            A::Fetch,
            NotLeaderOrFollower
            | ReplicaNotAvailable
            | KafkaStorageError
            | FencedLeaderEpoch
            | OffsetNotAvailable
            | UnknownTopicOrPartition
            | UnknownTopicId
            | InconsistentTopicId,
        ) => Reaction::RefreshMetadata,
        (A::Fetch, UnknownLeaderEpoch | UnknownServerError) => Reaction::Retry,
        (A::Fetch, _) | (_, TopicAuthorizationFailed | GroupAuthorizationFailed) => Reaction::Throw,
        (A::ListOffsets | A::OffsetForLeaderEpoch, _) => Reaction::RefreshMetadata,
        (_, NotCoordinator | CoordinatorNotAvailable) | (A::OffsetCommit, RequestTimedOut) => Reaction::FindCoordinator,
        (A::JoinGroup | A::SyncGroup | A::Heartbeat | A::OffsetCommit, UnknownMemberId) => Reaction::LoseMembership,
        (A::SyncGroup | A::Heartbeat | A::OffsetCommit, IllegalGeneration) => Reaction::LoseGeneration,
        (A::JoinGroup | A::SyncGroup | A::Heartbeat | A::OffsetCommit, RebalanceInProgress) => Reaction::Rejoin,
        (A::ConsumerGroupHeartbeat, UnknownMemberId | FencedMemberEpoch) => Reaction::LoseMembership,
        (A::JoinGroup | A::ConsumerGroupHeartbeat | A::OffsetCommit, CoordinatorLoadInProgress) => Reaction::Retry,
        (A::OffsetCommit, UnknownTopicOrPartition) => Reaction::Retry,
        (A::OffsetCommit | A::OffsetFetch, StaleMemberEpoch) | (A::OffsetFetch, UnknownMemberId) => Reaction::FailCall,
        (A::OffsetFetch, UnknownTopicOrPartition) => Reaction::Throw,
        (A::FindCoordinator | A::OffsetFetch, _) if error.is_retriable() => Reaction::Retry,
        _ => Reaction::Throw,
    }
}

#[cfg(test)]
mod tests {
    use ResponseError::*;

    use super::*;

    fn both(api: Api, error: ResponseError) -> [Reaction; 2] {
        [Flavor::Librdkafka, Flavor::Java].map(|flavor| api.reaction(flavor, error))
    }

    #[test]
    fn an_error_that_one_client_handles_can_end_the_other() {
        assert_eq!(both(Api::Fetch, LeaderNotAvailable), [Reaction::RefreshMetadata, Reaction::Throw]);
        assert_eq!(both(Api::Fetch, UnknownServerError), [Reaction::Throw, Reaction::Retry]);
        assert_eq!(both(Api::ListOffsets, UnknownTopicOrPartition), [Reaction::Throw, Reaction::RefreshMetadata]);
        assert_eq!(both(Api::JoinGroup, RebalanceInProgress), [Reaction::Throw, Reaction::Rejoin]);
        assert_eq!(both(Api::SyncGroup, CoordinatorLoadInProgress), [Reaction::Rejoin, Reaction::Throw]);
        assert_eq!(both(Api::Heartbeat, CoordinatorLoadInProgress), [Reaction::Retry, Reaction::Throw]);
    }

    #[test]
    fn both_clients_survive_a_coordinator_that_moves() {
        let apis = [Api::JoinGroup, Api::SyncGroup, Api::Heartbeat, Api::ConsumerGroupHeartbeat, Api::OffsetCommit];
        for api in apis {
            assert_eq!(both(api, NotCoordinator), [Reaction::FindCoordinator; 2], "{api:?}");
        }
    }
}
