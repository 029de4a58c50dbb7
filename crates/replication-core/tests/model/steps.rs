//! The steps of a test case, as proptest values. A number selects one of the existing nodes or messages, modulo their
//! count.

use highwater_types::Durability;
use proptest::prelude::*;

#[derive(Debug, Clone, Copy)]
pub struct Setup {
    pub nodes: usize,
    pub min_insync: usize,
    pub durability: Durability,
    /// When the faults stop, this node still does not fetch, although it is unfenced.
    pub silent: Option<usize>,
}

#[derive(Debug, Clone, Copy)]
pub enum Delivery {
    Arrives,
    /// The message arrives now, and once more later.
    Repeats,
    Lost,
}

#[derive(Debug, Clone, Copy)]
pub enum MessageKind {
    Fetches,
    Responses,
    Proposals,
    Decisions,
}

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Appends at any broker that believes to be the leader.
    Append {
        leader: usize,
        count: usize,
        acks_all: bool,
    },
    Fetch(usize),
    /// Delivers a fetch and its response, and syncs the follower's log, with nothing in between.
    Exchange(usize),
    Message {
        of: MessageKind,
        at: usize,
        delivery: Delivery,
    },
    /// The sender of a proposal stops waiting for the response. The proposal itself may still arrive.
    AwaitingResponse(usize),
    Sync {
        node: usize,
        sixteenths: usize,
    },
    Metadata {
        node: usize,
        all: bool,
    },
    /// Delivers an older version of the metadata once more, out of order.
    OldMetadata {
        node: usize,
        back: usize,
    },
    Time {
        ms: u64,
    },
    SessionClosed {
        leader: usize,
        follower: usize,
    },
    Crash(usize),
    PowerLoss {
        node: usize,
        sixteenths: usize,
    },
    Restart {
        node: usize,
        unfence: bool,
        choice: usize,
    },
    Fence {
        node: usize,
        choice: usize,
    },
    Unfence {
        node: usize,
        choice: usize,
    },
    Shutdown {
        node: usize,
        choice: usize,
    },
    Elect(usize),
    /// Elects a member of the ISR. It is the first to hear of it, and may write immediately.
    Failover {
        node: usize,
        count: usize,
    },
    DeleteRecords {
        leader: usize,
        sixteenths: usize,
    },
    Checkpoint(usize),
}

pub fn setup(durability: Durability) -> impl Strategy<Value = Setup> {
    let nodes = prop_oneof![6 => Just(3usize), 3 => Just(4usize), 2 => Just(5usize)];
    let min_insync = prop_oneof![4 => Just(1usize), 5 => Just(2usize), 1 => Just(3usize)];
    (nodes, min_insync, prop::option::of(0usize..5)).prop_map(move |(nodes, min_insync, silent)| Setup {
        nodes,
        min_insync,
        durability,
        silent: silent.map(|node| node % nodes),
    })
}

pub fn steps(most: usize) -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(), 0..most)
}

fn step() -> impl Strategy<Value = Step> {
    let node = || 0usize..60;
    let sixteenths = || 0usize..=16;
    let delivery = prop_oneof![6 => Just(Delivery::Arrives), 2 => Just(Delivery::Repeats), 1 => Just(Delivery::Lost)];
    let traffic = prop_oneof![
        4 => Just(MessageKind::Fetches),
        4 => Just(MessageKind::Responses),
        3 => Just(MessageKind::Proposals),
        2 => Just(MessageKind::Decisions),
    ];
    prop_oneof![
        12 => (node(), 1usize..4, any::<bool>())
            .prop_map(|(leader, count, acks_all)| Step::Append { leader, count, acks_all }),
        10 => node().prop_map(Step::Fetch),
        22 => node().prop_map(Step::Exchange),
        30 => (traffic, node(), delivery).prop_map(|(of, at, delivery)| Step::Message { of, at, delivery }),
        2 => node().prop_map(Step::AwaitingResponse),
        6 => (node(), sixteenths()).prop_map(|(node, sixteenths)| Step::Sync { node, sixteenths }),
        14 => (node(), any::<bool>()).prop_map(|(node, all)| Step::Metadata { node, all }),
        3 => (node(), 0usize..6).prop_map(|(node, back)| Step::OldMetadata { node, back }),
        8 => (10u64..1500).prop_map(|ms| Step::Time { ms }),
        1 => (node(), node()).prop_map(|(leader, follower)| Step::SessionClosed { leader, follower }),
        2 => node().prop_map(Step::Crash),
        2 => (node(), sixteenths()).prop_map(|(node, sixteenths)| Step::PowerLoss { node, sixteenths }),
        5 => (node(), any::<bool>(), node())
            .prop_map(|(node, unfence, choice)| Step::Restart { node, unfence, choice }),
        2 => (node(), node()).prop_map(|(node, choice)| Step::Fence { node, choice }),
        5 => (node(), node()).prop_map(|(node, choice)| Step::Unfence { node, choice }),
        1 => (node(), node()).prop_map(|(node, choice)| Step::Shutdown { node, choice }),
        1 => node().prop_map(Step::Elect),
        4 => (node(), 0usize..3).prop_map(|(node, count)| Step::Failover { node, count }),
        1 => (node(), sixteenths()).prop_map(|(leader, sixteenths)| Step::DeleteRecords { leader, sixteenths }),
        2 => node().prop_map(Step::Checkpoint),
    ]
}
