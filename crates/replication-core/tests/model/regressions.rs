//! Cases that once broke a promise.

use highwater_types::Durability;

use crate::check_case;
use crate::steps::{Setup, Step};

const fn append(count: usize) -> Step {
    Step::Append { leader: 0, count, acks_all: false }
}
const fn hear_metadata(node: usize) -> Step {
    Step::Metadata { node, all: true }
}

/// After three fast failovers one truncation is not enough: when the log of broker 2 is truncated to 3, it still
/// diverges at offset 2. It must not adopt the high watermark of the same response (T4).
#[test]
fn a_log_that_may_still_diverge_does_not_adopt_the_high_watermark() {
    let setup = Setup { nodes: 4, min_insync: 1, durability: Durability::Replicated, silent: None };
    let mut steps = vec![append(2), Step::Exchange(1), Step::Exchange(2), Step::Exchange(3)];
    // Only broker 2 has the last record of the first leader.
    steps.extend([append(1), Step::Exchange(1)]);
    // Broker 1 hears that it does not lead any more. Each of the next two leaders only hears that it leads.
    steps.extend([Step::Elect(2), hear_metadata(0), hear_metadata(2), append(2)]);
    steps.extend([Step::Elect(1), hear_metadata(2), hear_metadata(1), append(2)]);
    steps.extend([Step::Elect(2), hear_metadata(1), hear_metadata(2), append(1)]);
    steps.extend([Step::Fence { node: 1, choice: 0 }, hear_metadata(2), hear_metadata(0), hear_metadata(3)]);
    for _ in 0..3 {
        steps.extend([Step::Exchange(0), Step::Exchange(3)]);
    }
    steps.extend([Step::Unfence { node: 1, choice: 0 }, hear_metadata(1), Step::Exchange(1), Step::Exchange(1)]);
    check_case(&setup, &steps).unwrap();
}

/// Broker 3 has deleted everything that is committed, and the rest of its log diverges. The rest is truncated, but the
/// log keeps its start: broker 3 is in the ELR and may have to lead, and must not write the deleted offsets again.
#[test]
fn an_eligible_replica_does_not_go_back_below_what_it_deleted() {
    let setup = Setup { nodes: 3, min_insync: 2, durability: Durability::Replicated, silent: None };
    // Broker 1 writes three records. Broker 3 becomes the leader, commits them with broker 1, and deletes them.
    let mut steps = vec![Step::Fence { node: 1, choice: 0 }, append(3), Step::Exchange(2)];
    steps.extend([Step::Elect(2), hear_metadata(2), hear_metadata(0), Step::Exchange(0), Step::Exchange(0)]);
    steps.push(Step::DeleteRecords { leader: 0, sixteenths: 16 });
    // Broker 3 is cut off and does not know it. Broker 1 leads.
    steps.extend([Step::Failover { node: 0, count: 0 }, Step::Fence { node: 2, choice: 0 }]);
    // What broker 3 writes now is never committed.
    steps.extend([
        Step::Append { leader: 1, count: 2, acks_all: false },
        hear_metadata(0),
        hear_metadata(2),
        Step::Exchange(2),
    ]);
    check_case(&setup, &steps).unwrap();
}
