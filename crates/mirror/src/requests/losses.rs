//! Gathers current facts for the final steps of a move, and stops these steps at a loss. The periodic reports may be some
//! rounds old. [`mirror_losses`] judges the facts.

use std::time::Duration;

use futures::future::join_all;
use highwater_diagnostics::{MirrorReport, Omission, mirror_losses, mirror_status};
use highwater_types::RequestError;
use highwater_views::{MirrorLoss, MirrorStatus};
use tokio::time::{Instant, sleep};

use crate::manager::conflicts;
use crate::nodes::NodeCall;
use crate::service::RunningMirror;
use crate::source::{SourceError, quoted};

/// The number of entries that an error lists.
const LISTED_MAX: usize = 50;
/// The time for which a source may fail to list its groups, as it does while a coordinator moves.
const SURVEY_PATIENCE: Duration = Duration::from_secs(10);
const SURVEY_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns a message with a heading, and a line for each entry.
pub(super) fn listed(heading: &str, entries: &[impl AsRef<str>]) -> String {
    let lines = entries.iter().take(LISTED_MAX).map(|entry| format!("\n- {}", entry.as_ref()));
    let more = (entries.len() > LISTED_MAX).then(|| format!("\n- {} more", entries.len() - LISTED_MAX));
    format!("{heading}:{}", lines.chain(more).collect::<String>())
}

/// Fails if there are losses that the operator has not accepted by `option`.
pub(super) fn check_accepted(losses: &[MirrorLoss], is_accepted: bool, option: &str) -> Result<(), RequestError> {
    if losses.is_empty() || is_accepted {
        return Ok(());
    }
    let descriptions: Vec<&String> = losses.iter().map(|loss| &loss.description).collect();
    let heading = format!("nothing was changed; resolve these losses, or confirm them with {option}");
    Err(RequestError::invalid(listed(&heading, &descriptions)))
}

impl RunningMirror {
    /// Returns the status after all brokers have asked the source again, and have copied the offsets of their groups.
    pub(super) async fn refreshed_status(&self) -> MirrorStatus {
        let refresh = |broker| async move {
            let report = self.broker.call(broker, &self.name, &NodeCall::Refresh).await;
            let failed = |error: RequestError| MirrorReport {
                problems: vec![format!("broker {broker} does not report on its topics and groups: {}", error.message)],
                ..MirrorReport::default()
            };
            (broker, report.unwrap_or_else(failed))
        };
        let reports = join_all(self.broker.running_brokers().into_iter().map(refresh)).await;
        let reports: Vec<_> = reports.iter().map(|(broker, report)| (*broker, report)).collect();
        mirror_status(&self.broker.api.image(), &self.name, &reports, self.broker.now()).unwrap_or_default()
    }

    /// Returns the status, with the problems and omissions that the source shows now. This broker asks the source itself,
    /// so that a cut-over does not depend on all others.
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

    async fn survey(&self) -> Result<(Vec<String>, Vec<Omission>), SourceError> {
        let metadata = self.source.metadata(None).await?;
        let image = self.broker.api.image();
        let new = metadata.topics.keys().filter(|name| self.is_to_be_created(&image, name));
        let mut problems: Vec<_> =
            new.map(|name| format!("topic {} is new at the source, and not mirrored yet", quoted(name))).collect();
        problems.extend(conflicts(self, &image, &metadata));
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
        let (mut groups, errors) = self.source.groups(&metadata).await;
        errors.into_iter().next().map_or(Ok(()), Err)?;
        groups.retain(|group| self.patterns.has_group(group.id.as_str()));
        let unmatched = self.patterns.unmatched(metadata.topics.keys(), &image);
        for (group, offsets) in self.source.offsets_of(groups, usize::MAX).await {
            omissions.extend(unmatched.needed_by(&group.id, &offsets?, |name| names.binary_search(&name).is_ok()));
        }
        Ok((problems, omissions))
    }
}
