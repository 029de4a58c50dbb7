//! Pins the JSON that the command line prints for each message. Scripts depend on its names, their order and the forms
//! of the values.

use std::fmt::Debug;

use highwater_views::*;
use serde::Serialize;

use crate::v1;

/// Returns the JSON of a message's view. Asserts that the view converts back to the same message.
#[track_caller]
fn json_of<View, Message>(message: Message) -> String
where
    View: From<Message> + Serialize,
    Message: From<View> + Clone + PartialEq + Debug,
{
    let view = View::from(message.clone());
    let json = serde_json::to_string(&view).unwrap();
    assert_eq!(Message::from(view), message);
    json
}

#[test]
fn an_explanation_keeps_its_json() {
    let finding = v1::Finding {
        code: "writes_rejected".into(),
        severity: v1::Severity::Outage.into(),
        subjects: vec!["topic a".into(), "broker 2".into()],
        what: "What.".into(),
        since_ms: Some(16_007),
        why: "Why.".into(),
        advice: "Advice.".into(),
        commands: vec!["highwater top".into()],
    };
    let empty = |severity: v1::Severity| v1::Finding { severity: severity.into(), ..Default::default() };
    let findings = vec![finding, empty(v1::Severity::Risk), empty(v1::Severity::Notice)];
    let message = v1::ExplainResponse { summary: "Summary.".into(), findings, facts: vec!["Fact.".into()] };
    let expected = concat!(
        r#"{"summary":"Summary.","findings":["#,
        r#"{"code":"writes_rejected","severity":"outage","subjects":["topic a","broker 2"],"what":"What.","#,
        r#""since":"1970-01-01T00:00:16.007Z","why":"Why.","advice":"Advice.","commands":["highwater top"]},"#,
        r#"{"code":"","severity":"risk","subjects":[],"what":"","since":null,"why":"","advice":"","commands":[]},"#,
        r#"{"code":"","severity":"notice","subjects":[],"what":"","since":null,"why":"","advice":"","commands":[]}"#,
        r#"],"facts":["Fact."]}"#,
    );
    assert_eq!(json_of::<Explanation, _>(message), expected);
}

#[test]
fn a_severity_of_a_later_release_counts_as_a_risk() {
    assert_eq!(Finding::from(v1::Finding { severity: 99, ..Default::default() }).severity, Severity::Risk);
}

#[test]
fn an_event_keeps_its_json() {
    let message = v1::ClusterEvent { at_ms: 16_007, kind: "leader_changed".into(), text: "Text.".into() };
    let expected = r#"{"at":"1970-01-01T00:00:16.007Z","kind":"leader_changed","text":"Text."}"#;
    assert_eq!(json_of::<ClusterEvent, _>(message), expected);
}
