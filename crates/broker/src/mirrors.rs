//! The calls from a broker to its mirrors. These are in the crate `highwater-mirror`, which builds on this one.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use futures::future::BoxFuture;
use highwater_diagnostics::MirrorReport;
use highwater_types::{ErrorCode, GroupId, RequestError};

/// The mirrors of one broker.
pub trait Mirrors: Send + Sync {
    /// Returns once a new member may join the group (M3). Fails with `CoordinatorLoadInProgress`, after about a second,
    /// if the group has yet to leave the source of a mirror.
    fn admit_member<'a>(&'a self, group: &'a GroupId) -> BoxFuture<'a, Result<(), RequestError>>;

    /// Returns this broker's report on each mirror, by its name.
    fn reports(&self) -> BTreeMap<String, MirrorReport>;
}

/// A broker's reference to its mirrors. It is weak, because they refer to all parts of the broker.
#[derive(Clone, Default)]
pub struct MirrorsLink(Arc<OnceLock<Weak<dyn Mirrors>>>);

impl MirrorsLink {
    /// Must be called before the broker serves requests.
    pub fn connect(&self, mirrors: Weak<dyn Mirrors>) {
        let _ = self.0.set(mirrors);
    }

    pub(crate) async fn admit_member(&self, group: &GroupId) -> Result<(), RequestError> {
        let Some(mirrors) = self.0.get() else { return Ok(()) };
        let stopped = || RequestError::new(ErrorCode::NotCoordinator, "this broker is shutting down");
        mirrors.upgrade().ok_or_else(stopped)?.admit_member(group).await
    }

    pub(crate) fn reports(&self) -> BTreeMap<String, MirrorReport> {
        self.0.get().and_then(Weak::upgrade).map(|mirrors| mirrors.reports()).unwrap_or_default()
    }
}
