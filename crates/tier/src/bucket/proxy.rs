//! Connects through the proxy that `HTTPS_PROXY` names, with HTTP's CONNECT (RFC 9110, section 9.3.6).

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use highwater_env::{BoxedIo, Listener, ListenerRole, Net};
use highwater_types::HostPort;
use hyper::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use tower::Service as _;

use super::http::{Connector, root_cause};

/// A network whose connections are tunnels through a proxy, except those to the hosts in `NO_PROXY`. TLS goes on top of
/// it.
pub struct ProxyNet {
    direct: Arc<dyn Net>,
    proxies: Matcher,
}

impl ProxyNet {
    /// Takes the proxy from the environment `variables`, as curl does. Without one, all connections are direct. Fails
    /// unless the proxy has the form `[http://][USER:PASSWORD@]HOST[:PORT]`.
    pub fn new(direct: Arc<dyn Net>, variables: &[(String, String)]) -> Result<Self, String> {
        let variable = |names: [&str; 2]| {
            let find = |name| variables.iter().find(|(found, value)| found == name && !value.is_empty());
            names.into_iter().find_map(find).map_or("", |(_, value)| value)
        };
        let url = variable(["https_proxy", "HTTPS_PROXY"]);
        let parsed = Matcher::builder().https(url).build_lossy().intercept(&Uri::from_static("https://store"));
        if !url.is_empty() && parsed.is_none_or(|proxy| proxy.uri().scheme_str() != Some("http")) {
            // The value is not repeated, because it can have a password.
            return Err("HTTPS_PROXY is not a URL such as http://proxy.example.org:3128".to_owned());
        }
        let exceptions = variable(["no_proxy", "NO_PROXY"]);
        // The matcher does not apply `*` to IP addresses.
        let url = if exceptions.trim() == "*" { "" } else { url };
        Ok(Self { direct, proxies: Matcher::builder().https(url).no(exceptions).build_lossy() })
    }
}

#[async_trait]
impl Net for ProxyNet {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        self.direct.bind(role, host, port).await
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let target: Uri = format!("https://{}", HostPort::new(host, port)).parse().map_err(io::Error::other)?;
        let Some(proxy) = self.proxies.intercept(&target) else { return self.direct.connect(host, port).await };
        let connector = Connector { http: Arc::clone(&self.direct), https: Arc::clone(&self.direct) };
        let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        match tunnel.call(target).await {
            Ok(stream) => Ok(stream.0.into_inner()),
            Err(error) => Err(io::Error::other(format!(
                "CONNECT through HTTPS_PROXY {} has failed: {}",
                proxy.uri(),
                root_cause(&error)
            ))),
        }
    }
}
