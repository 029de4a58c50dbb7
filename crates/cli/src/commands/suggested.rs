//! Findings suggest commands, which people copy. So the command line must accept each of them.

use clap::Parser as _;
use highwater_diagnostics::commands;
use highwater_types::{BrokerId, ControllerId, GroupId, HostPort, Offset, PartitionId, TopicName};

use super::Cli;

#[test]
fn the_commands_that_findings_suggest_parse() {
    let broker = BrokerId::new(2);
    let topic = TopicName::new("orders").unwrap();
    let group = GroupId::new("billing").unwrap();
    let partition = PartitionId::new(3);
    let offset = Offset::new(17);
    let fixed = [
        commands::DESCRIBE_CLUSTER,
        commands::EVENTS,
        commands::TOP,
        commands::MOVES,
        commands::PLAN_BALANCE,
        commands::OPEN_TRANSACTIONS,
        commands::CONFIRM_CONFIGS,
        commands::QUOTAS,
        commands::USERS,
        commands::CLIENTS,
        commands::TIER_STATUS,
    ];
    let with_names = [
        commands::explain_broker(broker),
        commands::plan_removal(broker),
        commands::drain(broker),
        commands::remove_controller(ControllerId::new(4)),
        commands::check_health(&HostPort::new("hw-1", 9092)),
        commands::describe_topic(&topic),
        commands::restore_copy(&topic),
        commands::elect_unclean_leaders(&topic),
        commands::allow_unclean_elections(&topic),
        commands::stop_waiting_for_copies(&topic),
        commands::keep_newest(&topic, 5120),
        commands::cancel_moves(&topic),
        commands::tier_status(&topic),
        commands::mirror_status("old"),
        commands::fail_over_topic("old", &topic),
        commands::restart_mirrored_topic("old", &topic),
        commands::throttle_mirror("old", 20 << 20),
        commands::delete_mirror("old"),
        commands::describe_group(&group),
        commands::remove_member(&group, "billing-2"),
        commands::describe_queue(&group),
        commands::delete_queue(&group),
        commands::redrive(&group),
        commands::release_record(&group, &topic, partition, offset),
        commands::reject_record(&group, &topic, partition, offset),
        commands::enable_tiering(&topic),
        commands::add_dead_letter_topic(&group),
        commands::create_dead_letter_topic(&topic),
        commands::accept_dead_letters(&topic),
        commands::show_record(&topic, partition, offset),
        commands::reset_offset(&group, &topic, partition, "earliest"),
        commands::set_config(&topic, "retention.ms", 5),
        commands::create_topic(&topic),
        commands::set_replication_factor(&topic, 3),
        commands::find_hanging_transactions(&topic),
        commands::abort_transaction(&topic, partition, 4711),
    ];
    for line in fixed.into_iter().chain(with_names.iter().map(String::as_str)) {
        if let Err(error) = Cli::try_parse_from(line.split(' ')) {
            panic!("{line}: {error}");
        }
    }
}
