//! `docs/reference/findings.md` is generated from the table of findings, and the alerts use its codes.

use std::fmt::Write as _;
use std::path::Path;

use highwater_diagnostics::{FINDING_KINDS, Severity};

const HEADER: &str = "\
# Findings

A finding says what is wrong with a cluster, since when, what that means for clients, and what to do.
`highwater explain` shows all findings, the worst first. `highwater explain TOPIC`, `highwater explain group NAME` and
`highwater explain broker ID` show those that matter to a topic, a group or a broker.

Each finding has a code, which never changes. Scripts can rely on it. This page lists all codes. It is made from the
table in `crates/diagnostics/src/kinds.rs`; do not edit it.

- A symptom is a finding even if its cause is not known, and the finding says so.
- If clients notice a problem, the finding says what they notice, and names the cause. The cause has no finding of its
  own then. For example, a dead broker is a part of `writes_rejected`, and not also a `broker_down`.
- Findings with one cause, such as two dead brokers, are listed as one. It has the code of the worst, and names the
  other effects. `highwater explain TOPIC` shows the topic's own finding, and the metric `highwater_findings` counts
  each under its own code.
- A kind of problem has a few findings at most. The last one counts all other topics or brokers with the same problem.
  Each group and each rejected client has its own finding, and a list shows 20 of a kind.
- Times are in UTC. Estimates say \"about\".
";

const SECTIONS: [(Severity, &str); 3] = [
    (Severity::Outage, "## Outages: clients are rejected, or records can't be read"),
    (Severity::Risk, "## Risks: clients work, but one more fault or more time can change that"),
    (Severity::Notice, "## Notices: the cluster works, but single clients or requests suffer, or may soon"),
];

fn page() -> String {
    let mut page = HEADER.to_owned();
    for (severity, title) in SECTIONS {
        // Writing to a String can't fail.
        let _ = writeln!(page, "\n{title}\n\n| code | meaning | what to do |\n|---|---|---|");
        for kind in FINDING_KINDS.iter().filter(|kind| kind.severity == severity) {
            let _ = writeln!(page, "| `{}` | {} | {} |", kind.code, kind.meaning, kind.advice);
        }
    }
    page
}

/// Rewrites the page if it is out of date. The test fails then, so that the change is noticed and committed.
#[test]
fn the_documentation_has_all_findings_as_the_table_says() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/findings.md");
    let page = page();
    if std::fs::read_to_string(&path).unwrap_or_default() != page {
        std::fs::write(&path, page).unwrap();
        panic!("docs/reference/findings.md was out of date. It is rewritten: commit it, and run the test again.");
    }
}

#[test]
fn the_alerts_name_only_findings_that_exist() {
    let alerts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/prometheus/alerts.yml");
    let alerts = std::fs::read_to_string(alerts).unwrap();
    let patterns = alerts.split("code=~\"").skip(1).filter_map(|rest| rest.split('"').next());
    let codes: Vec<&str> = patterns.flat_map(|pattern| pattern.split('|')).collect();
    assert!(!codes.is_empty());
    for code in codes {
        assert!(FINDING_KINDS.iter().any(|kind| kind.code == code), "there is no finding {code}");
    }
}
