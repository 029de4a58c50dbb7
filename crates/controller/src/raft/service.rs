//! Responds to Raft's calls from other controllers. openraft trusts the messages that it gets, so this module first
//! rejects those that no correct controller sends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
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

use super::divergence::{AppliedPosition, Divergence};
use super::election::{
    HandOverRequest, HandOverResponse, LeaderContact, PreVoteRequest, PreVoteResponse, hand_over_vote, has_caught_up,
    is_quorum, last_log_id, quorum_silence,
};
use super::keep_alive::{KeepAliveRequest, KeepAliveResponse};
use super::leadership::{ConfirmedLeadership, Leadership, LeadershipRequest};
use super::network::{Envelope, Peers, raft_message};
use super::peer::AppendResponse;
use super::snapshot_transfer::{ChunkError, ChunkResponse, IncomingSnapshot, SnapshotChunk};
use super::witnesses::{Assurance, Witnesses};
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
    pub witnesses: Witnesses,
    /// The term whose leader this controller has voted for or checked since it started. 0: none.
    pub trusted_term: AtomicU64,
    pub divergence: Arc<Divergence>,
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
        self.check_envelope(request).map(|envelope| (envelope.from, envelope.body))
    }

    /// Like [`Self::open_envelope`], but returns the whole envelope.
    fn check_envelope<Q: DeserializeOwned>(&self, request: Request<RaftMessage>) -> Result<Envelope<Q>, Status> {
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
        self.peers.heard_from(envelope.from, envelope.at.clone());
        self.peers.note_feature_level(envelope.from, request.get_ref());
        Ok(envelope)
    }

    /// Rejects messages of a leader with another history, and stops Raft if the quorum has that history; see
    /// [`Divergence`]. `contradicts_log`: the entries of the message do not fit the committed ones.
    async fn check_history(&self, vote: Vote, applied: AppliedPosition, contradicts_log: bool) -> Result<(), Status> {
        let image = self.applied.image();
        if contradicts_log || applied.contradicts(&image) {
            self.divergence.note_contradiction(vote);
        } else if !self.divergence.has_contradicted(vote) {
            return Ok(());
        }
        let leader = vote.leader_id.node_id;
        if self.leadership.confirm(&self.peers, leader, vote.leader_id.term, self.call_timeout).await {
            self.divergence.note_outvoted(image.version, leader);
            let _ = self.raft.shutdown().await;
        } else {
            self.divergence.report_undecided(leader);
        }
        let message = format!("the metadata of controller {} has diverged from that of controller {leader}", self.me);
        Err(reject(ErrorCode::Conflict, message))
    }

    /// Returns whether this controller may have followed a later leader than that of `vote`, and forgotten it.
    fn doubts(&self, vote: Vote) -> bool {
        vote.committed
            && self.witnesses.assurance() != Assurance::CaughtUp
            && self.trusted_term.load(Ordering::Acquire) != vote.leader_id.term
            && !self.log.has_later_vote_than(vote)
    }

    /// Rejects messages of a leader that this controller doubts, unless a majority follows it, or its log has all that
    /// the [brokers](Witnesses) have seen. A leader without a majority sends its brokers away, so they call here.
    async fn check_doubted_leader(&self, leader: u64, term: u64) -> Result<(), Status> {
        let has_heard_brokers = self.witnesses.assurance() >= Assurance::BrokersHeard;
        let request = LogSummaryRequest { missing: self.witnesses.missing() };
        if let Some(node) = self.peers.stated_address(leader)
            && let Ok(summary) = self.peers.log_summary(leader, &node, request, self.call_timeout).await
            && (!summary.lacks_quorum || (has_heard_brokers && !summary.lacks_metadata))
        {
            self.trusted_term.store(term, Ordering::Release);
            return Ok(());
        }
        let message = format!(
            "controller {} has restarted, and follows controller {leader} once a majority does so in term {term}, or \
             once brokers have confirmed that its log has their metadata",
            self.me
        );
        Err(reject(ErrorCode::Conflict, message))
    }

    /// Rejects messages of a leader that may have been replaced, while this controller lacks metadata or can't be sure
    /// of it; see [`ConfirmedLeadership`].
    async fn check_leader(&self, vote: Vote) -> Result<(), Status> {
        let (leader, term) = (vote.leader_id.node_id, vote.leader_id.term);
        if !self.eligibility.needs_confirmed_leader() {
            return if self.doubts(vote) { self.check_doubted_leader(leader, term).await } else { Ok(()) };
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
        let Envelope { from, applied, body: request, .. } =
            self.check_envelope::<AppendEntriesRequest<TypeConfig>>(request)?;
        check_vote(from, &request.vote)?;
        check_entries(&request)?;
        let contradicts_log =
            self.log.is_contradicted_by(request.vote, request.leader_commit, request.prev_log_id, &request.entries);
        self.check_history(request.vote, applied, contradicts_log).await?;
        self.check_leader(request.vote).await?;
        if !self.log.has_later_vote_than(request.vote) {
            self.eligibility.note_leader_commit(request.leader_commit);
        }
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
        let term = request.vote.leader_id.term;
        let result = self.raft.vote(request).await.map_err(|error| stopped(&error))?;
        if result.vote_granted {
            self.trusted_term.store(term, Ordering::Release);
            // Gives the candidate time to become the leader, before this controller asks for votes itself.
            self.contact.restart();
        }
        reply(&result)
    }

    async fn install_snapshot(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let Envelope { from, applied, body: request, .. } = self.check_envelope::<SnapshotChunk>(request)?;
        check_vote(from, &request.vote)?;
        if !request.vote.committed {
            return Err(invalid("a snapshot from a controller that was not elected"));
        }
        let contradicts_log = self.log.is_contradicted_by(request.vote, request.meta.last_log_id, None, &[]);
        self.check_history(request.vote, applied, contradicts_log).await?;
        self.check_leader(request.vote).await?;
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
        let is_rejected =
            self.eligibility.needs_confirmed_leader() || self.doubts(vote) || self.divergence.has_contradicted(vote);
        let is_followed = !self.log.has_later_vote_than(vote) && writes.tolerates(delay, now) && !is_rejected;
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
        let has_newer_log = last_log_id(&self.raft) > request.last_log_id;
        let may_vote = self.eligibility.may_vote_for(request.last_log_id) && !has_newer_log;
        let granted = !leads && self.contact.silence() >= self.lease && may_vote;
        reply(&PreVoteResponse {
            granted,
            is_ahead: Some(has_newer_log && !self.eligibility.is_incomplete()),
            assurance: self.witnesses.assurance(),
            missing: self.witnesses.missing(),
        })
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
            if has_caught_up(&self.eligibility, &metrics) {
                self.witnesses.note_caught_up();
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
        // This election has no pre-vote, in which the brokers would be heard.
        let is_sure = !self.eligibility.is_incomplete() && self.witnesses.assurance() == Assurance::CaughtUp;
        if request.successor == self.me && is_sure {
            self.raft.trigger().elect(false).await.map_err(|error| stopped(&error))?;
        } else {
            self.contact.restart();
        }
        reply(&HandOverResponse {})
    }

    async fn log_summary(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (_, LogSummaryRequest { missing }) = self.open_envelope(request)?;
        if let Some(testimony) = missing {
            self.witnesses.note(testimony);
        }
        let applied = self.applied.image().cluster_id.clone();
        let cluster_id =
            if applied.is_empty() { self.eligibility.cluster_id().await.unwrap_or_default() } else { applied };
        let now = self.raft.metrics().borrow_watched().clone();
        let is_followed = quorum_silence(&now) <= self.lease
            || is_quorum(now.membership_config.membership(), &self.peers.followers_within(self.lease));
        reply(&LogSummary {
            last_log_id: self.log.last_log_id(),
            cluster_id,
            lacks_quorum: now.state != ServerState::Leader || !is_followed,
            lacks_metadata: self.witnesses.missing().is_some(),
        })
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
