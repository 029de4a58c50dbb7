//! `highwater-sim --stale-broker`: one of three machines is left behind, and its broker must decide nothing.
//!
//! Bit 0 of the seed chooses the script, and bit 1 whether the victim has the active controller. So any four
//! consecutive seeds have all combinations.

mod late_acls;
mod late_commands;
mod setup;

use std::io;
use std::rc::Rc;

use highwater_broker::BrokerConfig;

use self::setup::Setup;
use crate::args::Args;
use crate::event_log::EventLog;
use crate::machines::Machines;
use crate::script::{self, Checked};
use crate::verdict::Verdict;
use crate::workloads::permissions;

pub fn run(args: &Args) -> io::Result<Verdict> {
    script::run(args, configure, run_script)
}

fn configure(config: &mut BrokerConfig) {
    config.security = permissions::security();
    // Timers run during a simulated pause. They must not close a connection that a real pause would leave open.
    config.limits.keepalive_ms = 3_600_000;
}

async fn run_script(seed: u64, machines: Rc<Machines>, log: EventLog) -> Checked {
    let setup = Setup::choose_victim(seed, machines, log).await?;
    if seed.is_multiple_of(2) {
        Box::pin(late_acls::check(&setup)).await
    } else {
        Box::pin(late_commands::check(&setup)).await
    }
}
