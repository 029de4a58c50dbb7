//! Responds to Raft's calls from other controllers. openraft trusts the messages that it gets, so this module first
//! rejects those that no correct controller sends.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::Peer;
use highwater_proto::internal::RaftMessage;
use highwater_proto::internal::raft_server::Raft as RaftService;
use highwater_proto::{status_from_error, v1};
use highwater_types::{ControllerId, ErrorCode, NodeName};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::rt::WatchReceiver;
use openraft::{ReadPolicy, ServerState};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::election::{
    HandOverRequest, HandOverResponse, LeaderContact, PreVoteRequest, PreVoteResponse, hand_over_vote, last_log_id,
    quorum_silence,
};
use super::keep_alive::{KeepAliveRequest, KeepAliveResponse};
use super::leadership::{ConfirmedLeadership, Leadership, LeadershipRequest};
use super::network::{Envelope, Peers, raft_message};
use super::peer::AppendResponse;
use super::snapshot_transfer::{ChunkError, ChunkResponse, IncomingSnapshot, SnapshotChunk};
use super::{AppliedState, LogId, LogStore, Raft, TypeConfig, Vote, log_id};
use crate::bootstrap::{LogSummary, LogSummaryRequest};
use crate::eligibility::VoterEligibility;

/// Responds to other controllers.
pub(crate) struct RaftCalls {
    pub me: u64,
    pub raft: Raft,
    pub applied: AppliedState,
    pub contact: LeaderContact,
    /// The same without votes and keep-alives, which candidates send too. No vote is granted within `lease` of it.
    pub appended: LeaderContact,
    /// The time for which a leader counts as alive after it was last heard.
    pub lease: Duration,
    /// The silence after which a call to another controller times out.
    pub call_timeout: Duration,
    /// The cluster's id from the configuration or the disk. It counts until the metadata states the id.
    pub cluster_id: Option<String>,
    pub eligibility: VoterEligibility,
    pub log: LogStore,
    pub peers: Arc<Peers>,
    pub leadership: ConfirmedLeadership,
    pub snapshot: Mutex<IncomingSnapshot>,
}

/// A log index that no log ever reaches.
const INDEX_MAX: u64 = u64::MAX - 1;

fn reject(code: ErrorCode, message: impl Into<String>) -> Status {
    status_from_error(v1::Error::new(code, message))
}

fn invalid(message: impl Into<String>) -> Status {
    reject(ErrorCode::InvalidRequest, message)
}

fn stopped(error: &dyn std::error::Error) -> Status {
    reject(ErrorCode::Unavailable, format!("this controller has stopped: {error}"))
}

fn reply<A: Serialize>(body: &A) -> Result<Response<RaftMessage>, Status> {
    let payload = serde_json::to_vec(body).map_err(|error| reject(ErrorCode::Internal, error.to_string()))?;
    Ok(Response::new(raft_message(payload)))
}

impl RaftCalls {
    /// Parses a message and checks that it is for this controller and of its cluster. Returns the sender and
    /// the content.
    fn open_envelope<Q: DeserializeOwned>(&self, request: Request<RaftMessage>) -> Result<(u64, Q), Status> {
        let peer = request.extensions().get::<Peer>().cloned().unwrap_or_default();
        let envelope: Envelope<Q> = serde_json::from_slice(&request.get_ref().payload)
            .map_err(|error| invalid(format!("not a message between controllers: {error}")))?;
        let sender = NodeName::Controller(ControllerId::new(envelope.from));
        peer.check_is(sender).map_err(status_from_error)?;
        if envelope.to != self.me {
            return Err(invalid(format!(
                "this is controller {}, and the message is for controller {}: its address is wrong",
                self.me, envelope.to
            )));
        }
        let image = self.applied.image();
        let known = if image.cluster_id.is_empty() { self.cluster_id.as_deref() } else { Some(&*image.cluster_id) };
        if let Some(known) = known
            && !envelope.cluster.is_empty()
            && envelope.cluster != known
        {
            return Err(invalid(format!(
                "this controller is of cluster {known}, and controller {} is of cluster {}",
                envelope.from, envelope.cluster
            )));
        }
        self.peers.heard_from(envelope.from, envelope.at);
        self.peers.note_feature_level(envelope.from, request.get_ref());
        Ok((envelope.from, envelope.body))
    }

    /// Rejects messages of a leader that may have been replaced, while this controller lacks metadata; see
    /// [`ConfirmedLeadership`].
    async fn check_leader(&self, leader: u64, term: u64) -> Result<(), Status> {
        if !self.eligibility.needs_confirmed_leader() {
            return Ok(());
        }
        if self.leadership.confirm(&self.peers, leader, term, self.call_timeout).await {
            return Ok(());
        }
        let message = format!(
            "controller {} has no metadata, and follows controller {leader} once a majority of the others does so in \
             term {term}",
            self.me
        );
        Err(reject(ErrorCode::Conflict, message))
    }
}

/// Fails if a vote belongs to another controller than the one that has sent it. Its certificate names only the sender.
fn check_vote(from: u64, vote: &Vote) -> Result<(), Status> {
    let owner = vote.leader_id.node_id;
    if owner == from {
        return Ok(());
    }
    let message = format!("controller {from} sends a vote that belongs to controller {owner}");
    Err(reject(ErrorCode::ClusterNotAuthorized, message))
}

/// Checks what openraft assumes about the entries of a leader: the sender was elected, and the log has no gap.
fn check_entries(request: &AppendEntriesRequest<TypeConfig>) -> Result<(), Status> {
    if !request.vote.committed {
        return Err(invalid("entries from a controller that was not elected"));
    }
    let mut previous = request.prev_log_id;
    for entry in &request.entries {
        let expected = previous.map_or(Some(0), |id: LogId| id.index.checked_add(1));
        if Some(entry.log_id.index) != expected || Some(entry.log_id) <= previous {
            let found = entry.log_id;
            return Err(invalid(format!("the log would have a gap: entry {found} does not follow {previous:?}")));
        }
        previous = Some(entry.log_id);
    }
    if request.prev_log_id.is_some_and(|id| id.index >= INDEX_MAX) {
        return Err(invalid("the log position is not valid"));
    }
    Ok(())
}

#[tonic::async_trait]
impl RaftService for RaftCalls {
    async fn append_entries(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (from, request) = self.open_envelope::<AppendEntriesRequest<TypeConfig>>(request)?;
        check_vote(from, &request.vote)?;
        check_entries(&request)?;
        self.check_leader(from, request.vote.leader_id.term).await?;
        self.eligibility.note_leader_commit(request.leader_commit);
        // Raft may be busy with a write.
        if request.vote == self.raft.metrics().borrow_watched().vote {
            self.contact.restart();
        }
        let result = AppendResponse::from(self.raft.append_entries(request).await.map_err(|error| stopped(&error))?);
        if !matches!(result, AppendResponse::HigherVote(_)) {
            self.contact.restart();
            self.appended.restart();
        }
        reply(&result)
    }

    async fn vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (from, request) = self.open_envelope::<VoteRequest<TypeConfig>>(request)?;
        check_vote(from, &request.vote)?;
        self.peers.check_feature_level(from).map_err(status_from_error)?;
        if request.vote.committed {
            return Err(invalid("a vote is asked for by a controller that claims to be elected"));
        }
        if !self.eligibility.may_vote_for(request.last_log_id) {
            let message =
                format!("controller {} has no metadata, and votes once a leader has sent it everything", self.me);
            return Err(reject(ErrorCode::Conflict, message));
        }
        // openraft's lease never ends by itself. It yields to a transfer from the leader that this controller follows.
        let leadership_transfer_from = self.log.newest_vote().filter(|_| self.appended.silence() >= self.lease);
        let request = VoteRequest { leadership_transfer_from, ..request };
        let result = self.raft.vote(request).await.map_err(|error| stopped(&error))?;
        if result.vote_granted {
            // Gives the candidate time to become the leader, before this controller asks for votes itself.
            self.contact.restart();
        }
        reply(&result)
    }

    async fn install_snapshot(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (from, request) = self.open_envelope::<SnapshotChunk>(request)?;
        check_vote(from, &request.vote)?;
        if !request.vote.committed {
            return Err(invalid("a snapshot from a controller that was not elected"));
        }
        self.check_leader(from, request.vote.leader_id.term).await?;
        // A snapshot that ends at an applied index, but in another term, contradicts committed entries.
        let applied = self.raft.data_metrics().borrow_watched().last_applied;
        if let (Some(applied), Some(snapshot)) = (applied, request.meta.last_log_id)
            && snapshot > applied
            && snapshot.index <= applied.index
        {
            return Err(invalid(format!("a snapshot at {snapshot} contradicts what is committed here at {applied}")));
        }
        let mut vote = self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(|error| stopped(&error))?;
        if request.vote >= vote {
            self.contact.restart();
            let leader = request.vote;
            let added = self.snapshot.lock().add(request);
            match added {
                Ok(Some(snapshot)) => {
                    let installed = self.raft.install_full_snapshot(leader, snapshot).await;
                    vote = installed.map_err(|error| stopped(&error))?.vote;
                }
                Ok(None) => {}
                Err(error) => return reply(&Err::<ChunkResponse, _>(error)),
            }
        }
        reply(&Ok::<_, ChunkError>(ChunkResponse { vote }))
    }

    async fn keep_alive(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (from, KeepAliveRequest { vote, delay }) = self.open_envelope(request)?;
        check_vote(from, &vote)?;
        let (writes, now) = (self.log.write_times(), Instant::now());
        if writes.is_stalled(now) {
            return Err(reject(ErrorCode::Unavailable, format!("the disk of controller {} is stalled", self.me)));
        }
        let is_current = self.log.newest_vote().is_none_or(|own| vote.leader_id >= own.leader_id);
        let is_followed = is_current && writes.tolerates(delay, now) && !self.eligibility.needs_confirmed_leader();
        if is_followed {
            self.contact.restart();
        }
        reply(&KeepAliveResponse { is_followed })
    }

    async fn pre_vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (from, request) = self.open_envelope::<PreVoteRequest>(request)?;
        self.peers.check_feature_level(from).map_err(status_from_error)?;
        let (leads, term) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            // A leader that has just restarted may have been replaced meanwhile. It does not count as leading
            // until its quorum has responded.
            let followed = quorum_silence(&metrics) <= self.lease;
            (metrics.state == ServerState::Leader && followed, metrics.current_term)
        };
        tracing::debug!(
            controller = self.me,
            candidate = from,
            leads,
            term,
            asked = request.term,
            "asked for a pre-vote"
        );
        let may_vote =
            self.eligibility.may_vote_for(request.last_log_id) && request.last_log_id >= last_log_id(&self.raft);
        let granted = !leads && self.contact.silence() >= self.lease && may_vote;
        reply(&PreVoteResponse { granted })
    }

    async fn hand_over(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (from, request) = self.open_envelope::<HandOverRequest>(request)?;
        let leader = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.current_leader != Some(from) || metrics.vote.leader_id.term != request.term {
                return Err(invalid(format!("controller {from} does not lead in term {}", request.term)));
            }
            if !metrics.membership_config.voter_ids().any(|id| id == request.successor) {
                return Err(invalid(format!("controller {} does not vote", request.successor)));
            }
            metrics.vote
        };
        // The vote is stored whatever the logs are. It elects nobody, because no candidate gets the response.
        let hand_over = VoteRequest {
            vote: hand_over_vote(&request),
            last_log_id: Some(log_id(u64::MAX, request.successor, INDEX_MAX)),
            leadership_transfer_from: Some(leader),
        };
        self.raft.vote(hand_over).await.map_err(|error| stopped(&error))?;
        if request.successor == self.me && !self.eligibility.is_incomplete() {
            self.raft.trigger().elect(false).await.map_err(|error| stopped(&error))?;
        } else {
            self.contact.restart();
        }
        reply(&HandOverResponse {})
    }

    async fn log_summary(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (_, LogSummaryRequest {}) = self.open_envelope(request)?;
        let applied = self.applied.image().cluster_id.clone();
        let cluster_id =
            if applied.is_empty() { self.eligibility.cluster_id().await.unwrap_or_default() } else { applied };
        reply(&LogSummary { last_log_id: self.log.last_log_id(), cluster_id })
    }

    async fn confirm_leadership(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (_, LeadershipRequest { term }) = self.open_envelope(request)?;
        // This asks the other controllers, and succeeds if a majority responds. The controller that wants the
        // confirmation does not respond, so it does not count.
        let read = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(self.call_timeout);
        let is_followed = self.raft.get_read_log_id(read).await.is_ok();
        reply(&Leadership { is_confirmed: is_followed && self.raft.metrics().borrow_watched().current_term == term })
    }
}

#[cfg(test)]
mod tests {
    use openraft::{Entry, EntryPayload};

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        log_id(term, 1, index)
    }

    fn request(prev: Option<LogId>, entries: &[LogId]) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: prev,
            entries: entries.iter().map(|id| Entry { log_id: *id, payload: EntryPayload::Blank }).collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn entries_with_a_gap_are_rejected() {
        assert!(check_entries(&request(None, &[id(1, 0), id(1, 1), id(2, 2)])).is_ok());
        assert!(check_entries(&request(Some(id(1, 4)), &[id(2, 5)])).is_ok());
        assert!(check_entries(&request(Some(id(1, 4)), &[])).is_ok());
        assert!(check_entries(&request(None, &[id(1, 7)])).is_err());
        assert!(check_entries(&request(Some(id(1, 4)), &[id(1, 6)])).is_err());
        assert!(check_entries(&request(Some(id(2, 4)), &[id(1, 5)])).is_err());
        assert!(check_entries(&request(Some(id(1, u64::MAX)), &[])).is_err());
        let mut candidate = request(None, &[]);
        candidate.vote.committed = false;
        assert!(check_entries(&candidate).is_err());
    }
}
