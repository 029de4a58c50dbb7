//! `highwater explain`: says what is wrong, why, and what to do.

use std::time::Duration;

use clap::Args;
use highwater_client::{AdminError, Client, ErrorCode, Explanation, Finding, Severity, Subject};
use highwater_types::utc;

use super::consume::now;
use crate::args::{ConnectArgs, block_on};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_duration, format_table, mark_wrong, print_message};

mod addresses;

/// Diagnose the cluster, a topic, a group or a broker: problems, causes and remedies.
///
/// Exits with 0 even if there are findings. For an exit code that reflects health, use `highwater cluster health`.
#[derive(Debug, Args)]
#[command(
    override_usage = "highwater explain [OPTIONS] [TOPIC | GROUP | group NAME | broker ID]",
    after_help = "\
Examples:
  highwater explain                     # the whole cluster
  highwater explain orders              # a topic, or else a group
  highwater explain group billing
  highwater explain broker 2 --output json"
)]
pub struct Explain {
    /// A topic or group name, or `topic NAME`, `group NAME` or `broker ID`. [default: the whole cluster]
    #[arg(value_name = "SUBJECT", add = completion::subjects())]
    subject: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Explains `subject`, and also finds the brokers that this machine can't connect to.
pub async fn explain_and_probe(client: &Client, subject: Subject) -> Result<Explanation, AdminError> {
    let mut explanation = client.admin().explain(subject.clone()).await?;
    addresses::add_unreachable(&mut explanation, client, &subject).await;
    Ok(explanation)
}

/// Returns whether clients notice the finding, or may notice it soon.
fn is_serious(finding: &Finding) -> bool {
    finding.severity != Severity::Notice
}

/// Returns whether the cause may be the network of this machine, and not the cluster.
fn is_local(finding: &Finding) -> bool {
    finding.code == "address_unreachable"
}

fn is_about_group(finding: &Finding) -> bool {
    finding.subjects.first().is_some_and(|subject| subject.starts_with("group "))
}

fn is_about_mirror(finding: &Finding) -> bool {
    finding.code.starts_with("mirror_")
}

/// Returns whether the cluster serves its clients, and nothing threatens to change that. A consumer group that is
/// stuck is the problem of its application, and a mirror depends on another cluster. An upgrade need not wait for
/// either.
pub fn is_healthy(explanation: &Explanation) -> bool {
    let is_elsewhere = |finding| is_about_group(finding) || is_about_mirror(finding) || is_local(finding);
    explanation.findings.iter().all(|finding| !is_serious(finding) || is_elsewhere(finding))
}

/// Leaves a command out of the advice: the one that the user has just run.
fn remove_command(explanation: &mut Explanation, command: &str) {
    for finding in &mut explanation.findings {
        finding.commands.retain(|advised| advised != command);
    }
}

/// Returns one line with the severity and with what is wrong. Serious findings are marked.
pub fn headline(finding: &Finding) -> String {
    let line = format!("{}: {}", finding.severity.name().to_uppercase(), finding.what);
    if is_serious(finding) { mark_wrong(&line) } else { line }
}

/// Prints the findings with one of these codes on standard error, each in one line.
pub fn print_warnings(explanation: &Explanation, codes: &[&str]) {
    for finding in explanation.findings.iter().filter(|finding| codes.contains(&finding.code.as_str())) {
        print_message(format!("warning: {} {} {}", finding.what, finding.why, finding.advice));
    }
}

fn finding_text(finding: &Finding, now_ms: i64) -> String {
    let mut lines = vec![headline(finding)];
    if let Some(since) = finding.since {
        let age = Duration::from_millis(u64::try_from(now_ms.saturating_sub(since.get())).unwrap_or(0));
        lines.push(format!("  Since: {} ({} ago)", utc::format(since.get()), format_duration(age)));
    }
    for (name, text) in [("Why", &finding.why), ("What to do", &finding.advice)] {
        if !text.is_empty() {
            lines.push(format!("  {name}: {text}"));
        }
    }
    // Each command has a line of its own, so that it can be copied.
    lines.extend(finding.commands.iter().map(|command| format!("    {command}")));
    if !finding.checks.is_empty() {
        let rows = finding.checks.iter().map(|check| {
            vec![check.partition.clone(), check.name.clone(), check.result().to_owned(), check.detail.clone()]
        });
        let table = format_table(&["partition", "check", "result", "detail"], rows);
        lines.push(String::new());
        lines.extend(table.lines().map(|line| format!("  {line}")));
    }
    lines.join("\n")
}

/// Returns the findings, each with its reason and with what to do.
pub fn findings_text(findings: &[Finding], now_ms: i64) -> String {
    findings.iter().map(|finding| finding_text(finding, now_ms)).collect::<Vec<_>>().join("\n\n")
}

fn explanation_text(explanation: &Explanation, now_ms: i64) -> String {
    let Explanation { summary, findings, facts } = explanation;
    // The summary of a subject with findings is what the first of them says.
    let is_repeated = findings.first().is_some_and(|first| first.what == *summary);
    let summary = if is_repeated { "" } else { summary };
    let parts = [summary.to_owned(), findings_text(findings, now_ms), facts.join("\n")];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n\n")
}

/// Finds out what the words of the command line name. One word is a topic, so that a topic `group` can be named too.
fn parse_subject(words: &[String]) -> Result<Subject, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [] => Ok(Subject::Cluster),
        [topic] | ["topic", topic] => Ok(Subject::Topic(topic.to_owned())),
        ["group", group] => Ok(Subject::Group(group.to_owned())),
        ["broker", id] => match id.parse() {
            Ok(id) => Ok(Subject::Broker(id)),
            Err(_) => Err(format!("invalid broker ID {id:?}: expected an integer, as in `explain broker 2`")),
        },
        _ => Err("expected a topic, `group NAME`, or `broker ID`".to_owned()),
    }
}

impl Explain {
    pub fn run(self) -> Outcome {
        let subject = parse_subject(&self.subject).map_err(Failure::usage)?;
        block_on(self.explain(subject))
    }

    async fn explain(&self, mut subject: Subject) -> Outcome {
        let client = self.connect.connect().await?;
        let mut explained = client.admin().explain(subject.clone()).await;
        if let (Err(error), [name]) = (&explained, self.subject.as_slice())
            && error.code == ErrorCode::UnknownTopic
        {
            let group = Subject::Group(name.clone());
            match client.admin().explain(group.clone()).await {
                Err(error) if error.code == ErrorCode::GroupIdNotFound => {}
                of_group => (subject, explained) = (group, of_group),
            }
        }
        let mut explained = explained.map_err(Failure::from).map_err(|failure| match self.subject.as_slice() {
            [word] if ["group", "broker"].contains(&word.as_str()) => {
                failure.with_note(&format!("missing {word}: use `highwater explain {word} ...`"))
            }
            _ => failure,
        })?;
        addresses::add_unreachable(&mut explained, &client, &subject).await;
        remove_command(&mut explained, &format!("highwater explain {}", self.subject.join(" ")));
        self.output.print(&explained, |explained| explanation_text(explained, now().get()))
    }
}

#[cfg(test)]
pub mod tests {
    use highwater_client::TimestampMs;

    use super::*;

    /// Creates a finding that began 16 s after 1970.
    pub fn finding(code: &str, severity: Severity, what: &str) -> Finding {
        Finding {
            code: code.to_owned(),
            severity,
            subjects: vec!["topic payments".to_owned()],
            what: what.to_owned(),
            since: Some(TimestampMs::new(16_000)),
            why: "Broker 2 is gone.".to_owned(),
            advice: "Start it.".to_owned(),
            commands: vec!["highwater topic describe payments".to_owned()],
            checks: Vec::new(),
        }
    }

    pub fn explanation(summary: &str, findings: Vec<Finding>) -> Explanation {
        Explanation { summary: summary.to_owned(), findings, facts: vec!["Broker 1 leads it.".to_owned()] }
    }

    #[test]
    fn a_finding_says_what_since_when_why_and_what_to_do() {
        console::set_colors_enabled(false);
        let rejected = finding("writes_rejected", Severity::Outage, "Writes are rejected.");
        let text = explanation_text(&explanation("Writes are rejected.", vec![rejected]), 196_000);
        let expected = "\
OUTAGE: Writes are rejected.
  Since: 1970-01-01T00:00:16.000Z (3 min ago)
  Why: Broker 2 is gone.
  What to do: Start it.
    highwater topic describe payments

Broker 1 leads it.";
        assert_eq!(text, expected);
        assert_eq!(explanation_text(&explanation("Healthy.", Vec::new()), 0), "Healthy.\n\nBroker 1 leads it.");
    }

    #[test]
    fn the_command_that_runs_is_not_advised() {
        let commands = ["highwater explain broker 3", "highwater top"].map(str::to_owned).to_vec();
        let down = Finding { commands, ..finding("broker_down", Severity::Risk, "Broker 3 is down.") };
        let mut explained = explanation("", vec![down]);
        remove_command(&mut explained, "highwater explain broker 3");
        assert_eq!(explained.findings[0].commands, ["highwater top"]);
    }

    #[test]
    fn only_outages_and_risks_make_a_cluster_unhealthy() {
        for (severity, expected) in [(Severity::Outage, false), (Severity::Risk, false), (Severity::Notice, true)] {
            assert_eq!(is_healthy(&explanation("", vec![finding("c", severity, "")])), expected, "{severity:?}");
        }
        assert!(is_healthy(&explanation("", Vec::new())));
        let stuck = Finding { subjects: vec!["group billing".to_owned()], ..finding("c", Severity::Risk, "") };
        assert!(is_healthy(&explanation("", vec![stuck])), "the application has to be fixed, and not the cluster");
        assert!(is_healthy(&explanation("", vec![finding("mirror_source_unusable", Severity::Risk, "")])));
    }

    #[test]
    fn one_word_is_always_a_topic_and_two_words_say_what_they_mean() {
        let parse = |line: &str| parse_subject(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(parse(""), Ok(Subject::Cluster));
        for line in ["group", "topic group"] {
            assert_eq!(parse(line), Ok(Subject::Topic("group".to_owned())), "{line}");
        }
        assert_eq!(parse("group broker"), Ok(Subject::Group("broker".to_owned())));
        assert_eq!(parse("broker 2"), Ok(Subject::Broker(highwater_client::BrokerId::new(2))));
        for bad in ["broker two", "orders views", "group a b"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
