//! Reads the public keys for tokens (`security.oauth_jwks`) from a file, or from the web server of an identity
//! provider.
//!
//! **Invariants**
//! - Keys come over an encrypted connection, or from this machine. Otherwise an attacker on the network could replace
//!   them, and authenticate as any user.
//! - The web server can't keep this process waiting, or fill its memory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use highwater_env::{BoxedIo, Net, TcpNet};
use highwater_tier::ProxyNet;
use highwater_tls::TlsNet;
use highwater_transport::{HttpError, http_get};
use highwater_types::HostPort;
use hyper::header::{ACCEPT, AUTHORIZATION, HOST, USER_AGENT};
use hyper::{Request, Uri};

use crate::config::variables;
use crate::server_tls::RELOAD_INTERVAL;

/// The interval at which keys are fetched. A key that the provider has removed is accepted until the next fetch.
const FETCH_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The time for a whole response from a web server.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes of a response. Providers have a few keys, of some hundred bytes each.
const KEYS_BYTES_MAX: usize = 256 << 10;
const REDIRECTS_MAX: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    File(PathBuf),
    Url(KeyUrl),
}

/// The address of keys on a web server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyUrl {
    url: Uri,
    server: HostPort,
    is_encrypted: bool,
}

/// The CAs and the token for requests to the web server of the keys.
#[derive(Debug, Clone, Default)]
pub struct KeyAccess {
    /// `None`: the CAs that the operating system trusts.
    pub ca: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
}

async fn read_text(path: &Path) -> Result<String, String> {
    let path = path.to_owned();
    let read =
        move || highwater_text_file::read(&path).map_err(|error| format!("can't read {}: {error}", path.display()));
    tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?
}

impl KeySource {
    /// Parses the setting. An error text begins with "must be", so that the caller can put the setting's name before
    /// it.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.contains("://") { KeyUrl::parse(text).map(Self::Url) } else { Ok(Self::File(text.into())) }
    }

    /// Returns the interval in which the keys are to be read. `failed`: the last attempt has failed.
    pub fn interval(&self, failed: bool) -> Duration {
        match self {
            Self::Url(_) if !failed => FETCH_INTERVAL,
            Self::File(_) | Self::Url(_) => RELOAD_INTERVAL,
        }
    }

    /// Returns the text that is there now.
    pub async fn read(&self, access: &KeyAccess) -> Result<String, String> {
        match self {
            Self::File(path) => read_text(path).await,
            Self::Url(url) => {
                let responded = tokio::time::timeout(FETCH_TIMEOUT, url.fetch(access)).await;
                let responded = responded.unwrap_or_else(|_| Err(format!("no response within {FETCH_TIMEOUT:?}")));
                responded.map_err(|error| format!("can't fetch {}: {error}", url.url))
            }
        }
    }
}

impl KeyUrl {
    fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("must be a file or an address such as https://id.example.org/keys, not {text:?}");
        let url: Uri = text.parse().map_err(|_| wrong())?;
        let (Some(scheme), Some(authority)) = (url.scheme_str(), url.authority()) else { return Err(wrong()) };
        let is_encrypted = match scheme {
            "https" => true,
            "http" => false,
            _ => return Err(wrong()),
        };
        // A name and a password would be shown in the log.
        if authority.as_str().contains('@') {
            return Err("must be an address without a name and a password".to_owned());
        }
        let port = authority.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 });
        let server = HostPort::new(authority.host().trim_matches(['[', ']']), port);
        if !is_encrypted && !server.is_loopback() {
            return Err(
                "must begin with https://, because anybody who can change the keys can authenticate as any user"
                    .to_owned(),
            );
        }
        Ok(Self { url, server, is_encrypted })
    }

    async fn connect(&self, ca: Option<PathBuf>) -> Result<BoxedIo, String> {
        let HostPort { host, port } = &self.server;
        if !self.is_encrypted {
            return TcpNet.connect(host, *port).await.map_err(|error| error.to_string());
        }
        let net = Arc::new(ProxyNet::new(Arc::new(TcpNet), &variables().collect::<Vec<_>>())?);
        let tls = tokio::task::spawn_blocking(move || TlsNet::web_client(net, ca.as_deref()));
        let tls = tls.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        tls.connect(host, *port).await.map_err(|error| error.to_string())
    }

    async fn fetch(&self, access: &KeyAccess) -> Result<String, String> {
        let mut current = self.clone();
        for _ in 0..=REDIRECTS_MAX {
            let mut request = Request::get(current.url.path_and_query().map_or("/", |path| path.as_str()))
                .header(HOST, current.authority())
                .header(ACCEPT, "application/jwk-set+json, application/json")
                .header(USER_AGENT, concat!("highwater/", env!("CARGO_PKG_VERSION")));
            // A redirect must not hand the token to another server.
            if let Some(file) = access.token_file.as_ref().filter(|_| current.server == self.server) {
                request = request.header(AUTHORIZATION, format!("Bearer {}", read_text(file).await?.trim()));
            }
            match http_get(current.connect(access.ca.clone()).await?, request, KEYS_BYTES_MAX).await {
                Ok(body) => return String::from_utf8(body).map_err(|_| "the response is not UTF-8 text".to_owned()),
                Err(HttpError::Redirect(location)) => current = current.redirected_to(&location)?,
                Err(error) => return Err(error.to_string()),
            }
        }
        Err(format!("the server redirects more than {REDIRECTS_MAX} times"))
    }

    fn authority(&self) -> &str {
        self.url.authority().map_or("", |authority| authority.as_str())
    }

    /// Returns the address that a redirect names. Fails unless it is as well protected as this one.
    fn redirected_to(&self, location: &str) -> Result<Self, String> {
        let origin = format!("{}://{}", self.url.scheme_str().unwrap_or_default(), self.authority());
        let next = Self::parse(&if location.starts_with('/') { origin + location } else { location.to_owned() });
        let next = next.ok().filter(|next| next.is_encrypted || !self.is_encrypted);
        next.ok_or_else(|| format!("the server redirects to {location:?}, which is not an https:// address"))
    }
}

/// Web servers for tests.
#[cfg(test)]
pub mod test_server {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// Responds to each request with what `response` returns: the status, and the text. Returns the address.
    pub async fn serve(response: impl Fn() -> (u16, String) + Send + 'static) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                let (mut connection, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(connection.read_u8().await.unwrap());
                }
                assert!(request.starts_with(b"GET /keys?v=1 HTTP/1.1\r\n"));
                assert!(String::from_utf8_lossy(&request).contains("accept: application/jwk-set+json"));
                let (status, text) = response();
                let head = format!("HTTP/1.1 {status} Status\r\ncontent-length: {}\r\n\r\n", text.len());
                // An error means that the client has read enough.
                let _ = connection.write_all((head + &text).as_bytes()).await;
            }
        });
        format!("http://{address}/keys?v=1")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_from_files_from_this_machine_or_over_an_encrypted_connection() {
        let server = |text: &str| match KeySource::parse(text) {
            Ok(KeySource::Url(url)) => Ok(url.server.to_string()),
            Ok(KeySource::File(path)) => Ok(path.display().to_string()),
            Err(error) => Err(error),
        };
        for (text, expected) in [
            ("/etc/keys.json", "/etc/keys.json"),
            ("https://id.example.org/keys", "id.example.org:443"),
            ("https://id.example.org:8443", "id.example.org:8443"),
            ("http://localhost:8080/keys", "localhost:8080"),
            ("http://[::1]/keys", "[::1]:80"),
        ] {
            assert_eq!(server(text).as_deref(), Ok(expected));
        }
        for wrong in
            ["http://id.example.org/keys", "ftp://id.example.org/keys", "https://", "https://a:b@id.example.org"]
        {
            assert!(server(wrong).is_err_and(|error| error.starts_with("must be")), "{wrong}");
        }
    }

    async fn fetch(status: u16, bytes: usize) -> Result<usize, String> {
        let url = test_server::serve(move || (status, "k".repeat(bytes))).await;
        KeySource::parse(&url).unwrap().read(&KeyAccess::default()).await.map(|text| text.len())
    }

    #[tokio::test]
    async fn a_response_without_keys_or_with_too_many_bytes_is_an_error() {
        assert_eq!(fetch(200, KEYS_BYTES_MAX).await, Ok(KEYS_BYTES_MAX));
        assert!(fetch(200, KEYS_BYTES_MAX + 1).await.is_err_and(|error| error.contains("more than")));
        assert!(fetch(302, 10).await.is_err_and(|error| error.contains("302")));
    }

    #[test]
    fn a_redirect_never_leaves_encryption() {
        let from = KeyUrl::parse("https://id.example.org/keys").unwrap();
        let to = |location| from.redirected_to(location).map(|next| next.url.to_string());
        assert_eq!(to("/v2/keys").unwrap(), "https://id.example.org/v2/keys");
        assert!(to("https://cdn.example.org/k").is_ok() && to("http://localhost/k").is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_does_not_respond_is_an_error() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let read = KeySource::parse(&url).unwrap().read(&KeyAccess::default()).await;
        assert!(read.is_err_and(|error| error.contains("no response within 5s")));
    }
}
