//! A program that has the certificate of one node, and says that it is another one.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use highwater_env::{Net, channel};
use highwater_proto::internal::broker_message::Message;
use highwater_proto::internal::controller_client::ControllerClient;
use highwater_proto::internal::raft_client::RaftClient;
use highwater_proto::internal::{BrokerMessage, RaftMessage, RegisterBroker};
use highwater_proto::v1;
use highwater_types::{FeatureLevel, HostPort};
use tokio::sync::watch;
use tokio::time::timeout;

use super::sleep_unless_stopped;
use crate::history::{Event, History};

const INTERVAL: Duration = Duration::from_secs(1);
/// A controller may take this long to respond.
const RESPONSE_MAX: Duration = Duration::from_secs(2);
/// The id of a broker that does not exist.
const NEW_BROKER: u32 = 99;

/// A program that speaks for nodes whose certificate it does not have.
pub struct Impostor {
    /// A network that shows the certificate of some broker.
    pub net: Arc<dyn Net>,
    /// The ids and addresses of all controllers, of which there are at least two.
    pub controllers: Vec<(u64, HostPort)>,
    pub history: History,
}

impl Impostor {
    /// The host that the impostor registers. Its certificate must name this host, so that only the id is wrong.
    pub const HOST: &str = "impostor";

    /// Speaks for other nodes until told to stop, or until a controller believes it.
    pub async fn speak_for_others(self, mut stopping: watch::Receiver<bool>) {
        while sleep_unless_stopped(&mut stopping, INTERVAL).await {
            for (index, (to, at)) in self.controllers.iter().enumerate() {
                let (from, _) = self.controllers[(index + 1) % self.controllers.len()];
                let believed = if self.ask_for_vote(from, *to, at).await {
                    format!("controller {from}")
                } else if self.register(at).await {
                    format!("broker {NEW_BROKER}")
                } else {
                    continue;
                };
                let what =
                    format!("controller {to} took a program with the certificate of another node for {believed}");
                return self.history.record(Event::WrongAccess { granted: true, what });
            }
        }
    }

    /// Asks a controller for its vote, in the name of the controller `from`. The term is over, so the vote changes
    /// nothing. Returns whether the controller responds to the query.
    async fn ask_for_vote(&self, from: u64, to: u64, at: &HostPort) -> bool {
        let vote = serde_json::json!({ "leader_id": { "term": 0, "node_id": from }, "committed": false });
        let message =
            serde_json::json!({ "from": from, "to": to, "cluster": "", "body": { "vote": vote, "last_log_id": null } });
        let message = RaftMessage { payload: message.to_string().into(), feature_level: FeatureLevel::SUPPORTED.get() };
        let mut controller = RaftClient::new(channel(&self.net, &at.host, at.port));
        matches!(timeout(RESPONSE_MAX, controller.vote(message)).await, Ok(Ok(_)))
    }

    /// Registers a new broker. Returns whether the controller accepts it.
    async fn register(&self, at: &HostPort) -> bool {
        let endpoint = Some(v1::Endpoint { host: Self::HOST.to_owned(), port: 1 });
        let register = RegisterBroker {
            broker_id: NEW_BROKER,
            incarnation_id: vec![7; 16].into(),
            client_endpoint: endpoint.clone(),
            internal_endpoint: endpoint,
            previous_broker_epoch: -1,
            feature_level: FeatureLevel::SUPPORTED.get(),
            ..RegisterBroker::default()
        };
        let register = BrokerMessage { message: Some(Message::Register(register)) };
        let messages = stream::iter([register]).chain(stream::pending());
        let mut controller = ControllerClient::new(channel(&self.net, &at.host, at.port));
        matches!(timeout(RESPONSE_MAX, controller.broker_session(messages)).await, Ok(Ok(_)))
    }
}
