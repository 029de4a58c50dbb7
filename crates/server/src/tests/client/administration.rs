//! Tests of gRPC clients that administer the cluster through one broker, whichever that is.

use highwater_client::{ConsumerRecord, ErrorCode, GroupConfig, QueueConfig, QueueWorker};
use highwater_proto::v1::admin_client::AdminClient;
use highwater_proto::v1::groups_client::GroupsClient;
use highwater_proto::v1::metadata_client::MetadataClient;
use highwater_proto::v1::read_start::At;
use highwater_proto::{error_from_status, topic_id_bytes, v1};
use highwater_record_tools::{Redrive, RedriveError, RedriveReport};
use highwater_security::{Operation, ResourceType};
use highwater_types::share::DEAD_LETTER_TOPIC_KEY;
use highwater_types::share::dead_letter::FAILURE_REASON;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::*;
use crate::tests::access::{allow, start_secured};
use crate::tests::harness::eventually;

async fn call<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, ErrorCode> {
    soon(call).await.map(Response::into_inner).map_err(|status| error_from_status(&status).error_code())
}

fn new_queue(name: &str, configs: &[(&str, &str)]) -> v1::CreateQueueRequest {
    let configs = configs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    v1::CreateQueueRequest { group_id: name.into(), topics: vec!["t".into()], configs, ..Default::default() }
}

impl Cluster {
    fn groups(&self, broker: usize) -> GroupsClient<Channel> {
        GroupsClient::new(self.nodes[broker].channel())
    }

    async fn queue(&self, broker: usize) -> Result<v1::GetQueueResponse, ErrorCode> {
        call(self.groups(broker).get_queue(v1::GetQueueRequest { group_id: "q".into() })).await
    }

    /// Returns the offsets before and after the reset, by partition.
    async fn reset(&self, group: &str, at: At, dry_run: bool) -> Result<Vec<(Option<i64>, i64)>, ErrorCode> {
        let to = Some(v1::ReadStart { at: Some(at) });
        let request =
            v1::ResetOffsetsRequest { group_id: group.into(), topic: "t".into(), partitions: vec![], to, dry_run };
        let response = call(self.groups(usize::from(dry_run)).reset_offsets(request)).await?;
        Ok(response.partitions.iter().map(|change| (change.before, change.after)).collect())
    }

    fn worker(&self) -> QueueWorker {
        self.client.queue_worker(QueueConfig::new("q", ["t"]).client_id("mailer".to_owned())).unwrap()
    }

    /// Waits until the queue has finished all records, and so has written their dead letters.
    async fn finished_queue(&self) -> v1::GetQueueResponse {
        soon(async {
            loop {
                let queue = self.queue(0).await.unwrap();
                if queue.lag == Some(0) {
                    return queue;
                }
            }
        })
        .await
    }

    async fn dead_letters(&self, topic: &str, count: usize) -> Vec<ConsumerRecord> {
        let mut consumer = self.client.consumer(quick());
        soon(consumer.assign([(topic, 0, StartAt::Beginning)])).await.unwrap();
        let mut letters = Vec::new();
        soon(async {
            while letters.len() < count {
                letters.extend(consumer.poll(Duration::from_millis(50)).await.unwrap());
            }
        })
        .await;
        letters
    }
}

#[tokio::test]
async fn each_broker_administers_topics() {
    let cluster = Cluster::start(2, 3).await;
    for node in &cluster.nodes {
        let mut admin = AdminClient::new(node.channel());
        let name = || "new".to_owned();
        call(admin.create_topic(v1::CreateTopicRequest {
            name: name(),
            partitions: 2,
            replication_factor: 1,
            ..Default::default()
        }))
        .await
        .unwrap();
        let set_configs = [("retention.ms".to_owned(), "77000".to_owned())].into();
        call(admin.alter_topic(v1::AlterTopicRequest {
            name: name(),
            partitions: 3,
            set_configs,
            ..Default::default()
        }))
        .await
        .unwrap();
        let configs =
            call(admin.describe_topic_configs(v1::DescribeTopicConfigsRequest { name: name() })).await.unwrap();
        assert!(configs.configs.iter().any(|config| config.value == "77000"));
        let listed = call(MetadataClient::new(node.channel()).get_metadata(v1::GetMetadataRequest::default())).await;
        assert!(listed.unwrap().topics.iter().any(|topic| topic.name == "new" && topic.partitions.len() == 3));
        let described = call(admin.describe_partitions(v1::DescribePartitionsRequest {
            topic_id: topic_id_bytes(cluster.topic_id),
            partitions: vec![],
        }))
        .await;
        let ends: Vec<_> = described.unwrap().partitions.iter().map(|partition| partition.high_watermark).collect();
        assert_eq!(ends, [3, 3]);
        call(admin.delete_topic(v1::DeleteTopicRequest { name: name(), ..Default::default() })).await.unwrap();
    }
}

#[tokio::test]
async fn each_broker_lists_describes_resets_and_deletes_a_group() {
    let cluster = Cluster::start(2, 10).await;
    let get = async |broker| call(cluster.groups(broker).get_group(v1::GetGroupRequest { group_id: "g".into() })).await;
    assert_eq!(cluster.reset("g", At::Latest(true), true).await, Ok(vec![(None, 10); 2]));
    assert_eq!(get(0).await, Err(ErrorCode::GroupIdNotFound));
    assert_eq!(cluster.reset("g", At::Offset(99), false).await, Ok(vec![(None, 10); 2]));
    assert_eq!(cluster.reset("g", At::Earliest(true), false).await, Ok(vec![(Some(10), 0); 2]));
    assert_eq!(cluster.reset("g", At::TimestampMs(1004), false).await, Ok(vec![(Some(0), 4); 2]));
    let nowhere = v1::ResetOffsetsRequest { group_id: "g".into(), topic: "t".into(), ..Default::default() };
    assert_eq!(call(cluster.groups(0).reset_offsets(nowhere)).await, Err(ErrorCode::InvalidRequest));

    let mut member = cluster.client.group_consumer(GroupConfig::new("g").auto_commit(false)).unwrap();
    member.subscribe("t");
    soon(async { while member.poll(Duration::from_millis(50)).await.unwrap().is_empty() {} }).await;
    for broker in 0..2 {
        let group = get(broker).await.unwrap();
        let [member] = &group.members[..] else { panic!("{group:?}") };
        let progress = |partition| v1::GroupProgress {
            topic: "t".into(),
            partition,
            committed_offset: Some(4),
            end_offset: Some(10),
            lag: Some(6),
            member_id: member.member_id.clone(),
        };
        assert_eq!((group.lag, &group.partitions[..]), (Some(12), &[0, 1].map(progress)[..]));
        assert_eq!(member.assignment, [0, 1].map(|partition| v1::NamedPartition { topic: "t".into(), partition }));
        let listed = call(cluster.groups(broker).list_groups(v1::ListGroupsRequest {})).await.unwrap();
        assert_eq!(listed.groups, [group.group.unwrap()]);
    }
    let delete = async || call(cluster.groups(0).delete_group(v1::DeleteGroupRequest { group_id: "g".into() })).await;
    assert_eq!(delete().await, Err(ErrorCode::NonEmptyGroup));
    assert_eq!(call(cluster.groups(0).create_queue(new_queue("g", &[]))).await, Err(ErrorCode::Conflict));
    soon(member.close()).await.unwrap();
    delete().await.unwrap();
    assert_eq!(get(1).await, Err(ErrorCode::GroupIdNotFound));
}

#[tokio::test]
async fn one_call_creates_a_queue_and_a_repeated_one_keeps_its_progress() {
    let cluster = Cluster::start(2, 3).await;
    let request = new_queue("q", &[("share.delivery.count.limit", "2")]);
    let create = async |broker, request| call(cluster.groups(broker).create_queue(request)).await;
    assert!(create(0, v1::CreateQueueRequest { dry_run: true, ..request.clone() }).await.unwrap().created);
    assert_eq!(create(0, new_queue("q", &[("share.order", "key")])).await, Err(ErrorCode::InvalidConfig));
    assert_eq!(cluster.queue(0).await, Err(ErrorCode::GroupIdNotFound));
    assert!(!cluster.client.admin().knows_topic("dlq.q"));

    let created = create(0, request.clone()).await.unwrap();
    assert!(created.created && created.configs[DEAD_LETTER_TOPIC_KEY] == "dlq.q");
    assert_eq!(cluster.queue(1).await.unwrap().lag, Some(6));
    assert_eq!(cluster.reset("q", At::Latest(true), true).await, Ok(vec![(Some(0), 3); 2]));
    assert_eq!(cluster.reset("q", At::Offset(2), false).await, Ok(vec![(Some(0), 2); 2]));
    assert_eq!(create(1, request).await, Ok(v1::CreateQueueResponse { created: false, ..created.clone() }));
    assert_eq!(create(1, new_queue("q", &[("share.ordering", "key")])).await, Err(ErrorCode::Conflict));
    for broker in 0..2 {
        let queue = cluster.queue(broker).await.unwrap();
        let lags: Vec<_> = queue.partitions.iter().map(|of| (&*of.topic, of.partition, of.lag)).collect();
        assert_eq!((lags, &queue.configs), (vec![("t", 0, Some(1)), ("t", 1, Some(1))], &created.configs));
    }

    let delete = async || call(cluster.groups(1).delete_queue(v1::DeleteQueueRequest { group_id: "q".into() })).await;
    delete().await.unwrap();
    assert_eq!(delete().await, Err(ErrorCode::GroupIdNotFound));
}

#[tokio::test]
async fn dead_letters_have_the_reasons_of_their_workers_and_are_redriven_once() {
    let cluster = Cluster::start(1, 2).await;
    let producer = cluster.client.producer(ProducerConfig::default()).unwrap();
    soon(soon(producer.send(record("2").header(FAILURE_REASON, "forged"))).await.unwrap()).await.unwrap();
    call(cluster.groups(0).create_queue(new_queue("q", &[("share.delivery.count.limit", "1")]))).await.unwrap();
    let worker = cluster.worker();
    soon(soon(worker.recv()).await.unwrap().with_reason("card declined").reject()).await.unwrap();
    soon(soon(worker.recv()).await.unwrap().with_reason("timeout").release()).await.unwrap();
    soon(soon(worker.recv()).await.unwrap().reject()).await.unwrap();
    let queue = cluster.finished_queue().await;
    assert_eq!((queue.dead_letters, &*queue.dead_letter_topic), (Some(3), "dlq.q"));
    assert_eq!(queue.members[0].client_id, "mailer");
    let reason = |letter: &ConsumerRecord| {
        letter.headers.iter().find(|header| header.name == FAILURE_REASON).and_then(|header| header.value.clone())
    };
    let reasons: Vec<_> = cluster.dead_letters("dlq.q", 3).await.iter().map(reason).collect();
    assert_eq!(reasons, [Some("card declined".into()), Some("timeout".into()), None]);

    // A redrive that ends at its deadline does not keep the next one waiting.
    let late = Redrive::of_queue(&cluster.client, "q", Duration::from_secs(60)).await.unwrap();
    let late = Redrive { deadline: Some(tokio::time::Instant::now()), ..late };
    let result = soon(late.run(&cluster.client, &mut RedriveReport::default())).await;
    assert!(matches!(result, Err(RedriveError::TimedOut)), "{result:?}");
    for (broker, records_max, dry_run, redriven) in
        [(0, 0, true, 3), (1, 1, false, 1), (0, 0, false, 2), (1, 0, false, 0)]
    {
        let request = v1::RedriveQueueRequest { group_id: "q".into(), records_max, dry_run, ..Default::default() };
        let expected = v1::RedriveQueueResponse { redriven, ..Default::default() };
        assert_eq!(call(cluster.groups(broker).redrive_queue(request)).await, Ok(expected));
    }
    for offset in 0..3 {
        let delivery = soon(worker.recv()).await.unwrap();
        assert_eq!(delivery.record().offset.get(), offset);
        delivery.accept();
    }
    assert_eq!(cluster.finished_queue().await.dead_letters, Some(0));
}

#[tokio::test]
async fn a_reason_that_does_not_fit_is_left_out_of_its_dead_letter() {
    let cluster = Cluster::start(1, 1).await;
    let topic = NewTopic::new("dlq.q", 1, 1).config("errors.deadletterqueue.group.enable", "true");
    soon(cluster.client.admin().create_topic(topic.config("max.message.bytes", "1024"))).await.unwrap();
    call(cluster.groups(0).create_queue(new_queue("q", &[]))).await.unwrap();
    let worker = cluster.worker();
    let random = std::iter::successors(Some(1u32), |last| Some(last.wrapping_mul(1_664_525).wrapping_add(1)));
    let incompressible: String =
        random.take(1024).map(|number| char::from(b'!' + ((number >> 16) % 94) as u8)).collect();
    soon(soon(worker.recv()).await.unwrap().with_reason(&incompressible).reject()).await.unwrap();
    let letter = cluster.dead_letters("dlq.q", 1).await.remove(0);
    assert_eq!(letter.value, Some("0".into()));
    assert!(letter.headers.iter().all(|header| header.name != FAILURE_REASON));
}

#[tokio::test]
async fn a_queue_is_created_with_the_permissions_of_the_caller_and_an_existing_one_needs_fewer() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    let tp = fake.create_topic("t", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    let create = async |name| call(GroupsClient::new(node.channel()).create_queue(new_queue(name, &[]))).await;
    allow(&fake, &node, Operation::Read, ResourceType::Topic, "t").await;
    for operation in [Operation::Read, Operation::DescribeConfigs] {
        allow(&fake, &node, operation, ResourceType::Group, "*").await;
    }
    for (operation, resource, name, denial) in [
        (Operation::AlterConfigs, ResourceType::Group, "q", ErrorCode::GroupNotAuthorized),
        (Operation::Create, ResourceType::Topic, "dlq.q", ErrorCode::TopicNotAuthorized),
        (Operation::Write, ResourceType::Topic, "dlq.q", ErrorCode::TopicNotAuthorized),
    ] {
        assert_eq!(create("q").await, Err(denial), "without {operation}");
        allow(&fake, &node, operation, resource, name).await;
    }
    assert!(create("q").await.unwrap().created);

    let operator = Client::connect(node.handle.own_address()).await.unwrap();
    soon(operator.admin().reset_queue_offsets("other", &[(tp.topic, tp.partition, Offset::ZERO)])).await.unwrap();
    assert!(!create("other").await.unwrap().created);
}
