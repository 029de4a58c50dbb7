//! Words the errors and warnings about queues in terms of commands and flags.

use highwater_record_tools::queue::{BACKOFF_MAX_KEY, QueueError, QueueWarning};
use highwater_types::ErrorCode;
use highwater_types::share::COPY_RECORD_KEY;
use highwater_types::shell::quote;

use crate::failure::Failure;
use crate::output::print_message;

impl From<QueueError> for Failure {
    fn from(error: QueueError) -> Self {
        let text = error.to_string();
        match error {
            QueueError::Admin(error) => error.into(),
            QueueError::IsConsumerGroup(name) => {
                Self::failed(format!("{text}; `highwater group describe {}` shows it", quote(&name)))
            }
            QueueError::OtherConfigs { queue, .. } => {
                Self::failed(format!("{text}; `highwater queue alter {}` changes them", quote(&queue)))
            }
            QueueError::InternalTopic(_) => Self::usage(text),
            QueueError::StartInConfig => Self::usage(format!("{text}; set the start position with --from")),
            QueueError::ReadsDeadLetterTopic(_) => Self::usage(format!("{text}; choose another with --dead-letters")),
            QueueError::DropsDeadRecords(queue) => Self::failed(format!(
                "{text}; `highwater queue alter {} --dead-letters dlq.NAME` keeps them, and `highwater queue \
                 reset-offsets` delivers old records again",
                quote(&queue)
            )),
            QueueError::StartNotStored(error) => {
                let failure = Self::from(error);
                let note = if failure.code == Some(ErrorCode::NonEmptyGroup) {
                    "to add a topic to a queue with active workers, use `highwater queue work --topic`"
                } else {
                    "the queue was only partially created; run this command again"
                };
                failure.with_note(note)
            }
            QueueError::ConfigsNotDeleted(error) => {
                Self::from(error).with_note("the queue's configs were not deleted; run this command again")
            }
        }
    }
}

pub fn print_warnings(warnings: Vec<QueueWarning>) {
    for warning in warnings {
        let text = match warning {
            QueueWarning::UnusedBackoffMax => format!("{BACKOFF_MAX_KEY} has no effect without --backoff"),
            QueueWarning::UnusedCopies => format!("{COPY_RECORD_KEY} has no effect without --dead-letters"),
            QueueWarning::StartIgnored => {
                "--from is ignored for topics that the queue reads already; use `queue reset-offsets`".to_owned()
            }
            QueueWarning::OtherOffset { .. } | QueueWarning::OldDeadLetters { .. } => warning.to_string(),
        };
        print_message(format!("warning: {text}"));
    }
}
