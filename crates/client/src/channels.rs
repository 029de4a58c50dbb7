//! The connections of one client to the brokers.
//!
//! A broker serves a bounded number of HTTP/2 streams on one connection (256 by default). A request above that number
//! waits, without an error, until another stream ends. Streams that stay open could so block all other requests.
//!
//! **Invariant**: no connection has more than [`LASTING_STREAMS_MAX`] streams that stay open. So the first connection,
//! which also carries the short calls, always has room for them.
//!
//! Example: 250 producers write to broker 1. Their produce streams are spread over three connections: 100, 100 and 50.
//! A metadata call uses the first connection.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_types::{BrokerId, HostPort};

use crate::connector::{BrokerChannel, Connector};
use crate::metadata::ClusterMetadata;

/// The most streams that stay open on one connection. `highwater config check` rejects a broker's stream limit that is
/// close to it.
const LASTING_STREAMS_MAX: usize = 100;

/// The connections to all brokers.
#[derive(Default)]
pub(crate) struct Channels {
    brokers: Mutex<BTreeMap<BrokerId, Connections>>,
}

/// The connections to one broker.
struct Connections {
    address: HostPort,
    first: Connection,
    /// Further connections, which carry only streams that stay open.
    stream_only: Vec<Connection>,
}

struct Connection {
    channel: BrokerChannel,
    /// Counts the streams that stay open: each of them holds a clone.
    streams: Arc<()>,
}

/// A connection for one stream that stays open. The stream's slot on the connection is taken until this is dropped.
pub(crate) struct StreamChannel {
    pub channel: BrokerChannel,
    _stream: Arc<()>,
}

impl Connection {
    fn new(connector: &Connector, broker: BrokerId, address: &HostPort) -> Self {
        Self { channel: connector.broker_channel(broker, address), streams: Arc::default() }
    }

    fn has_room(&self) -> bool {
        Arc::strong_count(&self.streams) <= LASTING_STREAMS_MAX
    }

    /// Takes a place for a stream that stays open.
    fn add_stream(&self) -> StreamChannel {
        StreamChannel { channel: self.channel.tracking(), _stream: Arc::clone(&self.streams) }
    }

    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.streams) == 1
    }
}

impl Channels {
    /// Returns the connection for short calls. It connects when it is first used. `None` if the metadata has no such
    /// broker.
    pub fn for_call(&self, connector: &Connector, image: &ClusterMetadata, broker: BrokerId) -> Option<BrokerChannel> {
        self.with_connections(connector, image, broker, |connections| connections.first.channel.clone())
    }

    /// Returns a connection for a stream that stays open. `None` if the metadata has no such broker.
    pub fn for_stream(
        &self,
        connector: &Connector,
        image: &ClusterMetadata,
        broker: BrokerId,
    ) -> Option<StreamChannel> {
        self.with_connections(connector, image, broker, |connections| {
            let all = std::iter::once(&connections.first).chain(&connections.stream_only);
            let found = all.enumerate().find(|(_, connection)| connection.has_room());
            if let Some((index, connection)) = found {
                let stream = connection.add_stream();
                // This connection has room, so the unused connections after it are closed.
                while connections.stream_only.len() > index
                    && connections.stream_only.last().is_some_and(Connection::is_idle)
                {
                    connections.stream_only.pop();
                }
                return stream;
            }
            let another = Connection::new(connector, broker, &connections.address);
            let stream = another.add_stream();
            connections.stream_only.push(another);
            stream
        })
    }

    /// Forgets all connections. Open streams keep theirs.
    pub fn clear(&self) {
        self.brokers.lock().clear();
    }

    /// Runs `action` on the connections to `broker`. Replaces them first if the broker's address has changed.
    fn with_connections<T>(
        &self,
        connector: &Connector,
        image: &ClusterMetadata,
        broker: BrokerId,
        action: impl FnOnce(&mut Connections) -> T,
    ) -> Option<T> {
        let address = &image.broker(broker)?.address;
        let mut brokers = self.brokers.lock();
        let connect = || Connections {
            address: address.clone(),
            first: Connection::new(connector, broker, address),
            stream_only: Vec::new(),
        };
        let connections = brokers.entry(broker).or_insert_with(connect);
        if connections.address != *address {
            *connections = connect();
        }
        Some(action(connections))
    }
}
