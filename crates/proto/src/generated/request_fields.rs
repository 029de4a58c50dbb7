impl RequestMessage for internal::AlterPartitionsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::AppendDeadLettersRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::BrokerMessage {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::CallMirrorRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::DescribeQuorumRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::DescribeSharePartitionsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::DescribeSilentRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::ExecuteRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::ExportGroupsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::FindQueueStartsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::ImportGroupRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::InspectPartitionsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::OpenSharePartitionRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::PendingUploads {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::PingRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::RaftMessage {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::ReplicaFetchRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::ReportBrokerRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::ReportGroupsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::SaveSharePartitionRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::SharePartitionId {
    const FIELDS: Fields = &[];
}
impl RequestMessage for internal::WriteMarkersRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::AbortHangingTransactionRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::AddControllerRequest {
    const FIELDS: Fields = &[(2, Message(&[(1, String)]))];
}
impl RequestMessage for v1::AddPartitionsToTransactionRequest {
    const FIELDS: Fields = &[(1, String), (4, List(&Message(&[(2, Numbers)]))), (6, String)];
}
impl RequestMessage for v1::AlterClusterConfigsRequest {
    const FIELDS: Fields = &[(1, List(&Message(&[(1, String), (2, String)]))), (2, List(&String))];
}
impl RequestMessage for v1::AlterGroupConfigsRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&Message(&[(1, String), (2, String)]))), (3, List(&String))];
}
impl RequestMessage for v1::AlterMirrorRequest {
    const FIELDS: Fields = &[(1, String), (2, String), (3, String), (4, String)];
}
impl RequestMessage for v1::AlterQuotasRequest {
    const FIELDS: Fields = &[(1, List(&Message(&[(1, Message(&[(1, List(&Message(&[(1, String), (2, String)])))])), (2, String)])))];
}
impl RequestMessage for v1::AlterTopicRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&Message(&[(1, String), (2, String)]))), (3, List(&String)), (5, List(&Message(&[(1, Numbers)])))];
}
impl RequestMessage for v1::AlterUsersRequest {
    const FIELDS: Fields = &[(1, List(&Message(&[(1, String), (3, Message(&[]))])))];
}
impl RequestMessage for v1::CheckClusterRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::CheckStopRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::CommitOffsetsInTransactionRequest {
    const FIELDS: Fields = &[(1, String), (4, String), (5, String), (7, String), (8, List(&Message(&[(5, String)])))];
}
impl RequestMessage for v1::CommitOffsetsRequest {
    const FIELDS: Fields = &[(1, String), (2, String), (4, String), (5, List(&Message(&[(5, String)])))];
}
impl RequestMessage for v1::CreateAclsRequest {
    const FIELDS: Fields = &[(1, List(&Message(&[(2, String), (4, String), (5, String)])))];
}
impl RequestMessage for v1::CreateMirrorRequest {
    const FIELDS: Fields = &[(1, String), (2, String), (3, String), (8, String)];
}
impl RequestMessage for v1::CreateQueueRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&String)), (3, Message(&[])), (4, List(&Message(&[(1, String), (2, String)])))];
}
impl RequestMessage for v1::CreateTopicRequest {
    const FIELDS: Fields = &[(1, String), (4, List(&Message(&[(1, String), (2, String)]))), (5, List(&Message(&[(1, Numbers)])))];
}
impl RequestMessage for v1::CutOverMirrorRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&String))];
}
impl RequestMessage for v1::DeleteAclsRequest {
    const FIELDS: Fields = &[(1, List(&Message(&[(2, String), (4, String), (5, String)])))];
}
impl RequestMessage for v1::DeleteGroupRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DeleteMirrorRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DeleteOffsetsRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&Message(&[(2, Numbers)])))];
}
impl RequestMessage for v1::DeleteQueueOffsetsRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&String))];
}
impl RequestMessage for v1::DeleteQueueRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DeleteRecordsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::DeleteTopicRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribeAclsRequest {
    const FIELDS: Fields = &[(1, Message(&[(2, String), (4, String), (5, String)]))];
}
impl RequestMessage for v1::DescribeActivityRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::DescribeClusterConfigsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::DescribeClusterRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::DescribeGroupConfigsRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribeGroupLagRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribeGroupRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribeLogDirsRequest {
    const FIELDS: Fields = &[(1, Numbers)];
}
impl RequestMessage for v1::DescribeMirrorsRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribePartitionsRequest {
    const FIELDS: Fields = &[(2, Numbers)];
}
impl RequestMessage for v1::DescribeProducersRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::DescribeQueueRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribeQuotasRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::DescribeSourceAclsRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribeTopicConfigsRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribeTransactionRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::DescribeUsersRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::ElectLeadersRequest {
    const FIELDS: Fields = &[(2, List(&Message(&[])))];
}
impl RequestMessage for v1::EndTransactionRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::ExplainRequest {
    const FIELDS: Fields = &[(1, String), (2, String)];
}
impl RequestMessage for v1::FailOverMirrorRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&String))];
}
impl RequestMessage for v1::FetchOffsetsRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&Message(&[(2, Numbers)]))), (4, String)];
}
impl RequestMessage for v1::FetchRequest {
    const FIELDS: Fields = &[(5, List(&Message(&[]))), (6, String)];
}
impl RequestMessage for v1::FinalizeUpgradeRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::FindCoordinatorRequest {
    const FIELDS: Fields = &[(2, String)];
}
impl RequestMessage for v1::FlushUploadsRequest {
    const FIELDS: Fields = &[(1, List(&String)), (2, List(&Message(&[(1, String), (5, String)])))];
}
impl RequestMessage for v1::GetGroupRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::GetMetadataRequest {
    const FIELDS: Fields = &[(1, List(&String))];
}
impl RequestMessage for v1::GetPublishTokenRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::GetPublisherRequest {
    const FIELDS: Fields = &[(1, String), (2, String)];
}
impl RequestMessage for v1::GetQueueRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::GroupHeartbeatRequest {
    const FIELDS: Fields = &[(1, String), (2, String), (4, String), (5, String), (7, Message(&[(1, List(&String)), (2, String)])), (8, String), (9, Message(&[(1, List(&Message(&[(2, Numbers)])))])), (10, String)];
}
impl RequestMessage for v1::InitProducerIdRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::InterveneRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::ListBackupsRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::ListEventsRequest {
    const FIELDS: Fields = &[(3, String)];
}
impl RequestMessage for v1::ListGroupsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::ListOffsetsRequest {
    const FIELDS: Fields = &[(1, List(&Message(&[])))];
}
impl RequestMessage for v1::ListReassignmentsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::ListTransactionsRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::MoveLogRequest {
    const FIELDS: Fields = &[(4, String)];
}
impl RequestMessage for v1::OffsetsForLeaderEpochRequest {
    const FIELDS: Fields = &[(1, List(&Message(&[])))];
}
impl RequestMessage for v1::PlanReassignmentsRequest {
    const FIELDS: Fields = &[(1, Numbers)];
}
impl RequestMessage for v1::ProduceRequest {
    const FIELDS: Fields = &[(4, List(&Message(&[]))), (5, String)];
}
impl RequestMessage for v1::PublishRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&Message(&[(3, List(&Message(&[(1, String)])))]))), (5, String)];
}
impl RequestMessage for v1::ReadRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&Message(&[(2, Message(&[]))]))), (3, Message(&[]))];
}
impl RequestMessage for v1::ReassignPartitionsRequest {
    const FIELDS: Fields = &[(1, List(&Message(&[(3, Message(&[(1, Numbers)])), (5, Numbers)])))];
}
impl RequestMessage for v1::RedriveQueueRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::RedriveRequest {
    const FIELDS: Fields = &[(1, String), (4, Numbers)];
}
impl RequestMessage for v1::RemoveControllerRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::RemoveGroupMemberRequest {
    const FIELDS: Fields = &[(1, String), (2, String), (3, String)];
}
impl RequestMessage for v1::ResetOffsetsRequest {
    const FIELDS: Fields = &[(1, String), (2, String), (3, Numbers), (4, Message(&[]))];
}
impl RequestMessage for v1::ResetQueueOffsetsRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&Message(&[])))];
}
impl RequestMessage for v1::RestartMirrorRequest {
    const FIELDS: Fields = &[(1, String), (2, List(&String))];
}
impl RequestMessage for v1::RestoreAccessRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::RestoreGroupsRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::RestoreTopicRequest {
    const FIELDS: Fields = &[(1, String), (2, String), (3, Message(&[(1, String), (7, List(&Message(&[(1, String), (2, String)])))]))];
}
impl RequestMessage for v1::ResumeDeletionRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::SetBrokerDrainedRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::SetDataDirCordonedRequest {
    const FIELDS: Fields = &[(2, String)];
}
impl RequestMessage for v1::SetMirrorRateRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::ShareRequest {
    const FIELDS: Fields = &[(2, Message(&[(1, String), (2, String)])), (3, List(&Message(&[(3, List(&Message(&[(6, String)])))]))), (4, Message(&[(1, List(&Message(&[(3, Numbers)])))]))];
}
impl RequestMessage for v1::SubscribeRequest {
    const FIELDS: Fields = &[(1, Message(&[(1, String), (2, List(&String)), (3, String), (4, String), (7, String)])), (2, Message(&[])), (3, Message(&[(3, List(&Message(&[(1, String), (4, String)])))])), (4, Message(&[])), (5, Message(&[(1, Message(&[(3, List(&Message(&[(1, String), (4, String)])))])), (2, List(&Message(&[(1, String), (2, List(&Message(&[(3, List(&Message(&[(1, String)])))])))])))]))];
}
impl RequestMessage for v1::TakeOverRequest {
    const FIELDS: Fields = &[(1, String), (2, String)];
}
impl RequestMessage for v1::UnregisterBrokerRequest {
    const FIELDS: Fields = &[];
}
impl RequestMessage for v1::VerifyMirrorGroupsRequest {
    const FIELDS: Fields = &[(1, String)];
}
impl RequestMessage for v1::VerifyMirrorPartitionRequest {
    const FIELDS: Fields = &[(1, String), (2, String)];
}
impl RequestMessage for v1::WatchMetadataRequest {
    const FIELDS: Fields = &[(1, List(&String))];
}
impl RequestMessage for v1::WorkRequest {
    const FIELDS: Fields = &[(1, Message(&[(1, String), (2, List(&String)), (3, String)])), (2, Message(&[])), (3, Message(&[(1, Numbers), (4, String)])), (4, Message(&[]))];
}
