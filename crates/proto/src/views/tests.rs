//! Pins the JSON that the command line prints for each message. Scripts depend on its names, their order and the forms
//! of the values.

use std::fmt::Debug;

use highwater_types::ErrorCode;
use highwater_views::*;
use serde::Serialize;

use crate::v1;

/// Returns the JSON of a message's view. Asserts that the view converts back to the same message.
#[track_caller]
fn json_of<View, Message>(message: Message) -> String
where
    View: From<Message> + Serialize,
    Message: From<View> + Clone + PartialEq + Debug,
{
    let view = View::from(message.clone());
    let json = serde_json::to_string(&view).unwrap();
    assert_eq!(Message::from(view), message);
    json
}

#[test]
fn an_explanation_keeps_its_json() {
    let finding = v1::Finding {
        code: "writes_rejected".into(),
        severity: v1::Severity::Outage.into(),
        subjects: vec!["topic a".into(), "broker 2".into()],
        what: "What.".into(),
        since_ms: Some(16_007),
        why: "Why.".into(),
        advice: "Advice.".into(),
        commands: vec!["highwater top".into()],
        checks: vec![v1::LagCheck {
            partition: "a/0".into(),
            name: "assigned".into(),
            passed: Some(false),
            detail: "no owner".into(),
        }],
    };
    let empty = |severity: v1::Severity| v1::Finding { severity: severity.into(), ..Default::default() };
    let findings = vec![finding, empty(v1::Severity::Risk), empty(v1::Severity::Notice)];
    let message = v1::ExplainResponse { summary: "Summary.".into(), findings, facts: vec!["Fact.".into()] };
    let expected = concat!(
        r#"{"summary":"Summary.","findings":["#,
        r#"{"code":"writes_rejected","severity":"outage","subjects":["topic a","broker 2"],"what":"What.","#,
        r#""since":"1970-01-01T00:00:16.007Z","why":"Why.","advice":"Advice.","commands":["highwater top"],"#,
        r#""checks":[{"partition":"a/0","name":"assigned","passed":false,"detail":"no owner"}]},"#,
        r#"{"code":"","severity":"risk","subjects":[],"what":"","since":null,"why":"","advice":"","commands":[]},"#,
        r#"{"code":"","severity":"notice","subjects":[],"what":"","since":null,"why":"","advice":"","commands":[]}"#,
        r#"],"facts":["Fact."]}"#,
    );
    assert_eq!(json_of::<Explanation, _>(message), expected);
}

#[test]
fn a_severity_of_a_later_release_counts_as_a_risk() {
    assert_eq!(Finding::from(v1::Finding { severity: 99, ..Default::default() }).severity, Severity::Risk);
}

#[test]
fn an_event_keeps_its_json() {
    let message = v1::ClusterEvent { at_ms: 16_007, kind: "leader_changed".into(), text: "Text.".into() };
    let expected = r#"{"at":"1970-01-01T00:00:16.007Z","kind":"leader_changed","text":"Text."}"#;
    assert_eq!(json_of::<ClusterEvent, _>(message), expected);
}

#[test]
fn the_activity_of_a_cluster_keeps_its_json() {
    let broker = v1::BrokerActivity {
        broker_id: 1,
        status: v1::BrokerStatus::Online.into(),
        leads: 2,
        replicas: 3,
        bytes_in_per_second: 4.0,
        bytes_out_per_second: 5.5,
        produce_p99_us: Some(1500),
        fsync_p99_us: Some(250_000),
        connections: 6,
        free_bytes: 7,
        total_bytes: 8,
    };
    let topic = v1::TopicActivity {
        topic: "t".into(),
        partitions: 1,
        size_bytes: 2,
        bytes_in_per_second: 3.0,
        records_in_per_second: 4.0,
        bytes_out_per_second: 5.0,
        records_out_per_second: 6.5,
    };
    let group = v1::GroupActivity {
        group_id: "g".into(),
        state: "Stable".into(),
        members: 1,
        lag: Some(2),
        lag_ms: Some(3999),
        catch_up_rate: Some(-4.5),
        last_commit_ms: Some(16_007),
        topics: vec!["t".into()],
    };
    let client = v1::ClientActivity {
        client_id: "c".into(),
        software: "s 1.0".into(),
        principal: "User:u".into(),
        address: "10.0.0.1".into(),
        connections: 1,
        bytes_in_per_second: 2.0,
        records_in_per_second: 3.0,
        bytes_out_per_second: 4.5,
        batch_bytes: Some(5),
        errors: 6,
        last_error: "e".into(),
        requests_per_second: Some(7.5),
        busiest_api: Some("Metadata".into()),
    };
    let message = v1::DescribeActivityResponse {
        brokers: vec![broker],
        topics: vec![topic],
        groups: vec![group],
        clients: vec![client],
    };
    let expected = concat!(
        r#"{"brokers":[{"broker":1,"state":"online","leads":2,"replicas":3,"bytes_in_per_second":4.0,"#,
        r#""bytes_out_per_second":5.5,"produce_p99_ms":1.5,"fsync_p99_ms":250.0,"connections":6,"free_bytes":7,"#,
        r#""total_bytes":8}],"#,
        r#""topics":[{"topic":"t","partitions":1,"size_bytes":2,"bytes_in_per_second":3.0,"#,
        r#""records_in_per_second":4.0,"bytes_out_per_second":5.0,"records_out_per_second":6.5}],"#,
        r#""groups":[{"group":"g","state":"Stable","members":1,"lag":2,"lag_seconds":3,"catch_up_rate":-4.5,"#,
        r#""last_commit":"1970-01-01T00:00:16.007Z","topics":["t"]}],"#,
        r#""clients":[{"client_id":"c","software":"s 1.0","principal":"User:u","address":"10.0.0.1","connections":1,"#,
        r#""bytes_in_per_second":2.0,"records_in_per_second":3.0,"bytes_out_per_second":4.5,"batch_bytes":5,"#,
        r#""errors":6,"last_error":"e","requests_per_second":7.5,"busiest_api":"Metadata"}]}"#,
    );
    assert_eq!(json_of::<Activity, _>(message), expected);
}

#[test]
fn activity_that_is_not_known_is_null_in_json() {
    let broker = v1::BrokerActivity { status: v1::BrokerStatus::Unreachable.into(), ..Default::default() };
    assert!(json_of::<BrokerActivity, _>(broker).contains(r#""produce_p99_ms":null,"fsync_p99_ms":null,"#));
    let group = json_of::<GroupActivity, _>(v1::GroupActivity::default());
    assert!(group.contains(r#""lag":null,"lag_seconds":null,"catch_up_rate":null,"last_commit":null,"#));
    let client = json_of::<ClientActivity, _>(v1::ClientActivity::default());
    assert!(client.contains(r#""batch_bytes":null,"errors":0,"last_error":null,"#));
    assert!(client.ends_with(r#""requests_per_second":null,"busiest_api":null}"#));
}

#[test]
fn the_states_of_a_broker_keep_their_json() {
    use v1::BrokerStatus::{Online, ShuttingDown, Starting, Stopped, Unreachable, Unspecified};
    let names = [Online, Starting, ShuttingDown, Stopped, Unreachable].map(json_of::<BrokerStatus, _>);
    assert_eq!(names.join(","), r#""online","starting","shutting down","stopped cleanly","unreachable""#);
    assert_eq!(BrokerStatus::from(Unspecified), BrokerStatus::Unreachable);
}

#[test]
fn a_data_dir_keeps_its_json() {
    let full = v1::LogDir { path: "/d".into(), usable_bytes: 1, total_bytes: 2, is_full: true, ..Default::default() };
    let expected =
        r#"{"path":"/d","free_bytes":1,"total_bytes":2,"is_full":true,"is_cordoned":false,"error":null,"id":null}"#;
    assert_eq!(json_of::<DataDirCheck, _>(full), expected);
    let error = Some(v1::Error::new(ErrorCode::StorageOffline, "I/O error"));
    let offline = v1::LogDir { is_cordoned: true, error, id: vec![0xAB; 16].into(), ..Default::default() };
    let end = r#""is_cordoned":true,"error":"I/O error","id":"abababababababababababababababab"}"#;
    assert!(json_of::<DataDirCheck, _>(offline).ends_with(end));
}

#[test]
fn a_move_converts_without_loss_and_needs_a_topic_id() {
    let message = v1::Reassignment {
        topic_id: vec![7; 16].into(),
        topic: "t".into(),
        partition: 8,
        replicas: vec![4, 5, 2, 1],
        adding: vec![4, 5],
        removing: vec![1],
        isr: vec![1, 2],
        blocked_by: vec![5],
        is_leader_unusable: true,
        reason: v1::MoveReason::Racks.into(),
    };
    assert_eq!(v1::Reassignment::from(MovingPartition::try_from(message.clone()).unwrap()), message);
    assert!(MovingPartition::try_from(v1::Reassignment::default()).is_err());
}

#[test]
fn a_partition_converts_without_loss_and_has_no_leader_after_an_error() {
    let led = v1::PartitionDescription {
        partition: 1,
        error: None,
        leader: 2,
        leader_epoch: 3,
        log_start_offset: 4,
        high_watermark: 5,
        log_end_offset: 6,
        size_bytes: 7,
        replicas: vec![v1::ReplicaProgress::default()],
        tier: Some(v1::TierStatus::default()),
    };
    assert_eq!(v1::PartitionDescription::from(PartitionDescription::from(led.clone())), led);
    let failed = v1::PartitionDescription { error: Some(v1::Error::new(ErrorCode::NotLeader, "moved")), ..led };
    let failed = PartitionDescription::from(failed);
    assert_eq!((failed.leader, failed.error), (None, Some((ErrorCode::NotLeader, "moved".to_owned()))));
}

#[test]
fn the_progress_of_a_replica_keeps_its_json() {
    let known = v1::ReplicaProgress {
        broker_id: 1,
        acknowledged_offset: 3,
        durable_offset: Some(2),
        in_sync: true,
        behind_ms: Some(1004),
    };
    let expected = r#"{"broker":1,"acknowledged_offset":3,"in_sync":true,"behind_ms":1004}"#;
    assert_eq!(json_of::<ReplicaProgress, _>(known), expected);
    let unknown = v1::ReplicaProgress { acknowledged_offset: -1, ..Default::default() };
    let expected = r#"{"broker":0,"acknowledged_offset":null,"in_sync":false,"behind_ms":null}"#;
    assert_eq!(json_of::<ReplicaProgress, _>(unknown), expected);
}

#[test]
fn the_configs_of_topics_and_groups_keep_their_json() {
    let of_topic = v1::TopicConfigEntry { key: "k".into(), value: "1".into(), overridden: true, help: "Help.".into() };
    let of_group =
        v1::GroupConfigEntry { name: "k".into(), value: "1".into(), is_set: true, description: "Help.".into() };
    let expected = r#"{"name":"k","value":"1","overridden":true,"help":"Help."}"#;
    assert_eq!(json_of::<ConfigEntry, _>(of_topic), expected);
    assert_eq!(json_of::<ConfigEntry, _>(of_group), expected);
    let without_help = json_of::<ConfigEntry, _>(v1::TopicConfigEntry::default());
    assert_eq!(without_help, r#"{"name":"","value":"","overridden":false}"#);
}

#[test]
fn a_stop_blocker_keeps_its_json() {
    let message =
        v1::StopBlocker { code: "c".into(), topic: Some("t".into()), partitions: vec![0, 2], message: "M.".into() };
    let expected = r#"{"code":"c","topic":"t","partitions":[0,2],"message":"M."}"#;
    assert_eq!(json_of::<highwater_views::StopBlocker, _>(message), expected);
}

#[test]
fn the_status_of_a_mirror_keeps_its_json() {
    let partition = v1::MirrorPartitionStatus {
        partition: 1,
        copied_to: Some(3),
        source_start: Some(2),
        source_end: Some(4),
        behind_ms: Some(1005),
    };
    let topic = v1::MirrorTopicStatus {
        topic: "t".into(),
        state: v1::MirrorTopicState::Stopped.into(),
        problem: Some("p".into()),
        cut_over_failure: Some("f".into()),
        is_fenced: true,
        missed_records: Some("m".into()),
        source_written_ms_ago: Some(6),
        partitions: vec![partition, v1::MirrorPartitionStatus::default()],
    };
    let group = v1::MirrorGroupStatus {
        group_id: "g".into(),
        topics: vec!["t".into()],
        state: v1::MirrorGroupState::Waiting.into(),
        has_source_members: true,
        reason: Some("r".into()),
    };
    let message = v1::MirrorStatus {
        name: "old".into(),
        source_addresses: vec!["k:1".into()],
        source_cluster_id: "c".into(),
        topic_pattern: "t.*".into(),
        group_pattern: "g.*".into(),
        bytes_per_second_max: Some(8),
        bytes_per_second: 7,
        is_failed_over: true,
        problems: vec!["q".into()],
        topics: vec![topic],
        groups: vec![group],
        exclude_pattern: "x".into(),
        losses: vec![v1::MirrorLoss {
            kind: v1::MirrorLossKind::TopicStopped.into(),
            topics: vec!["t".into()],
            description: "d".into(),
        }],
    };
    let expected = concat!(
        r#"{"name":"old","source_addresses":["k:1"],"#,
        r#""source_cluster_id":"c","topic_pattern":"t.*","exclude_pattern":"x","#,
        r#""group_pattern":"g.*","bytes_per_second_max":8,"#,
        r#""bytes_per_second":7,"is_failed_over":true,"problems":["q"],"#,
        r#""topics":[{"topic":"t","state":"stopped","problem":"p","cut_over_failure":"f","is_fenced":true,"#,
        r#""missed_records":"m","source_written_ms_ago":6,"partitions":["#,
        r#"{"partition":1,"copied_to":3,"source_start":2,"source_end":4,"behind_ms":1005},"#,
        r#"{"partition":0,"copied_to":null,"source_start":null,"source_end":null,"behind_ms":null}]}],"#,
        r#""groups":[{"group":"g","topics":["t"],"state":"waiting","has_source_members":true,"reason":"r"}],"#,
        r#""losses":[{"kind":"topic_stopped","topics":["t"],"description":"d"}]}"#,
    );
    assert_eq!(json_of::<MirrorStatus, _>(message), expected);
}

#[test]
fn the_states_of_mirrored_topics_and_groups_keep_their_json() {
    use v1::{MirrorGroupState as Group, MirrorTopicState as Topic};
    let names = [Topic::Following, Topic::Closing, Topic::Stopped, Topic::Promoted].map(json_of::<MirrorTopicState, _>);
    assert_eq!(names.join(","), r#""following","closing","stopped","promoted""#);
    let names = [Group::Following, Group::Waiting, Group::Moved].map(json_of::<MirrorGroupState, _>);
    assert_eq!(names.join(","), r#""following","waiting","moved""#);
    assert_eq!(MirrorTopicState::from(Topic::Unspecified), MirrorTopicState::Following);
    assert_eq!(MirrorGroupState::from(Group::Unspecified), MirrorGroupState::Following);
}

#[test]
fn the_plan_and_the_verification_of_a_mirror_keep_their_json() {
    let topic = v1::PlannedMirrorTopic {
        topic: "t".into(),
        partitions: 2,
        offsets: 3,
        size_bytes: Some(4),
        cleanup_policy: "delete".into(),
        is_adopted: true,
    };
    let plan = v1::CreateMirrorResponse {
        source_cluster_id: "c".into(),
        source_brokers: 1,
        topics: vec![topic],
        groups: vec!["g".into()],
        warnings: vec!["w".into()],
        losses: Vec::new(),
    };
    let expected = concat!(
        r#"{"source_cluster_id":"c","source_brokers":1,"topics":[{"topic":"t","partitions":2,"offsets":3,"bytes":4,"#,
        r#""cleanup_policy":"delete","is_adopted":true}],"groups":["g"],"warnings":["w"],"losses":[]}"#,
    );
    assert_eq!(json_of::<MirrorPlan, _>(plan), expected);
    let verification = v1::MirrorVerification { compared: 1, read_bytes: 2, skipped: 3, difference: Some("d".into()) };
    let expected = r#"{"compared":1,"bytes":2,"skipped":3,"difference":"d"}"#;
    assert_eq!(json_of::<MirrorVerification, _>(verification), expected);
}
