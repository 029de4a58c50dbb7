//! Keeps passwords and tokens on this machine where connections are not encrypted.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;

use crate::net::look_up;
use crate::{BoxedIo, Listener, ListenerRole, Net, TlsRejection};

/// A network that connects only to loopback addresses.
struct LoopbackOnly {
    net: Arc<dyn Net>,
    advice: &'static str,
}

/// Returns a network for a client that sends a password or a token. If `net` does not encrypt, a connection to another
/// machine fails with a [`TlsRejection`] that ends with `advice`. A broker would reject the secret too, but others
/// could have read it by then.
///
/// Each connection is checked, because the addresses of most brokers come from the cluster.
pub fn for_secrets(net: Arc<dyn Net>, advice: &'static str) -> Arc<dyn Net> {
    if net.encrypts() { net } else { Arc::new(LoopbackOnly { net, advice }) }
}

#[async_trait]
impl Net for LoopbackOnly {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        self.net.bind(role, host, port).await
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let mut connected = Err(io::Error::new(io::ErrorKind::NotFound, format!("the host {host:?} has no address")));
        let addresses = look_up(host, port).await?;
        if !addresses.iter().all(|address| address.ip().to_canonical().is_loopback()) {
            let text =
                format!("a password or a token must not be sent to {host}:{port} without encryption: {}", self.advice);
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, TlsRejection(text)));
        }
        // A second look-up of the name could give other addresses.
        for address in addresses {
            connected = self.net.connect(&address.ip().to_string(), port).await;
            if connected.is_ok() {
                break;
            }
        }
        connected
    }
}
