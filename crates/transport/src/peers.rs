//! gRPC channels to other nodes. Each endpoint has one channel, which all callers share.

use highwater_types::HostPort;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_env::Net;
use tonic::transport::Channel;

/// Opens a channel at its first use, and keeps it. Channels reconnect by themselves.
#[derive(Clone)]
pub struct Peers {
    net: Arc<dyn Net>,
    channels: Arc<Mutex<BTreeMap<ChannelKey, Channel>>>,
}

/// Host, port, and the number of the channel among those to that port.
type ChannelKey = (String, u16, u32);

/// Number of channels to keep. Clusters need fewer; the limit removes channels to ports that restarted nodes
/// have left.
const CHANNELS_MAX: usize = 1024;

impl Peers {
    pub fn new(net: Arc<dyn Net>) -> Self {
        Self { net, channels: Arc::default() }
    }

    /// Returns the channel to `endpoint`. Does not wait: the channel connects at its first use.
    pub fn channel(&self, endpoint: &HostPort) -> Channel {
        self.numbered_channel(endpoint, 0)
    }

    /// Returns one of several channels to `endpoint`, each with a connection of its own. Number 0 is [`Self::channel`].
    pub fn numbered_channel(&self, endpoint: &HostPort, number: u32) -> Channel {
        let mut channels = self.channels.lock();
        let key = (endpoint.host.clone(), endpoint.port, number);
        if let Some(channel) = channels.get(&key) {
            return channel.clone();
        }
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        let channel = highwater_env::node_channel(&self.net, &endpoint.host, endpoint.port);
        channels.insert(key, channel.clone());
        channel
    }
}
