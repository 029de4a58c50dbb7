//! `highwater-sim --clocks`: three machines that are each a controller and a broker, over ten days. On two days
//! one machine's clock is a month off while other machines restart.
//!
//! No record may go before its retention has passed, whatever its timestamp is, and none may stay for much longer. No
//! commit may be stamped with a time that has already passed, and no job may come early.

mod scenario;

use std::io;

use self::scenario::Scenario;
use crate::args::Args;
use crate::script;
use crate::verdict::Verdict;

pub fn run(args: &Args) -> io::Result<Verdict> {
    script::run(args, |_| {}, Scenario::run)
}
