//! The gRPC service `Replication`: hands each follower's stream to a session.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{Ready, ready};
use highwater_env::Peer;
use highwater_protocol::{Inbound, MESSAGE_SIZE_MAX, vectored};
use highwater_transport::ConnectionInfo;
use highwater_types::BrokerId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;

use super::context::LeaderContext;
use super::session;

/// Responses that may wait for the connection.
const RESPONSES_AHEAD: usize = 1;

/// Implements the HTTP call itself, because tonic's generated server copies every payload that it sends.
#[derive(Clone)]
pub struct ReplicationService {
    context: Arc<LeaderContext>,
    tasks: TaskTracker,
    sessions: Arc<FollowerSessions>,
}

impl ReplicationService {
    /// Creates the service. Each session runs as a task of `tasks`.
    pub(crate) fn new(context: Arc<LeaderContext>, tasks: TaskTracker) -> Self {
        Self { context, tasks, sessions: Arc::default() }
    }
}

impl NamedService for ReplicationService {
    const NAME: &'static str = "highwater.internal.v1.Replication";
}

impl Service<http::Request<Body>> for ReplicationService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != "/highwater.internal.v1.Replication/Replicate" {
            let status = Status::unimplemented("the Replication service has no such method");
            return ready(Ok(status.into_http()));
        }
        let (responses, taken) = mpsc::channel(RESPONSES_AHEAD);
        let peer = request
            .extensions()
            .get()
            .map_or_else(Peer::default, |connection: &ConnectionInfo| connection.peer.clone());
        // The session is a task of its own, so that it takes acknowledgements while a response waits for the network.
        self.tasks.spawn(session::run(
            Arc::clone(&self.context),
            Arc::clone(&self.sessions),
            peer,
            Inbound::of_request(request.into_body(), MESSAGE_SIZE_MAX),
            responses,
        ));
        ready(Ok(vectored::response(ReceiverStream::new(taken))))
    }
}

/// The newest session of each follower. A new session ends the older one, whose connection may be dead without anybody
/// having noticed.
#[derive(Default)]
pub(super) struct FollowerSessions {
    newest: Mutex<BTreeMap<BrokerId, (u64, CancellationToken)>>,
}

/// Identifies one session of a follower.
pub(super) struct SessionGuard {
    follower: BrokerId,
    number: u64,
    /// Cancelled when the follower opens a newer session.
    pub(super) superseded: CancellationToken,
}

impl FollowerSessions {
    /// Begins a session of `follower`, and ends its older one.
    pub(super) fn begin(&self, follower: BrokerId) -> SessionGuard {
        let mut newest = self.newest.lock();
        let superseded = CancellationToken::new();
        let number = newest.get(&follower).map_or(0, |(number, _)| number + 1);
        if let Some((_, older)) = newest.insert(follower, (number, superseded.clone())) {
            older.cancel();
        }
        SessionGuard { follower, number, superseded }
    }

    /// Ends a session. Returns true if the follower has no newer one.
    pub(super) fn end(&self, guard: &SessionGuard) -> bool {
        let newest = self.newest.lock();
        // The number stays in the map, so that the next session gets another one.
        newest.get(&guard.follower).is_some_and(|(number, _)| *number == guard.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_session_ends_the_older_and_the_follower_is_gone_with_the_newest() {
        let sessions = FollowerSessions::default();
        let follower = BrokerId::new(2);
        let first = sessions.begin(follower);
        let other = sessions.begin(BrokerId::new(3));
        let second = sessions.begin(follower);
        assert!(first.superseded.is_cancelled() && !second.superseded.is_cancelled());
        assert!(!sessions.end(&first));
        assert!(sessions.end(&second) && sessions.end(&other));
    }
}
