//! Connecting to a cluster, following its metadata, and administration.

use std::time::Duration;

use crate::fake::{CLUSTER, Fake, OnProduce, error, soon, until};
use crate::producer::{quick, record};
use highwater_client::{
    Client, ConnectError, ConsumeError, ConsumerConfig, ErrorCode, GroupConfig, NewTopic, OffsetAt, Outcome,
    ProducerConfig, ProducerRecord, QueueConfig, StartAt, TopicAlteration,
};

#[tokio::test]
async fn the_error_for_an_unreachable_cluster_names_every_address_and_its_failure() {
    let builder = Client::builder().bootstrap(["127.0.0.1:1,127.0.0.1:2"]);
    let Err(error) = soon(builder.connect_timeout(Duration::from_millis(200)).build()).await else {
        panic!("nobody listens there")
    };
    let text = error.to_string();
    assert!(matches!(error, ConnectError::Unreachable { .. }));
    for part in ["127.0.0.1:1 (", "127.0.0.1:2 (", "Connection refused"] {
        assert!(text.contains(part), "{text}");
    }
    assert!(matches!(Client::connect("nonsense").await, Err(ConnectError::BadAddress { .. })));
}

#[tokio::test]
async fn connecting_works_if_only_one_of_the_addresses_responds() {
    let fake = Fake::start(1).await;
    let port = *fake.lock().ports.get(&1).unwrap();
    let client = soon(Client::connect(format!("127.0.0.1:1,127.0.0.1:{port}"))).await.unwrap();
    assert_eq!(client.metadata().cluster_id(), CLUSTER);
}

#[tokio::test]
async fn metadata_continues_at_another_broker_after_one_has_died() {
    let fake = Fake::start(3).await;
    let client = fake.client().await;
    for (round, broker) in [2, 1].into_iter().enumerate() {
        fake.kill_broker(broker);
        fake.create_topic(&format!("t{round}"), &[3]);
        let name = format!("t{round}");
        soon(client.metadata_when(|image| image.topic(&name).is_some())).await;
    }
    assert_eq!(client.metadata().brokers().count(), 1);
}

#[tokio::test]
async fn a_topic_that_no_broker_knows_is_reported_before_the_wait_for_it_ends() {
    let fake = Fake::start(2).await;
    let client = fake.builder().topic_wait(Duration::MAX).build().await.unwrap();
    let producer = client.producer(quick()).unwrap();
    let sent = (0..100).map(|_| producer.send(ProducerRecord::new("nope").value("v")));
    for rejected in soon(futures::future::join_all(sent)).await {
        assert_eq!(rejected.unwrap_err().code, ErrorCode::UnknownTopic);
    }
    let asked = fake.lock().metadata_calls;
    assert!(asked <= 4, "{asked} calls for records that were all sent together");
}

#[tokio::test]
async fn a_topic_is_waited_for_while_a_broker_can_not_say_whether_it_exists() {
    let fake = Fake::start(2).await;
    fake.lock().without_metadata = Some(2);
    let client = fake.builder().topic_wait(Duration::MAX).build().await.unwrap();
    let (found, ()) = tokio::join!(soon(client.topic("late")), async {
        until("both brokers were asked", || fake.lock().metadata_calls > 2).await;
        fake.create_topic("late", &[1]);
    });
    assert_eq!(found.unwrap().name.as_str(), "late");
}

#[tokio::test]
async fn a_created_topic_is_known_when_create_returns() {
    let fake = Fake::start(2).await;
    let client = fake.client().await;
    fake.lock().on_admin.extend([error(ErrorCode::NotController), error(ErrorCode::ControllerNotAvailable)]);
    let created =
        soon(client.admin().create_topic(NewTopic::new("t", 3, 1).config("retention.ms", "1"))).await.unwrap();
    assert_eq!(created.partitions.len(), 3);
    assert_eq!(client.metadata().topic("t").unwrap().id, created.id);
    assert_eq!(fake.lock().admin_calls, 3);
    let listed = soon(client.admin().list_topics()).await.unwrap();
    assert_eq!(listed.iter().map(|topic| topic.name.as_str()).collect::<Vec<_>>(), ["t"]);
    assert_eq!(soon(client.admin().describe_topic("nope")).await.unwrap_err().code, ErrorCode::UnknownTopic);
}

#[tokio::test]
async fn a_change_whose_outcome_is_unknown_is_not_repeated_but_a_read_is() {
    let fake = Fake::start(1).await;
    let admin = fake.client().await.admin();
    fake.lock().on_admin.push_back(error(ErrorCode::RequestTimedOut));
    let failed = soon(admin.alter_topic("t", TopicAlteration::new())).await.unwrap_err();
    assert_eq!((failed.code, failed.outcome), (ErrorCode::RequestTimedOut, Outcome::Unknown));
    assert_eq!(fake.lock().admin_calls, 1);
    fake.lock().on_admin.push_back(error(ErrorCode::RequestTimedOut));
    assert_eq!(soon(admin.describe_cluster()).await.unwrap().cluster_id, CLUSTER);
    assert_eq!(fake.lock().admin_calls, 3);
}

#[tokio::test]
async fn a_topic_found_after_a_lost_response_counts_as_created_if_it_is_as_asked() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1, 1]);
    let admin = fake.client().await.admin();
    for (partitions, is_as_asked) in [(2, true), (3, false)] {
        fake.lock().on_admin.extend([error(ErrorCode::RequestTimedOut), error(ErrorCode::TopicAlreadyExists)]);
        let created = soon(admin.create_topic(NewTopic::new("t", partitions, 0))).await;
        assert_eq!(created.is_ok(), is_as_asked);
        assert!(created.err().is_none_or(|error| error.code == ErrorCode::TopicAlreadyExists));
    }
    fake.lock().on_admin.push_back(error(ErrorCode::TopicAlreadyExists));
    assert!(soon(admin.create_topic(NewTopic::new("t", 2, 0))).await.is_err(), "no response was lost");
}

#[tokio::test]
async fn a_rejection_has_an_error_code_and_a_known_outcome() {
    let fake = Fake::start(1).await;
    let admin = fake.client().await.admin();
    fake.lock().on_admin.push_back(error(ErrorCode::TopicAlreadyExists));
    let failed = soon(admin.create_topic(NewTopic::new("t", 1, 1))).await.unwrap_err();
    assert_eq!((failed.code, failed.outcome), (ErrorCode::TopicAlreadyExists, Outcome::NotApplied));
    assert!(failed.to_string().contains("create topic \"t\""), "{failed}");
}

#[tokio::test]
async fn offsets_are_looked_up_at_the_leader_of_each_partition() {
    let fake = Fake::start(2).await;
    fake.create_topic("t", &[1, 2]);
    fake.with_log("t", 0, |log| log.append_values(&["a", "b"]));
    fake.with_log("t", 1, |log| log.append_values(&["a", "b", "c"]));
    let client = fake.client().await;
    fake.lock().names_leader = true;
    client.metadata_when(|image| image.topic("t").is_some()).await;
    fake.change_leader_silently("t", 0, Some(2));
    let ends = soon(client.admin().list_offsets("t", OffsetAt::Latest)).await.unwrap();
    let ends: Vec<_> = ends.iter().map(|(partition, at)| (partition.get(), at.offset.unwrap().get())).collect();
    assert_eq!(ends, [(0, 2), (1, 3)]);
}

#[tokio::test]
async fn a_broker_with_stale_metadata_is_left_for_another() {
    let fake = Fake::start(2).await;
    fake.create_topic("t", &[1]);
    let client = fake.client().await;
    client.metadata_when(|image| image.topic("t").is_some()).await;
    // No metadata has the new leader, as if the broker that sends it were cut off from the controllers.
    fake.change_leader_silently("t", 0, Some(2));
    fake.lock().version += 1;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    soon(soon(producer.send(ProducerRecord::new("t").value("v"))).await.unwrap()).await.unwrap();
    assert_eq!(fake.values("t", 0), ["v"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_streams_than_fit_on_a_connection_block_neither_each_other_nor_calls() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    let client = fake.client().await;
    let producers: Vec<_> = (0..300).map(|_| client.producer(quick()).unwrap()).collect();
    for producer in &producers {
        soon(soon(producer.send(record("a"))).await.unwrap()).await.unwrap();
    }
    assert_eq!(fake.lock().produce_streams, 300);
    soon(client.admin().describe_cluster()).await.unwrap();
}

#[tokio::test]
async fn an_idle_producer_closes_its_stream_and_opens_another_for_the_next_record() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    let config = quick().idle_timeout(Duration::from_millis(20));
    let producer = fake.client().await.producer(config).unwrap();
    for value in ["a", "b"] {
        soon(producer.send(record(value)).await.unwrap()).await.unwrap();
        until("its stream is closed", || fake.lock().produce_streams == 0).await;
    }
    assert_eq!(fake.values("t", 0), ["a", "b"]);
}

#[test]
fn a_client_outlives_its_runtime_and_its_producers_and_consumers_report_that_they_do_not() {
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let brokers = runtime();
    let fake = brokers.block_on(Fake::start(1));
    fake.create_topic("t", &[1]);
    fake.on_produce([OnProduce::Accept, OnProduce::Ignore]);
    let first = runtime();
    let (client, producer, mut consumer, in_flight) = first.block_on(async {
        let client = fake.client().await;
        let producer = client.producer(quick()).unwrap();
        soon(producer.send(record("a")).await.unwrap()).await.unwrap();
        let in_flight = producer.send(record("b")).await.unwrap();
        until("it is on its way", || fake.requests() == 2).await;
        let mut consumer = client.consumer(ConsumerConfig::default());
        consumer.assign_topic("t", StartAt::End).await.unwrap();
        (client, producer, consumer, in_flight)
    });
    // This record waits behind the one in flight.
    let queued = first.block_on(producer.send(record("c"))).unwrap();
    drop(first);
    runtime().block_on(async {
        assert_eq!(soon(in_flight).await.unwrap_err().outcome, Outcome::Unknown);
        assert_eq!(soon(queued).await.unwrap_err().outcome, Outcome::NotApplied);
        let rejected = soon(producer.send(record("d"))).await.unwrap_err();
        assert!(rejected.message.contains("runtime") && !rejected.is_retriable(), "{rejected}");
        assert_eq!(soon(producer.flush()).await.unwrap_err().failed, 2);
        let error = soon(consumer.poll(Duration::MAX)).await.unwrap_err();
        assert!(matches!(error, ConsumeError::RuntimeEnded), "{error}");

        soon(client.admin().describe_cluster()).await.unwrap();
        let producer = client.producer(quick()).unwrap();
        soon(producer.send(record("e")).await.unwrap()).await.unwrap();
        fake.create_topic("later", &[1]);
        soon(client.metadata_when(|image| image.topic("later").is_some())).await;
    });
    assert_eq!(fake.values("t", 0), ["a", "e"]);
}

#[test]
fn the_end_of_a_runtime_is_reported_also_if_the_background_tasks_have_never_run() {
    let brokers = tokio::runtime::Runtime::new().unwrap();
    let fake = brokers.block_on(Fake::start(1));
    fake.create_topic("t", &[1]);
    let client = brokers.block_on(fake.client());
    // This runtime runs no task outside of `block_on`.
    let idle = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let entered = idle.enter();
    let producer = client.producer(quick()).unwrap();
    let mut consumer = client.consumer(ConsumerConfig::default());
    let mut member = client.group_consumer(GroupConfig::new("g")).unwrap();
    member.subscribe(["t"]);
    let worker = client.queue_worker(QueueConfig::new("q", ["t"])).unwrap();
    drop(entered);
    drop(idle);
    brokers.block_on(async {
        let rejected = soon(producer.send(record("a"))).await.unwrap_err();
        assert!(rejected.message.contains("runtime"), "{rejected}");
        assert!(matches!(soon(consumer.poll(Duration::MAX)).await, Err(ConsumeError::RuntimeEnded)));
        assert!(matches!(soon(member.poll(Duration::MAX)).await, Err(ConsumeError::RuntimeEnded)));
        assert!(matches!(soon(worker.recv()).await, Err(ConsumeError::RuntimeEnded)));
    });
}

#[tokio::test]
async fn timeouts_of_duration_max_work() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    let long = Duration::MAX;
    let client = fake.builder().connect_timeout(long).request_timeout(long).topic_wait(long).build().await.unwrap();
    let config = ProducerConfig::default()
        .linger(long)
        .delivery_timeout(long)
        .request_timeout(long)
        .retry_backoff(Duration::from_millis(1))
        .retry_backoff_max(long)
        .idle_timeout(long);
    fake.on_produce([OnProduce::Drop]);
    let producer = client.producer(config).unwrap();
    let delivery = soon(producer.send(record("a"))).await.unwrap();
    soon(producer.flush()).await.unwrap();
    soon(delivery).await.unwrap();

    let fetching = ConsumerConfig::default().fetch_wait_max(long);
    let mut consumer = client.consumer(fetching.clone());
    soon(consumer.assign_topic("t", StartAt::Beginning)).await.unwrap();
    assert_eq!(soon(consumer.poll(long)).await.unwrap().len(), 1);
    let config = GroupConfig::new("g").auto_commit_interval(long).max_poll_interval(long).consumer(fetching);
    let mut member = client.group_consumer(config).unwrap();
    member.subscribe("t");
    assert_eq!(soon(member.poll(long)).await.unwrap().len(), 1);
    soon(member.close()).await.unwrap();
}

#[tokio::test]
async fn a_call_to_any_broker_avoids_one_that_has_lost_its_partitions() {
    let fake = Fake::start(1).await;
    let client = fake.client().await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    fake.lock().ports.insert(2, silent.local_addr().unwrap().port());
    fake.create_topic("t", &[1]);
    until("the client knows both brokers", || client.metadata().brokers().count() == 2).await;
    for number in 0..20 {
        soon(client.admin().create_topic(NewTopic::new(format!("t{number}"), 1, 1))).await.unwrap();
        assert!(silent.accept().is_err(), "the client has called broker 2");
    }
}
