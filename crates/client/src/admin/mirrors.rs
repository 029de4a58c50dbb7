//! Mirrors, which copy topics and groups from another cluster, the source. The brokers call the source, so the client
//! needs no access to it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_proto::v1::mirrors_client::MirrorsClient;
use highwater_proto::{MESSAGE_SIZE_MAX, v1};
use highwater_security::Acl;
use highwater_types::{ErrorCode, Outcome, PartitionId};
use highwater_views::{MirrorLoss, MirrorPlan, MirrorStatus, MirrorVerification};
use tonic::{Response, Status};

use super::access::unreadable;
use super::is_not_applied;
use crate::call::call_any_broker_with;
use crate::connector::BrokerChannel;
use crate::deadline::from_now;
use crate::setters::setters;
use crate::{Admin, AdminError};

/// The timeout of an attempt during which brokers call the source, perhaps for each of its topics and groups.
const SOURCE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout of a cut-over for which none is given.
const CUT_OVER_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of times that the comparison of a partition gets a full request timeout for its retries.
const VERIFY_ROUNDS_MAX: usize = 3;

/// A mirror to be created by [`Admin::create_mirror`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct NewMirror {
    /// The mirror's name. The source's address is in the file `NAME.toml` in the brokers' `mirror.sources_dir`.
    pub name: String,
    /// A regular expression (RE2) for the whole names of topics. Empty: all topics.
    pub topics: String,
    /// Topics that match this expression are left out on purpose, and are not reported as a loss. Empty: none.
    pub exclude: String,
    /// The same as `topics`, for groups and queues.
    pub groups: String,
    /// The replication factor of the topics here. 0: the cluster's default.
    pub replication_factor: u32,
    /// The maximum rate at which each broker fetches from the source. `None`: no limit.
    pub bytes_per_second_max: Option<u64>,
    /// The source has taken over from this cluster. Topics that exist here continue with its records.
    pub adopt: bool,
    /// Returns the same result, and changes nothing.
    pub validate_only: bool,
}

impl NewMirror {
    /// Describes a mirror of all topics and groups.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

setters!(NewMirror {
    topics: String,
    exclude: String,
    groups: String,
    replication_factor: u32,
    bytes_per_second_max: Option<u64>,
    adopt: bool,
    validate_only: bool,
});

/// The new patterns for [`Admin::alter_mirror`]. [`NewMirror`] describes them. `None` keeps a pattern.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct MirrorAlteration {
    /// Selects the topics.
    pub topics: Option<String>,
    /// Leaves some of these out.
    pub exclude: Option<String>,
    /// Selects the groups and queues.
    pub groups: Option<String>,
}

setters!(MirrorAlteration { topics: Option<String>, exclude: Option<String>, groups: Option<String> });

/// The options of [`Admin::cut_over_mirror`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct CutOverOptions {
    /// The topics to promote. Empty: all that are not promoted.
    pub topics: Vec<String>,
    /// Creates no ACL that denies writes at the source. Records are then lost unless all producers have left the
    /// source.
    pub skip_fence: bool,
    /// Cuts over even if the source has received records in the last 10 s.
    pub force: bool,
    /// Cuts over although that loses something. See [`MirrorStatus::losses_of`].
    pub accept_loss: bool,
    /// The time after which the topics follow the source again, at most an hour. `None`: 60 s.
    pub timeout: Option<Duration>,
}

setters!(CutOverOptions {
    topics: Vec<String>, skip_fence: bool, force: bool, accept_loss: bool, timeout: Option<Duration>
});

impl Admin {
    /// Creates a mirror, and returns what it copies and what it does not. Each broker tries the source first, which can
    /// take a minute.
    ///
    /// This and the other requests about mirrors need the permission `Alter` on the cluster, unless they say otherwise.
    pub async fn create_mirror(&self, mirror: NewMirror) -> Result<MirrorPlan, AdminError> {
        let what = format!("create mirror {:?}", mirror.name);
        let request = &v1::CreateMirrorRequest {
            name: mirror.name,
            topic_pattern: mirror.topics,
            exclude_pattern: mirror.exclude,
            group_pattern: mirror.groups,
            replication_factor: mirror.replication_factor,
            bytes_per_second_max: mirror.bytes_per_second_max,
            adopt: mirror.adopt,
            validate_only: mirror.validate_only,
        };
        let send = |channel| async move { mirrors_client(channel).create_mirror(request.clone()).await };
        let plan = if request.validate_only {
            self.call_slow_read_only(&what, SOURCE_ATTEMPT_TIMEOUT, send).await
        } else {
            self.call_slow_change(&what, send).await
        };
        plan.map(MirrorPlan::from)
    }

    /// Returns the status of all mirrors. Needs the permission `Describe` on the cluster.
    pub async fn list_mirrors(&self) -> Result<Vec<MirrorStatus>, AdminError> {
        self.describe_mirrors("list mirrors", None).await
    }

    /// Returns the status of a mirror. Needs the permission `Describe` on the cluster.
    pub async fn describe_mirror(&self, name: &str) -> Result<MirrorStatus, AdminError> {
        let what = format!("describe mirror {name:?}");
        let found = self.describe_mirrors(&what, Some(name.to_owned())).await?.pop();
        found.ok_or_else(|| AdminError::new(what, ErrorCode::InvalidRequest, format!("unknown mirror {name:?}")))
    }

    async fn describe_mirrors(&self, what: &str, name: Option<String>) -> Result<Vec<MirrorStatus>, AdminError> {
        let request = &v1::DescribeMirrorsRequest { name };
        let send = |channel| async move { mirrors_client(channel).describe_mirrors(request.clone()).await };
        Ok(self.call_read_only(what, send).await?.mirrors.into_iter().map(MirrorStatus::from).collect())
    }

    /// Changes which topics and groups a mirror copies. Topics that it has already stay in it until they are deleted.
    pub async fn alter_mirror(&self, name: &str, alteration: MirrorAlteration) -> Result<(), AdminError> {
        let request = &v1::AlterMirrorRequest {
            name: name.to_owned(),
            topic_pattern: alteration.topics,
            exclude_pattern: alteration.exclude,
            group_pattern: alteration.groups,
        };
        let send = |channel| async move { mirrors_client(channel).alter_mirror(request.clone()).await };
        self.call_repeatable(&format!("alter mirror {name:?}"), send).await.map(drop)
    }

    /// Limits the bytes that each broker fetches from the source in a second. `None` removes the limit.
    pub async fn set_mirror_rate(&self, name: &str, bytes_per_second_max: Option<u64>) -> Result<(), AdminError> {
        let request = &v1::SetMirrorRateRequest { name: name.to_owned(), bytes_per_second_max };
        let send = |channel| async move { mirrors_client(channel).set_mirror_rate(request.clone()).await };
        self.call_repeatable(&format!("throttle mirror {name:?}"), send).await.map(drop)
    }

    /// Fences the source, and promotes topics once they have all its records. Returns the status after that.
    ///
    /// The cut-over goes on if this call is cancelled, and another call waits for the same one.
    pub async fn cut_over_mirror(&self, name: &str, options: CutOverOptions) -> Result<MirrorStatus, AdminError> {
        let what = format!("cut over mirror {name:?}");
        let timeout = options.timeout.unwrap_or(CUT_OVER_TIMEOUT);
        let request = &v1::CutOverMirrorRequest {
            name: name.to_owned(),
            topics: options.topics,
            skip_fence: options.skip_fence,
            force: options.force,
            accept_loss: options.accept_loss,
            timeout_ms: Some(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)),
        };
        let send = |channel| async move { mirrors_client(channel).cut_over_mirror(request.clone()).await };
        let may_be_applied = AtomicBool::new(false);
        let may_retry = |error: &AdminError| {
            may_be_applied.fetch_or(!is_not_applied(error), Ordering::Relaxed);
            true
        };
        // The broker that waits may die at any time of the cut-over, and then another one is asked.
        let deadline = from_now(timeout.saturating_add(self.client.request_timeout));
        let attempt_deadline = || from_now(timeout.saturating_add(SOURCE_ATTEMPT_TIMEOUT));
        match call_any_broker_with(&self.client, &what, deadline, attempt_deadline, send, may_retry).await {
            Ok(response) => required(&what, response.status),
            Err(error) if may_be_applied.load(Ordering::Relaxed) => {
                Err(AdminError { outcome: Outcome::Unknown, ..error })
            }
            Err(error) => Err(error),
        }
    }

    /// Promotes topics as they are, without a call to the source. They never get the records that were not copied yet.
    /// Without `topics`, promotes all, and admits the members of all groups. Returns the status just before the last
    /// attempt.
    ///
    /// Fails if the mirror knows of a loss, unless `accept_loss` is set. See [`MirrorStatus::losses_of`].
    pub async fn fail_over_mirror(
        &self,
        name: &str,
        topics: &[String],
        accept_loss: bool,
    ) -> Result<MirrorStatus, AdminError> {
        let what = format!("fail over mirror {name:?}");
        let request = &v1::FailOverMirrorRequest { name: name.to_owned(), topics: topics.to_vec(), accept_loss };
        let send = |channel| async move { mirrors_client(channel).fail_over_mirror(request.clone()).await };
        required(&what, self.call_repeatable(&what, send).await?.status)
    }

    /// Deletes topics that are not promoted, and copies them again. Deletes nothing unless the source has all of them.
    pub async fn restart_mirror(&self, name: &str, topics: &[String]) -> Result<(), AdminError> {
        let request = &v1::RestartMirrorRequest { name: name.to_owned(), topics: topics.to_vec() };
        let send = |channel| async move { mirrors_client(channel).restart_mirror(request.clone()).await };
        self.call_slow_change(&format!("restart topics of mirror {name:?}"), send).await.map(drop)
    }

    /// Deletes a mirror. Its promoted topics stay. Fails if it has other topics, unless `delete_topics` is set.
    ///
    /// Also fails if the mirror knows of a loss, unless `accept_loss` is set. Returns the losses that were accepted.
    pub async fn delete_mirror(
        &self,
        name: &str,
        delete_topics: bool,
        accept_loss: bool,
    ) -> Result<Vec<MirrorLoss>, AdminError> {
        let request = &v1::DeleteMirrorRequest { name: name.to_owned(), delete_topics, accept_loss };
        let send = |channel| async move { mirrors_client(channel).delete_mirror(request.clone()).await };
        let deleted = self.call_slow_change(&format!("delete mirror {name:?}"), send).await?;
        Ok(deleted.losses.into_iter().map(Into::into).collect())
    }

    /// Returns the source's ACLs that the applications of the mirrored topics and groups need. Creates none.
    /// [`create_acls`](Self::create_acls) rejects those that fail [`Acl::check`].
    pub async fn describe_source_acls(&self, name: &str) -> Result<Vec<Acl>, AdminError> {
        let what = format!("list the ACLs at the source of mirror {name:?}");
        let request = &v1::DescribeSourceAclsRequest { name: name.to_owned() };
        let send = |channel| async move { mirrors_client(channel).describe_source_acls(request.clone()).await };
        let found = self.call_slow_read_only(&what, SOURCE_ATTEMPT_TIMEOUT, send).await?;
        found.acls.into_iter().map(|acl| acl.try_into().map_err(|error| unreadable(&what, &error))).collect()
    }

    /// Compares the records of a partition with the source's. Its leader reads both logs, so the call has no timeout.
    /// It begins again if the leader changes.
    pub async fn verify_mirror_partition(
        &self,
        name: &str,
        topic: &str,
        partition: PartitionId,
    ) -> Result<MirrorVerification, AdminError> {
        let what = format!("verify {topic}-{partition}");
        let request = &v1::VerifyMirrorPartitionRequest {
            name: name.to_owned(),
            topic: topic.to_owned(),
            partition: partition.get(),
        };
        let send = |channel| async move { mirrors_client(channel).verify_mirror_partition(request.clone()).await };
        let mut rounds = 1;
        loop {
            match self.call_slow_read_only(&what, Duration::MAX, send).await {
                // An attempt that fails after minutes has left no time for retries.
                Err(error) if error.is_retriable() && rounds < VERIFY_ROUNDS_MAX => rounds += 1,
                result => return required(&what, result?.verification),
            }
        }
    }

    /// Compares the offsets of the mirror's groups with the source's.
    pub async fn verify_mirror_groups(&self, name: &str) -> Result<MirrorVerification, AdminError> {
        let what = format!("verify the groups of mirror {name:?}");
        let request = &v1::VerifyMirrorGroupsRequest { name: name.to_owned() };
        let send = |channel| async move { mirrors_client(channel).verify_mirror_groups(request.clone()).await };
        required(&what, self.call_slow_read_only(&what, SOURCE_ATTEMPT_TIMEOUT, send).await?.verification)
    }

    /// Sends a request that changes nothing. No attempt begins after the request timeout, but one may end after it.
    async fn call_slow_read_only<T, Reply: Future<Output = Result<Response<T>, Status>>>(
        &self,
        what: &str,
        attempt_timeout: Duration,
        send: impl Fn(BrokerChannel) -> Reply,
    ) -> Result<T, AdminError> {
        let response =
            call_any_broker_with(&self.client, what, self.deadline(), || from_now(attempt_timeout), send, |_| true);
        response.await.map_err(AdminError::without_effect)
    }

    /// Sends a request for which brokers call the source, and which must not be repeated if it may have taken effect.
    async fn call_slow_change<T, Reply: Future<Output = Result<Response<T>, Status>>>(
        &self,
        what: &str,
        send: impl Fn(BrokerChannel) -> Reply,
    ) -> Result<T, AdminError> {
        let attempt_deadline = || from_now(SOURCE_ATTEMPT_TIMEOUT);
        call_any_broker_with(&self.client, what, self.deadline(), attempt_deadline, send, is_not_applied).await
    }
}

fn mirrors_client(channel: BrokerChannel) -> MirrorsClient<BrokerChannel> {
    MirrorsClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

/// Converts the field that has a response's result.
fn required<View>(what: &str, field: Option<impl Into<View>>) -> Result<View, AdminError> {
    field
        .map(Into::into)
        .ok_or_else(|| AdminError::new(what, ErrorCode::Internal, "the broker's response has no result"))
}
