//! Finds the fields that the responses of all APIs have: the error codes, so that they can be counted and replaced, and
//! the time for which a client has to wait. Responses that are encoded by hand, such as those of Fetch, have code of
//! their own.

use std::iter::once;

use kafka_protocol::messages::*;

/// A response whose common fields can be read and replaced.
pub(crate) trait CommonFields {
    /// Returns all error codes of the response, including those of successes.
    fn error_codes(&mut self) -> impl Iterator<Item = &mut i16>;
    /// Returns the time for which the client has to wait. Returns `None` for responses that have no such field.
    fn throttle_time_ms(&mut self) -> Option<&mut i32>;
}

/// Iterates over the error codes in the lists of a response.
///
/// - `codes_of!(it.topics.error_code)`: the code of each topic.
/// - `codes_of!(it.topics.partitions.error_code)`: the code of each partition of each topic.
/// - `codes_of!(it.topics.error_code and partitions.error_code)`: both.
macro_rules! codes_of {
    ($it:ident.$list:ident.$code:ident) => {
        $it.$list.iter_mut().map(|it| &mut it.$code)
    };
    ($it:ident.$list:ident.$inner:ident.$code:ident) => {
        $it.$list.iter_mut().flat_map(|it| &mut it.$inner).map(|it| &mut it.$code)
    };
    ($it:ident.$list:ident.$code:ident and $inner:ident.$inner_code:ident) => {
        $it.$list.iter_mut().flat_map(|it| once(&mut it.$code).chain(codes_of!(it.$inner.$inner_code)))
    };
}

/// Implements [`CommonFields`] for responses.
macro_rules! common_fields {
    ($($response:ty: |$it:ident| $codes:expr;)*) => {$(
        impl CommonFields for $response {
            fn error_codes(&mut self) -> impl Iterator<Item = &mut i16> {
                let $it = self;
                $codes
            }
            fn throttle_time_ms(&mut self) -> Option<&mut i32> {
                Some(&mut self.throttle_time_ms)
            }
        }
    )*};
}

/// Implements [`CommonFields`] for responses that have no time to wait.
macro_rules! fields_without_time {
    ($($response:ty: |$it:ident| $codes:expr;)*) => {$(
        impl CommonFields for $response {
            fn error_codes(&mut self) -> impl Iterator<Item = &mut i16> {
                let $it = self;
                $codes
            }
            fn throttle_time_ms(&mut self) -> Option<&mut i32> {
                None
            }
        }
    )*};
}

fields_without_time! {
    SaslHandshakeResponse: |response| once(&mut response.error_code);
    SaslAuthenticateResponse: |response| once(&mut response.error_code);
    WriteTxnMarkersResponse: |response| response.markers.iter_mut()
        .flat_map(|marker| codes_of!(marker.topics.partitions.error_code));
    DescribeQuorumResponse: |response| once(&mut response.error_code);
}

common_fields! {
    ProduceResponse: |response| codes_of!(response.responses.partition_responses.error_code);
    ListOffsetsResponse: |response| codes_of!(response.topics.partitions.error_code);
    MetadataResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.topics.error_code and partitions.error_code));
    OffsetCommitResponse: |response| codes_of!(response.topics.partitions.error_code);
    OffsetFetchResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.topics.partitions.error_code))
        .chain(response.groups.iter_mut().flat_map(|group| {
            once(&mut group.error_code).chain(codes_of!(group.topics.partitions.error_code))
        }));
    FindCoordinatorResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.coordinators.error_code));
    JoinGroupResponse: |response| once(&mut response.error_code);
    HeartbeatResponse: |response| once(&mut response.error_code);
    LeaveGroupResponse: |response| once(&mut response.error_code).chain(codes_of!(response.members.error_code));
    SyncGroupResponse: |response| once(&mut response.error_code);
    DescribeGroupsResponse: |response| codes_of!(response.groups.error_code);
    ListGroupsResponse: |response| once(&mut response.error_code);
    ApiVersionsResponse: |response| once(&mut response.error_code);
    CreateTopicsResponse: |response| codes_of!(response.topics.error_code);
    DeleteTopicsResponse: |response| codes_of!(response.responses.error_code);
    DeleteRecordsResponse: |response| codes_of!(response.topics.partitions.error_code);
    InitProducerIdResponse: |response| once(&mut response.error_code);
    OffsetForLeaderEpochResponse: |response| codes_of!(response.topics.partitions.error_code);
    AddPartitionsToTxnResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.results_by_topic_v3_and_below.results_by_partition.partition_error_code))
        .chain(response.results_by_transaction.iter_mut().flat_map(|result| {
            codes_of!(result.topic_results.results_by_partition.partition_error_code)
        }));
    AddOffsetsToTxnResponse: |response| once(&mut response.error_code);
    EndTxnResponse: |response| once(&mut response.error_code);
    TxnOffsetCommitResponse: |response| codes_of!(response.topics.partitions.error_code);
    DescribeAclsResponse: |response| once(&mut response.error_code);
    CreateAclsResponse: |response| codes_of!(response.results.error_code);
    DeleteAclsResponse: |response| codes_of!(response.filter_results.error_code);
    DescribeConfigsResponse: |response| codes_of!(response.results.error_code);
    AlterConfigsResponse: |response| codes_of!(response.responses.error_code);
    AlterReplicaLogDirsResponse: |response| codes_of!(response.results.partitions.error_code);
    DescribeLogDirsResponse: |response| once(&mut response.error_code).chain(codes_of!(response.results.error_code));
    CreatePartitionsResponse: |response| codes_of!(response.results.error_code);
    DeleteGroupsResponse: |response| codes_of!(response.results.error_code);
    ElectLeadersResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.replica_election_results.partition_result.error_code));
    IncrementalAlterConfigsResponse: |response| codes_of!(response.responses.error_code);
    AlterPartitionReassignmentsResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.responses.partitions.error_code));
    ListPartitionReassignmentsResponse: |response| once(&mut response.error_code);
    OffsetDeleteResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.topics.partitions.error_code));
    DescribeClientQuotasResponse: |response| once(&mut response.error_code);
    AlterClientQuotasResponse: |response| codes_of!(response.entries.error_code);
    DescribeUserScramCredentialsResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.results.error_code));
    AlterUserScramCredentialsResponse: |response| codes_of!(response.results.error_code);
    DescribeClusterResponse: |response| once(&mut response.error_code);
    DescribeProducersResponse: |response| codes_of!(response.topics.partitions.error_code);
    UnregisterBrokerResponse: |response| once(&mut response.error_code);
    DescribeTransactionsResponse: |response| codes_of!(response.transaction_states.error_code);
    ListTransactionsResponse: |response| once(&mut response.error_code);
    ConsumerGroupHeartbeatResponse: |response| once(&mut response.error_code);
    ConsumerGroupDescribeResponse: |response| codes_of!(response.groups.error_code);
    ListConfigResourcesResponse: |response| once(&mut response.error_code);
    DescribeTopicPartitionsResponse: |response| codes_of!(response.topics.error_code and partitions.error_code);
    ShareGroupHeartbeatResponse: |response| once(&mut response.error_code);
    ShareGroupDescribeResponse: |response| codes_of!(response.groups.error_code);
    AlterShareGroupOffsetsResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.responses.partitions.error_code));
    DeleteShareGroupOffsetsResponse: |response| once(&mut response.error_code)
        .chain(codes_of!(response.responses.error_code));
}
