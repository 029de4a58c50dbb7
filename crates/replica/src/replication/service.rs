//! The gRPC service `Replication`: hands each follower's stream to a session.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{Ready, ready};
use highwater_env::Peer;
use highwater_proto::{Inbound, MESSAGE_SIZE_MAX, vectored};
use highwater_transport::ConnectionInfo;
use highwater_types::{BrokerEpoch, BrokerId};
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

/// The newest session on each stream of each follower. A new session ends the older one, whose connection may be dead
/// without anybody having noticed.
#[derive(Default)]
pub(super) struct FollowerSessions {
    newest: Mutex<BTreeMap<BrokerId, FollowerStreams>>,
}

/// The sessions of one process of a follower.
struct FollowerStreams {
    broker_epoch: BrokerEpoch,
    /// The token of [`SessionGuard::superseded`], by the number of the stream.
    sessions: BTreeMap<u32, CancellationToken>,
}

/// Identifies one session of a follower.
pub(super) struct SessionGuard {
    /// Cancelled when the follower opens a newer session, which takes over the partitions.
    pub(super) superseded: CancellationToken,
}

impl FollowerSessions {
    /// Begins a session of `follower`, and ends the older one of the same stream. A session in another broker epoch
    /// ends those of all streams, because a new process may spread its partitions differently.
    pub(super) fn begin(&self, follower: BrokerId, broker_epoch: BrokerEpoch, stream: u32) -> SessionGuard {
        let mut newest = self.newest.lock();
        let streams = newest.entry(follower).or_insert(FollowerStreams { broker_epoch, sessions: BTreeMap::new() });
        if std::mem::replace(&mut streams.broker_epoch, broker_epoch) != broker_epoch {
            std::mem::take(&mut streams.sessions).values().for_each(CancellationToken::cancel);
        }
        let superseded = CancellationToken::new();
        if let Some(older) = streams.sessions.insert(stream, superseded.clone()) {
            older.cancel();
        }
        SessionGuard { superseded }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_ends_the_older_one_of_its_stream_and_all_of_another_process() {
        let sessions = FollowerSessions::default();
        let begin = |follower, epoch, stream| sessions.begin(BrokerId::new(follower), BrokerEpoch::new(epoch), stream);
        let guards = [begin(2, 5, 0), begin(2, 5, 1), begin(3, 6, 0), begin(2, 5, 0)];
        let superseded = || guards.each_ref().map(|guard| guard.superseded.is_cancelled());
        assert_eq!(superseded(), [true, false, false, false]);
        assert!(!begin(2, 7, 0).superseded.is_cancelled());
        assert_eq!(superseded(), [true, true, false, true]);
    }
}
