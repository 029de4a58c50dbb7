//! Sends every request of both protocols without its permissions, with them, and with a denial of each.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_client::{ErrorCode, Permission};
use highwater_proto::v1;
use highwater_proto::v1::coordinator_client::CoordinatorClient;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};
use tokio::time::{sleep, timeout};

use super::{GROUP, GuardedCluster, Requirement, Target, grpc_requests, kafka_requests};
use crate::common::{SOON, TOPIC};

/// The name of a topic that does not exist.
const MISSING_TOPIC: &str = "missing";

/// The errors for missing permissions, with their numbers in Kafka's protocol.
const REJECTIONS: [(ErrorCode, i16); 4] = [
    (ErrorCode::TopicNotAuthorized, 29),
    (ErrorCode::GroupNotAuthorized, 30),
    (ErrorCode::ClusterNotAuthorized, 31),
    (ErrorCode::TransactionalIdNotAuthorized, 53),
];

/// A request of one of the protocols.
pub(super) struct Request {
    /// The name of Kafka's API, as in `JoinGroup`, or of the gRPC method, as in `join_group`.
    pub api: String,
    /// Sends the request, and returns the `Debug` text of the response.
    pub send: Box<dyn Fn(Target) -> BoxFuture<'static, String>>,
}

/// A row of the table.
pub(super) enum Row {
    /// The request is denied without these permissions. The error is that of the first one that the client lacks.
    Needs(Vec<Requirement>, Request),
    /// This permission alone allows the request, as an alternative to the permissions in the request's `Needs` row.
    AllowedBy(Requirement, Request),
    /// With the permissions in the list, the request is not rejected. Its response has the text only with the further
    /// permission.
    Shows(Vec<Requirement>, Requirement, &'static str, Request),
}

impl Request {
    pub fn needs(self, permissions: &[Requirement]) -> Row {
        Row::Needs(permissions.to_vec(), self)
    }

    pub fn allowed_by(self, permission: Requirement) -> Row {
        Row::AllowedBy(permission, self)
    }

    pub fn shows(self, needed: &[Requirement], further: Requirement, text: &'static str) -> Row {
        Row::Shows(needed.to_vec(), further, text, self)
    }

    async fn respond(&self, target: Target) -> String {
        timeout(SOON, (self.send)(target)).await.unwrap_or_else(|_| panic!("{} has no response", self.api))
    }
}

/// Returns the errors for missing permissions that a response has, at any depth.
pub(super) fn rejections(response: &str) -> Vec<ErrorCode> {
    // Removes `topic_config_error_code`, which is not a rejection of the request, and ends each number with a comma.
    let response = response.replace("topic_config_error_code", "").replace(" }", ",");
    let has = |(code, number): &(ErrorCode, i16)| {
        response.contains(&format!("code: {code:?}")) || response.contains(&format!("error_code: {number},"))
    };
    REJECTIONS.into_iter().filter(has).map(|(code, _)| code).collect()
}

/// Runs rows, and collects what is wrong, so that one run shows all of it.
struct TableRun {
    guarded: GuardedCluster,
    failures: Vec<String>,
}

impl TableRun {
    /// Sends a request, and returns the response. It must have the error of the permission that the client `lacks`.
    async fn expect(&mut self, request: &Request, state: &str, lacks: Option<Requirement>) -> String {
        let response = request.respond(self.guarded.target.clone()).await;
        if rejections(&response) != Vec::from_iter(lacks.map(Requirement::error)) {
            self.failures.push(format!("{} {state}: {response}", request.api));
        }
        self.guarded.create_topic_if_missing().await;
        response
    }

    /// Checks that the response to a client without permissions on topics does not show whether a topic exists.
    async fn expect_same_for_missing_topic(&mut self, request: &Request) {
        for index in [0, -1] {
            let target = Target { index, ..self.guarded.target.clone() };
            let existing = request.respond(target.clone()).await;
            let missing = request.respond(Target { topic: MISSING_TOPIC, ..target }).await;
            if existing != missing.replace(MISSING_TOPIC, TOPIC) {
                self.failures.push(format!("{} shows that a topic exists: {existing}, but {missing}", request.api));
            }
        }
    }

    /// Checks requests that need the same permissions.
    async fn check_needs(&mut self, permissions: &[Requirement], requests: &[&Request]) {
        for permission in permissions {
            for request in requests {
                self.expect(request, &format!("without {permission:?}"), Some(*permission)).await;
                self.expect_same_for_missing_topic(request).await;
            }
            self.guarded.add_acl(Permission::Allow, *permission).await;
        }
        for permission in permissions {
            self.guarded.add_acl(Permission::Deny, *permission).await;
            for request in requests {
                self.expect(request, &format!("with a denial of {permission:?}"), Some(*permission)).await;
            }
            self.guarded.delete_acls(Some(Permission::Deny)).await;
        }
        for request in requests {
            self.expect(request, &format!("with {permissions:?}"), None).await;
        }
        self.guarded.delete_acls(None).await;
    }

    async fn check_shows(&mut self, needed: &[Requirement], further: Requirement, text: &str, request: &Request) {
        for required in needed {
            self.guarded.add_acl(Permission::Allow, *required).await;
        }
        for permission in [None, Some(Permission::Allow), Some(Permission::Deny)] {
            if let Some(permission) = permission {
                self.guarded.add_acl(permission, further).await;
            }
            let state = format!("with {permission:?} for {further:?}");
            let response = self.expect(request, &state, None).await;
            if response.contains(text) != (permission == Some(Permission::Allow)) {
                self.failures.push(format!("{} {state} is wrong about {text:?}: {response}", request.api));
            }
        }
        self.guarded.delete_acls(None).await;
    }
}

/// Repeats a call while the broker says that it can be retried.
pub(super) async fn call_until_ready<T, F>(call: impl Fn() -> F) -> T
where
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    let responded = async {
        loop {
            match call().await {
                Ok(response) => return response.into_inner(),
                Err(status) => assert!(highwater_proto::error_from_status(&status).retriable, "{status}"),
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, responded).await.expect("the broker is ready")
}

/// Creates the group and the transactional id. Afterwards their coordinators are ready.
async fn create_group_and_transactional_id(target: &Target) {
    let client = || CoordinatorClient::new(target.admin_channel.clone());
    for kind in [v1::CoordinatorKind::Group, v1::CoordinatorKind::Transaction] {
        let find = v1::FindCoordinatorRequest { kind: kind.into(), key: GROUP.to_owned() };
        call_until_ready(|| async { client().find_coordinator(find.clone()).await }).await;
    }
    call_until_ready(|| async { client().commit_offsets(grpc_requests::commit(target)).await }).await;
    grpc_requests::new_producer(target).await;
    call_until_ready(|| async { client().list_groups(v1::ListGroupsRequest {}).await }).await;
    call_until_ready(|| async { client().list_transactions(v1::ListTransactionsRequest {}).await }).await;
}

/// Returns the names of all APIs that the broker lists, and of all methods in the .proto files for clients.
async fn all_apis(target: &Target) -> BTreeSet<String> {
    let listed = target.kafka().await.call(0, &ApiVersionsRequest::default()).await.api_keys;
    let name = |key: i16| format!("{:?}", ApiKey::try_from(key).expect("a known API"));
    let mut apis: BTreeSet<String> = listed.iter().map(|api| name(api.api_key)).collect();
    let snake_case = |name: &str| {
        let letter = |letter: char| {
            if letter.is_uppercase() { format!("_{}", letter.to_lowercase()) } else { letter.to_string() }
        };
        name.chars().map(letter).collect::<String>().split_off(1)
    };
    for file in
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/highwater/v1")).expect("a directory")
    {
        let text = std::fs::read_to_string(file.expect("a file").path()).expect("text");
        let methods = text.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split_once('('));
        apis.extend(methods.map(|(name, _)| snake_case(name)));
    }
    apis
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_request_of_both_protocols_needs_exactly_its_permissions() {
    let guarded = GuardedCluster::start("protocols = \"DEFAULT:SSL\"").await;
    let rows: Vec<Row> = kafka_requests::rows().into_iter().chain(grpc_requests::rows()).collect();
    let api = |(Row::Needs(_, it) | Row::AllowedBy(_, it) | Row::Shows(.., it)): &Row| it.api.clone();
    let tested = rows.iter().map(api).collect();
    let untested: Vec<String> = all_apis(&guarded.target).await.difference(&tested).cloned().collect();
    assert!(untested.is_empty(), "add rows that say which permissions these need: {untested:?}");

    create_group_and_transactional_id(&guarded.target).await;
    let mut run = TableRun { guarded, failures: Vec::new() };
    // Requests with the same permissions share the changes of ACLs, which take most of the time.
    let mut by_permissions: Vec<(&[Requirement], Vec<&Request>)> = Vec::new();
    for row in &rows {
        match row {
            Row::Shows(needed, further, text, request) => run.check_shows(needed, *further, text, request).await,
            Row::AllowedBy(..) => {}
            Row::Needs(permissions, request) => match by_permissions.iter_mut().find(|(same, _)| same == permissions) {
                Some((_, requests)) => requests.push(request),
                None => by_permissions.push((permissions, vec![request])),
            },
        }
    }
    for (permissions, requests) in by_permissions {
        run.check_needs(permissions, &requests).await;
    }
    // These come last, because one of them deletes the topic with the offsets that other rows look for.
    for row in &rows {
        if let Row::AllowedBy(permission, request) = row {
            run.guarded.add_acl(Permission::Allow, *permission).await;
            run.expect(request, &format!("with {permission:?}"), None).await;
            run.guarded.delete_acls(None).await;
        }
    }
    assert!(run.failures.is_empty(), "{}", run.failures.join("\n\n"));
}
