//! Counts how often histories reach the states that matter. Without them, the invariants could hold because nothing
//! happens.

use std::fmt;

macro_rules! states {
    ($($name:ident = $what:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum State {
            $(#[doc = $what] $name,)*
        }

        const STATES: &[(State, &str)] = &[$((State::$name, $what),)*];
    };
}

states! {
    Acknowledged = "a record is acknowledged";
    Election = "another replica is elected from the ISR";
    ElectionFromElr = "a replica is elected from the ELR";
    Compared = "an unverified replica is elected cleanly";
    IncompleteLogOutranked = "a comparison passes over a log that has silently lost committed records";
    TimedOut = "an election stops waiting for a replica";
    EpochsAbandoned = "a leader needs the controller to commit the records of an earlier epoch";
    UncleanElection = "an unclean election is held";
    LossExcused = "an unclean election discards committed records, and the faults excuse it";
    OperatorNeeded = "a partition needs an operator after the faults, and the faults excuse it";
    JoinedIsr = "a replica joins the ISR";
    LeftIsr = "a leader removes a replica from the ISR";
    ProposalRejected = "the controller rejects a proposal";
    ProposalStale = "a proposal arrives too late";
    ProposalUnknown = "a leader does not learn the outcome of a proposal";
    Truncated = "a follower truncates its log";
    RestartedLog = "a follower begins again at its leader's log start";
    UnsyncedLost = "a power loss takes records";
    MoveEnded = "a move ends";
    MoveCancelled = "a move is cancelled";
    MoveConfirmed = "a log that has moved away is deleted after the leader's confirmation";
    NotConfirmed = "a leader's response does not allow a deletion";
    KeptLogUsed = "a broker becomes a replica again, and still has its log";
    LogDeleted = "a log with records is deleted";
    LogReplaced = "an outdated log is replaced";
    LogQuarantined = "a log is quarantined";
    LogMissing = "a starting broker reports that its log is missing";
    LogGone = "a starting broker reports that its log is gone";
    LogReturned = "a starting broker reports that its log is back";
    LogPossiblyTruncated = "a starting broker reports that its log may lack records";
    MetadataRestored = "the metadata is restored from an older copy";
    LogFoundElsewhere = "a log is found outside the restored replicas";
}

#[derive(Debug, Clone)]
pub struct Coverage([u64; STATES.len()]);

impl Default for Coverage {
    fn default() -> Self {
        Self([0; STATES.len()])
    }
}

impl Coverage {
    pub fn count(&mut self, state: State) {
        self.count_if(true, state);
    }

    pub fn count_if(&mut self, is_reached: bool, state: State) {
        self.0[state as usize] += u64::from(is_reached);
    }

    pub fn get(&self, state: State) -> u64 {
        self.0[state as usize]
    }

    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }

    pub fn never_reached(&self) -> Vec<&'static str> {
        STATES.iter().filter(|(state, _)| self.get(*state) == 0).map(|(_, what)| *what).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        STATES.iter().try_for_each(|(state, what)| writeln!(f, "{:>12}  {what}", self.get(*state)))
    }
}
