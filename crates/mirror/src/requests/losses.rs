//! Gathers current facts for the final steps of a move, and stops these steps at a loss. The periodic reports may be
//! some rounds old. [`mirror_losses`] judges the facts.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_diagnostics::{MirrorReport, Omission, mirror_losses, mirror_status};
use highwater_types::RequestError;
use highwater_views::{MirrorLoss, MirrorStatus};
use tokio::time::{Instant, sleep, timeout};

use crate::manager::{conflicts, pending_changes, pending_partitions};
use crate::nodes::{NodeCall, missing_report};
use crate::service::RunningMirror;
use crate::source::SourceError;

/// The most bytes of a list in an error, whose message is cut at 1,500.
const LISTED_BYTES_MAX: usize = 1250;
/// The time for which a source may fail to list its groups, as it does while a coordinator moves.
const SURVEY_PATIENCE: Duration = Duration::from_secs(10);
const SURVEY_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns a message with a heading, and a line for each entry that fits. `rest` describes the others.
pub(super) fn listed<T: Display>(heading: &str, entries: &[T], rest: impl FnOnce(&[T]) -> String) -> String {
    let mut message = format!("{heading}:");
    for (index, entry) in entries.iter().enumerate() {
        let line = format!("\n- {entry}");
        if index > 0 && message.len() + line.len() > LISTED_BYTES_MAX {
            return format!("{message}\n- {} more: {}", entries.len() - index, rest(&entries[index..]));
        }
        message.push_str(&line);
    }
    message
}

/// Fails if there are losses that the operator has not accepted by `option`.
pub(super) fn check_accepted(losses: &[MirrorLoss], is_accepted: bool, option: &str) -> Result<(), RequestError> {
    if losses.is_empty() || is_accepted {
        return Ok(());
    }
    let descriptions: Vec<&String> = losses.iter().map(|loss| &loss.description).collect();
    let heading = format!("nothing was changed; resolve these losses, or confirm them with {option}");
    Err(RequestError::invalid(listed(&heading, &descriptions, |_| "`highwater mirror status` shows them".to_owned())))
}

impl RunningMirror {
    /// Returns the status after all brokers have asked the source again, and have copied the offsets of their groups.
    pub(super) async fn refreshed_status(&self) -> MirrorStatus {
        let refresh = |broker| async move {
            let report = self.broker.call(broker, &self.name, &NodeCall::Refresh).await;
            (broker, report.unwrap_or_else(|_| missing_report(broker)))
        };
        let all = join_all(self.broker.running_brokers().into_iter().map(refresh));
        let (mut reports, metadata) = tokio::join!(all, self.source.metadata(None));
        let image = self.broker.api.image();
        let problems = match metadata {
            Ok(metadata) => {
                [pending_changes, pending_partitions, conflicts].map(|list| list(self, &image, &metadata)).concat()
            }
            Err(error) => vec![error.message],
        };
        reports.push((self.broker.api.partitions.me(), MirrorReport { problems, ..MirrorReport::default() }));
        let reports: Vec<_> = reports.iter().map(|(broker, report)| (*broker, report)).collect();
        mirror_status(&self.broker.api.image(), &self.name, &reports, self.broker.now()).unwrap_or_default()
    }

    /// Returns the status, with the problems and omissions that the source shows now. This broker asks the source
    /// itself, so that a cut-over does not depend on all others.
    pub(super) async fn surveyed_status(&self) -> Result<MirrorStatus, SourceError> {
        let deadline = Instant::now() + SURVEY_PATIENCE;
        let (problems, mut omissions) = loop {
            match self.survey().await {
                Err(error) if error.code.is_none_or(|code| code.is_retriable()) && Instant::now() < deadline => {
                    sleep(SURVEY_RETRY_PAUSE).await;
                }
                surveyed => break surveyed?,
            }
        };
        let reports = self.reports().await.into_iter().flat_map(|(_, report)| report.omissions);
        omissions.extend(reports.filter(|omission| matches!(omission, Omission::Rewind { .. })));
        let status = MirrorStatus { name: self.name.clone(), problems, ..MirrorStatus::default() };
        Ok(MirrorStatus { losses: mirror_losses(&status, &omissions), ..status })
    }

    /// Waits for a while until the manager has created the source's new topics, and has stopped the deleted ones.
    pub(super) async fn wait_for_manager(&self) -> Result<(), SourceError> {
        let metadata = self.source.metadata(None).await?;
        let mut images = self.broker.api.link.subscribe();
        let is_current = async {
            loop {
                let image = Arc::clone(&images.borrow_and_update());
                let is_done = !self.is_active(&image) || pending_changes(self, &image, &metadata).is_empty();
                if is_done || images.changed().await.is_err() {
                    return;
                }
            }
        };
        // After that time, the manager has reported why it can't.
        let _ = timeout(3 * self.broker.refresh_interval(), is_current).await;
        Ok(())
    }

    async fn survey(&self) -> Result<(Vec<String>, Vec<Omission>), SourceError> {
        let metadata = self.source.metadata(None).await?;
        let image = self.broker.api.image();
        let problems = [pending_changes(self, &image, &metadata), conflicts(self, &image, &metadata)].concat();
        let copied = image.mirror_topics(&self.name).filter(|(_, state)| state.is_copied());
        let mut names: Vec<&str> = copied.map(|(topic, _)| topic.name.as_str()).collect();
        names.sort_unstable();
        let mut omissions = Vec::new();
        // A topic whose configs can't be read makes its cut-over fail later.
        for (topic, configs) in names.iter().zip(self.source.topic_configs(&names).await?) {
            let unsupported = configs.map(|configs| configs.unsupported).unwrap_or_default();
            omissions
                .extend((!unsupported.is_empty()).then(|| Omission::Configs { topic: topic.to_string(), unsupported }));
        }
        let (groups, errors) = self.source.groups(&metadata, &self.patterns()).await;
        errors.into_iter().next().map_or(Ok(()), Err)?;
        let unmatched = self.patterns().unmatched(metadata.topics.keys(), &image);
        for (group, offsets) in self.source.offsets_of(groups, usize::MAX).await {
            omissions.extend(unmatched.needed_by(&group.id, &offsets?, |name| names.binary_search(&name).is_ok()));
        }
        Ok((problems, omissions))
    }
}
