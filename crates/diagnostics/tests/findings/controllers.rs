use std::time::Duration;

use highwater_types::*;

use super::fixture::Fixture;

fn silence(fixture: &mut Fixture, controllers: &[(usize, u64)]) {
    for (number, seconds) in controllers {
        let controller = &mut fixture.report.controllers[number - 1];
        controller.is_unreachable = true;
        controller.unreachable_for = Some(Duration::from_secs(*seconds));
    }
}

#[test]
fn a_lost_quorum_is_reported_with_what_does_not_work_without_it() {
    let mut fixture = Fixture::with_payments();
    silence(&mut fixture, &[(2, 600), (3, 240)]);
    let while_one_takes_itself_for_active = fixture.texts();
    fixture.report.active_controller = None;
    assert_eq!(fixture.texts(), while_one_takes_itself_for_active);
    fixture.assert_finds(
        "no_quorum: 2 of 3 controllers do not respond, so no topic can be changed, and no leader can be elected \
         (since 09:56:00 UTC, 4 min ago). The quorum needs 2 of them, and 2 and 3 are missing. Producers and \
         consumers continue with the partitions that have a leader. Start one of them again.\n  highwater cluster \
         describe",
    );
}

#[test]
fn an_election_among_the_controllers_is_a_risk_only() {
    let mut fixture = Fixture::with_payments();
    fixture.report.active_controller = None;
    silence(&mut fixture, &[(3, 1)]);
    fixture.assert_finds(
        "no_active_controller: No controller is active at the moment. Enough controllers respond to elect one, which \
         usually takes less than a second. Until then, no topic can be changed, and no leader can be elected. If this \
         lasts for more than a few seconds, check the logs of the controllers.\n  highwater cluster describe",
    );
}

#[test]
fn controllers_that_do_not_respond_are_reported_also_those_that_do_not_vote() {
    let mut fixture = Fixture::with_payments();
    silence(&mut fixture, &[(2, 240)]);
    fixture.assert_finds(
        "controller_unreachable: Controller 2 does not respond (since 09:56:00 UTC, 4 min ago). The other controllers \
         still have a quorum. If another one fails, no topic can be changed, and no leader can be elected. Start it \
         again. If its disk is lost, start it with an empty one.\n  highwater health hw-2:9093",
    );
    let mut fixture = Fixture::with_payments();
    let learner = fixture.report.controllers[2].clone();
    fixture.report.controllers.push(learner);
    fixture.report.controllers[3].id = ControllerId::new(4);
    fixture.report.controllers[3].is_voter = false;
    silence(&mut fixture, &[(4, 240)]);
    fixture.assert_finds(
        "learner_unreachable: Controller 4 (learner) does not respond (since 09:56:00 UTC, 4 min ago). \
         Nothing depends on it. Start it again, or remove it.\n  highwater cluster describe\n  highwater cluster \
         remove-controller 4",
    );
}

#[test]
fn only_the_active_controller_tells_whether_the_balancer_is_paused() {
    let mut fixture = Fixture::with_payments();
    fixture.report.controllers[1].balancer_pause =
        Some(highwater_metadata::BalanceObstacle::MovesCancelled.to_string());
    assert_eq!(fixture.texts(), [""; 0]);
    fixture.report.active_controller = Some(fixture.report.controllers[1].id);
    fixture.assert_says("balancer_paused: The balancer is paused. Moves were cancelled");
}

#[test]
fn paused_deletion_is_reported() {
    let mut fixture = Fixture::with_payments();
    let image = fixture.image();
    image.cluster_configs = image.cluster_configs.with_deletion_paused();
    fixture.assert_says("deletion_paused: Retention and compaction are paused");
}
