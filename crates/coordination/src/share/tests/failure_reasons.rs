//! Tests of the reasons that workers state for their failures.

use highwater_types::share::FailureReason;

use super::*;

/// Returns a queue with two records, two deliveries and a dead-letter topic.
fn queue() -> Queue {
    let dead_letter_topic = Some(TopicName::new("dlq.g").unwrap());
    Queue::new(ShareConfig { delivery_count_limit: 2, dead_letter_topic, ..ordered() }, [1, 2])
}

/// Fetches a record, and gives it up for this reason.
fn fail(queue: &mut Queue, kind: AcknowledgeType, reason: &str) {
    let offset = queue.fetch(0, 1)[0].0;
    queue.acknowledge(0, &[Acknowledgement { reason: FailureReason::new(reason), ..one(offset, kind) }]).unwrap();
    queue.save();
}

fn reasons(queue: &Queue) -> Vec<String> {
    let text = |letter: DeadLetter| letter.failure.map_or_else(String::new, |reason| reason.as_str().to_owned());
    queue.leader.dead_letters().map(text).collect()
}

#[test]
fn only_the_decision_that_causes_a_dead_letter_gives_it_a_reason() {
    let mut queue = queue();
    fail(&mut queue, AcknowledgeType::Release, "first");
    assert_eq!(queue.leader.memory_in_records(), 2);
    fail(&mut queue, AcknowledgeType::Release, "last");
    fail(&mut queue, AcknowledgeType::Reject, "invalid");
    assert_eq!(reasons(&queue), ["last", "invalid"]);
    queue.fail_over(Offset::MAX);
    assert_eq!(reasons(&queue), ["", ""]);
}

#[test]
fn a_reason_is_truncated_and_counts_as_memory_until_its_dead_letter_is_written() {
    let mut queue = queue();
    fail(&mut queue, AcknowledgeType::Reject, &"€".repeat(400));
    assert_eq!((reasons(&queue), queue.leader.memory_in_records()), (vec!["€".repeat(341)], 2 + 9));
    queue.leader.set_memory_full(true);
    fail(&mut queue, AcknowledgeType::Reject, "dropped");
    queue.leader.on_dead_letter_written(Offset::ZERO);
    assert_eq!((reasons(&queue), queue.leader.memory_in_records()), (vec![String::new()], 1));
}

#[test]
fn dead_records_keep_no_reason() {
    let mut queue = queue();
    fail(&mut queue, AcknowledgeType::Reject, "before");
    queue.leader.set_config(ordered());
    fail(&mut queue, AcknowledgeType::Reject, "after");
    assert_eq!(queue.leader.memory_in_records(), 2);
}
