//! Tells a consumer that is denied all permissions that it lacks. A broker names only the first one that it checks, so
//! an administrator would be asked three times.

use std::time::Duration;

use highwater_client::{Client, ConsumerConfig, ErrorCode, StartAt};
use highwater_types::shell::quote;
use highwater_types::words::join;

use super::Consume;
use crate::args::TlsArgs;
use crate::failure::Failure;

/// The time for which a fetch waits for its denial.
const DENIAL_WAIT: Duration = Duration::from_millis(500);
/// The words with which a broker's denial suggests the ACL for one permission. The principal follows.
const GRANT: &str = "; an administrator can grant it: highwater acl create --allow ";

/// Adds all missing permissions to a denial, and the command that grants them. Returns other failures as they are.
pub async fn explain_denial(args: &Consume, client: &Client, failure: Failure) -> Failure {
    let Some(code @ (ErrorCode::GroupNotAuthorized | ErrorCode::TopicNotAuthorized | ErrorCode::UnknownTopic)) =
        failure.code
    else {
        return failure;
    };
    let message = failure.to_string();
    let (reason, principal) = match message.split_once(GRANT) {
        Some((reason, command)) => (reason, command.split(" --operation ").next().unwrap_or_default().to_owned()),
        // Brokers hide the topics that a user may not describe, so this failure can be a denial too.
        None if code == ErrorCode::UnknownTopic => match own_principal(args) {
            Some(principal) => (message.as_str(), principal),
            None => return failure,
        },
        // An ACL denies it, or the client has not authenticated. No new ACL helps then.
        None => return failure,
    };
    // Brokers check the group before the topics.
    let group = args.group.iter().filter(|_| code == ErrorCode::GroupNotAuthorized);
    let mut missing: Vec<(&str, &String)> = group.map(|group| ("group", group)).collect();
    for topic in args.topics.names() {
        if !may_read(client, topic).await {
            missing.push(("topic", topic));
        }
    }
    if missing.is_empty() {
        return failure;
    }
    let needs = join(missing.iter().map(|(kind, name)| format!("Read on {kind} {name:?}")));
    let flags: String = missing.iter().map(|(kind, name)| format!(" --{kind} {}", quote(name))).collect();
    let condition = if code == ErrorCode::UnknownTopic { "if the name is right, " } else { "" };
    Failure::failed(reason).with_note(&format!(
        "{condition}this consumer needs {needs}; an administrator can grant that: highwater acl create --allow \
         {principal} --operation read{flags}"
    ))
}

/// Returns the principal for a command, or `None` if the client does not authenticate.
fn own_principal(args: &Consume) -> Option<String> {
    let cluster = args.connect.cluster().ok()?;
    let has_other_login = cluster.token_file.is_some() || TlsArgs::of(&cluster).tls_certificate.is_some();
    let name = cluster.user.as_deref().or(has_other_login.then_some("NAME"))?;
    Some(quote(&format!("User:{name}")))
}

/// Tries to read a topic at its end. Other failures than a denial count as allowed.
async fn may_read(client: &Client, topic: &str) -> bool {
    let mut consumer = client.consumer(ConsumerConfig::default());
    let read = match consumer.assign_topic(topic, StartAt::End).await {
        Ok(()) => consumer.poll(DENIAL_WAIT).await.map(drop),
        Err(error) => Err(error),
    };
    !read.is_err_and(|error| matches!(error.code(), ErrorCode::TopicNotAuthorized | ErrorCode::UnknownTopic))
}
