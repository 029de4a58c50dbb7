//! The decision table of an election without a verified replica.

use highwater_types::UncleanElection;

/// The evidence for a replica's log, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// The replica is not a candidate, or runs without the disk that has its log.
    Absent,
    /// The log is corrupt, was truncated or removed, or may have another history.
    Suspect,
    /// A power loss may have taken the newest records, which were acknowledged without an fsync.
    Unsynced,
    /// Only a fault of the disk that nobody has noticed can have taken a committed record.
    Intact,
}

/// The replicas that have reported their log ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reported {
    Few,
    /// `min.insync.replicas` candidates, and at least two.
    Quorum,
    AllCandidates,
    /// No broker or disk that is away can have a log.
    AllLogs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    ElectCleanly,
    ElectUncleanly,
    /// An election is held unless the situation changes in time.
    ElectAfterTimeout {
        is_clean: bool,
    },
    /// A broker or a disk has to return, or an operator has to ask for an unclean election.
    Wait,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    /// An operator's request counts as `proactive`.
    pub policy: UncleanElection,
    /// The best evidence for a log that was reported.
    pub best: Evidence,
    pub reported: Reported,
    /// A running broker has yet to report. That takes it milliseconds, and its log may be the best.
    pub is_report_due: bool,
}

impl Situation {
    pub(super) fn verdict(self) -> Verdict {
        use Evidence::{Absent, Intact, Suspect, Unsynced};
        use Reported::{AllCandidates, AllLogs, Few, Quorum};
        use UncleanElection::{Balanced, None, Proactive};

        let verdict = match (self.best, self.reported, self.policy) {
            (Intact, Quorum | AllCandidates | AllLogs, _) => Verdict::ElectCleanly,
            (_, _, Proactive) => Verdict::ElectUncleanly,
            // A candidate is away. It matters only if the reported logs have lost records.
            (Intact | Unsynced, Few | Quorum, Balanced) => Verdict::ElectAfterTimeout { is_clean: false },
            (_, Few | Quorum, _) => Verdict::Wait,
            // All candidates are back, and each may have lost records.
            (Unsynced, _, _) | (_, _, Balanced) | (Suspect, AllLogs, None) => Verdict::ElectUncleanly,
            (Suspect, AllCandidates, None) | (Absent, _, None) => Verdict::Wait,
        };
        if self.is_report_due && verdict != Verdict::Wait {
            Verdict::ElectAfterTimeout { is_clean: verdict == Verdict::ElectCleanly }
        } else {
            verdict
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a row for each kind of evidence, with a group of letters for each policy: `none`, `balanced` and
    /// `proactive`. A group has the verdicts from [`Reported::Few`] to [`Reported::AllLogs`]. A small letter is
    /// an election after the timeout.
    fn verdicts(is_report_due: bool) -> [String; 4] {
        let policies = [UncleanElection::None, UncleanElection::Balanced, UncleanElection::Proactive];
        let reports = [Reported::Few, Reported::Quorum, Reported::AllCandidates, Reported::AllLogs];
        let letter = |best, policy, reported| match (Situation { policy, best, reported, is_report_due }).verdict() {
            Verdict::ElectCleanly => "C",
            Verdict::ElectUncleanly => "U",
            Verdict::ElectAfterTimeout { is_clean: true } => "c",
            Verdict::ElectAfterTimeout { is_clean: false } => "u",
            Verdict::Wait => "-",
        };
        [Evidence::Intact, Evidence::Unsynced, Evidence::Suspect, Evidence::Absent]
            .map(|best| policies.map(|policy| reports.map(|one| letter(best, policy, one)).concat()).join(" "))
    }

    #[test]
    fn each_situation_has_its_verdict() {
        assert_eq!(verdicts(false), ["-CCC uCCC UCCC", "--UU uuUU UUUU", "---U --UU UUUU", "---- --UU UUUU"]);
        assert_eq!(verdicts(true), ["-ccc uccc uccc", "--uu uuuu uuuu", "---u --uu uuuu", "---- --uu uuuu"]);
    }
}
