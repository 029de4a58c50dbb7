//! Tests of the state machine of a member.

use super::*;

struct Member {
    membership: Membership,
    now: Instant,
}

const POLLS: Duration = Duration::from_secs(300);

fn partitions(numbers: &[u32]) -> Partitions {
    numbers.iter().map(|n| TopicPartition::new(TopicId::from_u128(1), PartitionId::new(*n))).collect()
}

impl Member {
    fn new() -> Self {
        let identity = Identity {
            group: "g".into(),
            member: "m".into(),
            instance: None,
            rack: Some("r".into()),
            assignor: "range".into(),
            client: "c".into(),
            replaces_member: None,
            max_poll_interval: POLLS,
        };
        let now = Instant::now();
        let mut membership = Membership::new(identity, now);
        let topics = vec!["t".to_owned()];
        membership.subscribe(v1::GroupSubscription { topics, topic_pattern: String::new() }, now);
        Self { membership, now }
    }

    fn next(&mut self) -> NextStep {
        self.membership.next(self.now, None)
    }

    fn sends(&mut self) -> v1::GroupHeartbeatRequest {
        match self.next() {
            NextStep::Send(request) => *request,
            other => panic!("{other:?}"),
        }
    }

    fn respond(&mut self, epoch: i32, assigned: Option<&[u32]>) {
        let assignment = assigned.map(|numbers| to_wire(&partitions(numbers)));
        let response = v1::GroupHeartbeatResponse {
            member_epoch: epoch,
            heartbeat_interval_ms: 3000,
            assignment,
            session_timeout_ms: 10_000,
            ..Default::default()
        };
        self.membership.on_response(&response, self.now);
    }

    /// Creates a member in epoch 1 that has these partitions.
    fn holding(numbers: &[u32]) -> Self {
        let mut member = Self::new();
        member.sends();
        member.respond(1, Some(numbers));
        assert_eq!(member.membership.take_ownership(&partitions(numbers), member.now), partitions(numbers));
        member.sends();
        member.respond(1, None);
        member
    }
}

fn stated(request: &v1::GroupHeartbeatRequest) -> Option<Partitions> {
    request.owned.as_ref().map(from_wire)
}

#[test]
fn the_first_heartbeat_has_all_fields_and_later_ones_only_the_changes() {
    let mut member = Member::new();
    let join = member.sends();
    assert_eq!((join.member_epoch, &*join.rack_id, &*join.assignor), (0, "r", "range"));
    assert_eq!((join.rebalance_timeout_ms, stated(&join)), (300_000, Some(partitions(&[]))));
    assert!(join.subscription.is_some());
    assert_eq!(member.next(), NextStep::Idle);
    member.respond(1, Some(&[0, 1]));
    assert_eq!(member.membership.plan().take, partitions(&[0, 1]));
    assert_eq!(member.next(), NextStep::Wait(member.now + Duration::from_secs(3)));
    member.membership.take_ownership(&partitions(&[0, 1]), member.now);
    let taken = member.sends();
    assert_eq!((taken.member_epoch, stated(&taken)), (1, Some(partitions(&[0, 1]))));
    assert!(taken.subscription.is_none() && taken.rack_id.is_empty() && taken.rebalance_timeout_ms == 0);
    member.respond(1, None);
    member.now += Duration::from_secs(3);
    assert_eq!(stated(&member.sends()), None);
}

#[test]
fn a_replaced_member_is_removed_before_this_one_joins() {
    for has_left in [false, true] {
        let mut member = Member::new();
        member.membership.identity.replaces_member = Some("old".into());
        for failure in [Some(ErrorCode::RequestTimedOut), has_left.then_some(ErrorCode::UnknownMemberId)] {
            let sent = member.sends();
            assert_eq!((&*sent.member_id, sent.member_epoch, sent.number), ("old", MemberEpoch::LEAVE.get(), 0));
            match failure {
                Some(code) => member.membership.on_failure(code, "", member.now),
                None => member.respond(MemberEpoch::LEAVE.get(), None),
            }
            member.now += RETRY_PAUSE;
        }
        let sent = member.sends();
        assert_eq!((&*sent.member_id, sent.member_epoch, sent.subscription.is_some()), ("m", 0, true));
    }
}

#[test]
fn only_moved_partitions_are_given_up_or_taken_and_that_is_reported_afterwards() {
    let mut member = Member::holding(&[0, 1, 2]);
    member.now += Duration::from_secs(3);
    member.sends();
    member.respond(1, Some(&[1, 2, 7]));
    let plan = member.membership.plan();
    assert_eq!((plan.revoke.clone(), plan.take), (partitions(&[0]), partitions(&[7])));
    assert!(matches!(member.next(), NextStep::Wait(_)), "not before it is given up");
    member.membership.on_released(&plan.revoke, member.now);
    assert_eq!(stated(&member.sends()), Some(partitions(&[1, 2])));
    // The assignment changes while the start position of partition 7 is looked up.
    member.respond(2, Some(&[1, 8]));
    assert_eq!(member.membership.take_ownership(&partitions(&[7]), member.now), partitions(&[]));
    assert_eq!(member.membership.plan().revoke, partitions(&[2]));
}

#[test]
fn p5_a_partition_that_is_taken_back_before_it_was_used_is_reported_as_free() {
    let mut member = Member::holding(&[0]);
    member.now += Duration::from_secs(3);
    member.sends();
    member.respond(2, Some(&[0, 1]));
    // The start position in partition 1 is not known yet, because its offset is part of an open transaction.
    member.now += Duration::from_secs(3);
    assert_eq!(stated(&member.sends()), None);
    member.respond(2, Some(&[0]));
    assert_eq!(stated(&member.sends()), Some(partitions(&[0])));
    member.respond(3, Some(&[0]));
    assert!(matches!(member.next(), NextStep::Wait(_)), "once is enough");
}

#[test]
fn p5_a_partition_that_was_dropped_without_a_report_is_reported_as_free_once_the_coordinator_wants_it() {
    let mut member = Member::holding(&[0]);
    member.now += Duration::from_secs(11);
    let all = member.sends();
    assert_eq!((all.member_epoch, stated(&all)), (1, Some(partitions(&[]))), "its session may be over");
    // The coordinator had not responded for a while. For it, partition 0 still belongs to this member, and this
    // response takes it away.
    member.respond(1, Some(&[]));
    assert_eq!(stated(&member.sends()), Some(partitions(&[])), "it has given that up");
    member.respond(2, Some(&[1]));
    assert!(matches!(member.next(), NextStep::Wait(_)), "once is enough");
}

#[test]
fn after_a_lost_response_the_next_heartbeat_has_all_fields() {
    let mut member = Member::holding(&[0]);
    member.now += Duration::from_secs(3);
    member.sends();
    member.membership.on_failure(ErrorCode::Unavailable, "lost", member.now);
    assert!(matches!(member.next(), NextStep::Wait(_)));
    member.now += Duration::from_secs(1);
    let again = member.sends();
    assert_eq!((again.member_epoch, stated(&again)), (1, Some(partitions(&[0]))));
    assert!(again.subscription.is_some());
}

#[test]
fn every_request_has_a_higher_number_than_the_one_before() {
    let mut member = Member::holding(&[0]);
    let mut numbers = vec![member.membership.number];
    member.now += Duration::from_secs(3);
    numbers.push(member.sends().number);
    member.membership.on_failure(ErrorCode::Unavailable, "lost", member.now);
    member.now += Duration::from_secs(1);
    numbers.push(member.sends().number);
    member.membership.on_failure(ErrorCode::UnknownMemberId, "fenced", member.now);
    member.now += Duration::from_secs(1);
    numbers.push(member.sends().number);
    numbers.push(member.membership.leave().unwrap().number);
    numbers.push(member.membership.next_number());
    assert!(numbers[0] > 0 && numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
}

#[test]
fn a_fenced_member_loses_its_partitions_before_it_takes_new_ones() {
    for code in [ErrorCode::FencedMemberEpoch, ErrorCode::UnknownMemberId] {
        let mut member = Member::holding(&[0, 1]);
        member.now += Duration::from_secs(3);
        member.sends();
        member.membership.on_failure(code, "fenced", member.now);
        let plan = member.membership.plan();
        assert_eq!((plan.lost.clone(), plan.take), (partitions(&[0, 1]), partitions(&[])));
        member.now += Duration::from_secs(1);
        let join = member.sends();
        assert_eq!((join.member_epoch, stated(&join)), (0, Some(partitions(&[]))));
        member.respond(5, Some(&[1]));
        let plan = member.membership.plan();
        assert_eq!((plan.lost.clone(), plan.take), (partitions(&[0, 1]), partitions(&[1])));
        member.membership.forget_lost(&plan.lost);
        assert_eq!(member.membership.take_ownership(&partitions(&[1]), member.now), partitions(&[1]));
    }
}

#[test]
fn a_member_that_does_not_poll_leaves_and_joins_again_with_the_next_poll() {
    let mut member = Member::holding(&[0]);
    let silent = member.now;
    member.membership.on_response(&v1::GroupHeartbeatResponse { member_epoch: 1, ..Default::default() }, member.now);
    member.now += POLLS;
    let NextStep::Send(leaving) = member.membership.next(member.now, Some(silent)) else { panic!("it leaves") };
    assert_eq!(leaving.member_epoch, -1);
    assert_eq!(member.membership.plan().lost, partitions(&[0]));
    // The application polls while the member is leaving. The response to that request is not a response to the new
    // join.
    assert!(member.membership.on_poll(member.now));
    assert_eq!(member.next(), NextStep::Idle);
    member.respond(-1, None);
    assert_eq!(member.sends().member_epoch, 0);
    assert!(!member.membership.is_member());
}

#[test]
fn p5_partitions_are_dropped_without_a_response_once_the_session_may_have_ended() {
    let mut member = Member::holding(&[0]);
    let heard = member.now;
    member.now += Duration::from_secs(3);
    member.sends();
    assert_eq!(member.next(), NextStep::Idle, "the heartbeat is on its way");
    assert_eq!(member.membership.session_ends_at(), Some(heard + Duration::from_secs(10)));
    member.now = heard + Duration::from_secs(10);
    assert_eq!(member.next(), NextStep::Idle);
    let plan = member.membership.plan();
    assert_eq!((plan.lost.clone(), plan.take), (partitions(&[0]), partitions(&[])));
    member.membership.forget_lost(&plan.lost);
    // This response belongs to the heartbeat that renewed the session, so its assignment is valid for the rest of
    // that session.
    member.now += Duration::from_secs(1);
    member.respond(1, Some(&[0]));
    assert_eq!(member.membership.take_ownership(&partitions(&[0]), member.now), partitions(&[0]));
    let again = member.sends();
    assert_eq!((again.member_epoch, stated(&again)), (1, Some(partitions(&[0]))));
    assert!(again.subscription.is_some());
    // When this response comes, the session that it belongs to may have ended. The member must not take anything
    // from it.
    member.now += Duration::from_secs(10);
    member.respond(1, Some(&[0, 1]));
    assert_eq!(member.membership.plan().lost, partitions(&[0]));
    assert_eq!(member.membership.take_ownership(&partitions(&[1]), member.now), partitions(&[]));
    assert_eq!(stated(&member.sends()), Some(partitions(&[])));
}

#[test]
fn a_final_rejection_ends_the_membership_until_the_next_subscription() {
    let mut member = Member::holding(&[0]);
    member.now += Duration::from_secs(3);
    member.sends();
    member.membership.on_failure(ErrorCode::FencedInstanceId, "taken over", member.now);
    assert_eq!(member.membership.failure().unwrap().code, ErrorCode::FencedInstanceId);
    assert_eq!((member.membership.plan().lost, member.next()), (partitions(&[0]), NextStep::Idle));
    member.membership.subscribe(v1::GroupSubscription::default(), member.now);
    assert_eq!(member.sends().member_epoch, 0);
}

#[test]
fn a_request_to_leave_is_sent_only_if_the_coordinator_may_know_the_member() {
    assert!(Member::new().membership.leave().is_none());
    assert_eq!(Member::holding(&[]).membership.leave().unwrap().member_epoch, -1);
    let mut member = Member::holding(&[0]);
    member.membership.identity.instance = Some("i".into());
    let leaving = member.membership.leave().unwrap();
    assert_eq!((leaving.member_epoch, &*leaving.instance_id), (-2, "i"));
    assert!(member.membership.leave().is_none());
}
