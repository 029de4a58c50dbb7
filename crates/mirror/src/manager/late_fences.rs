//! Finds the fences that the source has although the cut-over of their topics has failed and was undone.
//!
//! A delayed CreateAcls request can create such a fence at any time. It is the same ACL that another cluster's
//! cut-over creates, and to delete that one would let two clusters accept writes. So only an operator deletes it.

use std::collections::BTreeSet;

use highwater_metadata::fence_acl;
use highwater_security::Acl;
use highwater_types::TopicId;
use tokio::time::sleep;

use crate::service::RunningMirror;
use crate::source::SourceError;

pub(super) async fn watch(mirror: &RunningMirror) {
    loop {
        sleep(mirror.broker.refresh_interval()).await;
        // A source that does not respond keeps its ACLs.
        if let Ok(fenced) = find(mirror).await {
            *mirror.late_fences.lock() = fenced;
        }
    }
}

async fn find(mirror: &RunningMirror) -> Result<BTreeSet<TopicId>, SourceError> {
    let image = mirror.broker.api.image();
    let undone: Vec<_> = image.mirror_topics(&mirror.name).filter(|(_, state)| state.is_cut_over_undone()).collect();
    if undone.is_empty() {
        return Ok(BTreeSet::new());
    }
    let acls: BTreeSet<Acl> = mirror.source.acls().await?.into_iter().collect();
    let fenced = undone.iter().filter(|(topic, _)| acls.contains(&fence_acl(&topic.name)));
    let mut fenced: BTreeSet<_> = fenced.map(|(topic, _)| topic.id).collect();
    // A manager that was replaced would show the fence of its successor's cut-over.
    if !fenced.is_empty() && mirror.confirm_metadata().await.is_err() {
        fenced.clear();
    }
    Ok(fenced)
}
