//! The client for S3 on slow links, with busy stores and through proxies. Connections and the clock are simulated.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use highwater_env::{BoxedIo, Listener, ListenerRole, Net};
use highwater_tier::*;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};

use crate::conformance::plain_options;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The link transfers this many bytes in a second.
const RATE: usize = 16 << 10;
const OBJECT_BYTES: usize = 4 << 20;

/// A network on which every address is a store and a proxy.
#[derive(Clone, Default)]
struct SlowNet {
    /// The address and the head of each request.
    requests: Arc<Mutex<Vec<String>>>,
    /// The first requests get `503 Slow Down`.
    rejected: usize,
}

#[async_trait]
impl Net for SlowNet {
    async fn bind(&self, _: ListenerRole<'_>, _: &str, _: u16) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let (near, far) = tokio::io::duplex(RATE);
        tokio::spawn(self.clone().serve(format!("{host}:{port} "), BufReader::new(far)));
        Ok(BoxedIo::new(near))
    }
}

impl SlowNet {
    async fn serve(self, address: String, mut connection: BufReader<DuplexStream>) -> io::Result<()> {
        loop {
            let mut head = address.clone();
            while !head.ends_with("\r\n\r\n") {
                if connection.read_line(&mut head).await? == 0 {
                    return Ok(());
                }
            }
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0);
            for _ in 0..length / RATE {
                connection.read_exact(&mut vec![0; RATE]).await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            self.requests.lock().push(head.clone());
            let (status, length) = match head.contains(" GET ") {
                _ if self.requests.lock().len() <= self.rejected => ("503 Slow Down".to_owned(), 0),
                true => (format!("206 OK\r\ncontent-range: bytes 0-{}/{OBJECT_BYTES}", OBJECT_BYTES - 1), OBJECT_BYTES),
                false => ("200 OK".to_owned(), 0),
            };
            connection
                .write_all(format!("HTTP/1.1 {status}\r\netag: a\r\ncontent-length: {length}\r\n\r\n").as_bytes())
                .await?;
            for _ in 0..length / RATE {
                connection.write_all(&vec![0; RATE]).await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }

    fn bucket(&self, variables: &[(&str, &str)]) -> StoreBucket {
        let variables = [variables, &[("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")]].concat();
        let options = plain_options(Some("https://s3.example.org".to_owned()), &variables);
        let https = Arc::new(ProxyNet::new(Arc::new(self.clone()), &options.variables).unwrap());
        StoreBucket::open(&"s3://tier".parse().unwrap(), StoreOptions { https, ..options }, TIMEOUT).unwrap()
    }
}

/// Returns the first request of an upload with these environment variables.
async fn first_request(variables: &[(&str, &str)]) -> String {
    let net = SlowNet::default();
    net.bucket(variables).put("a", Vec::new()).await.unwrap();
    net.requests.lock().remove(0)
}

#[tokio::test(start_paused = true)]
async fn transfers_that_make_progress_outlast_the_timeout() {
    let bucket = SlowNet::default().bucket(&[]);
    bucket.put("a", vec![vec![0; OBJECT_BYTES].into()]).await.unwrap();
    assert_eq!(bucket.get("a", 0..OBJECT_BYTES as u64).await.unwrap().len(), OBJECT_BYTES);
}

#[tokio::test(start_paused = true)]
async fn a_call_survives_many_slow_downs_and_reports_endless_ones() {
    let put = async |rejected| SlowNet { rejected, ..SlowNet::default() }.bucket(&[]).put("a", Vec::new()).await;
    put(15).await.unwrap();
    assert!(put(usize::MAX).await.unwrap_err().message.contains("503"));
}

#[tokio::test(start_paused = true)]
async fn uploads_have_a_checksum_and_name_the_kms_key() {
    assert!(first_request(&[]).await.contains("x-amz-checksum-sha256: "));
    assert!(!first_request(&[("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required")]).await.contains("checksum"));
    let encrypted = first_request(&[("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms"), ("AWS_SSE_KMS_KEY_ID", "k1")]).await;
    assert!(encrypted.contains("x-amz-server-side-encryption-aws-kms-key-id: k1"), "{encrypted}");
}

#[tokio::test(start_paused = true)]
async fn https_proxy_is_used_unless_no_proxy_has_the_host() {
    let proxy = ("HTTPS_PROXY", "http://a:b@proxy:3128");
    let tunnel = first_request(&[proxy]).await;
    assert!(tunnel.starts_with("proxy:3128 CONNECT s3.example.org:443 ") && tunnel.contains("Basic YTpi"), "{tunnel}");
    assert!(first_request(&[proxy, ("no_proxy", ".example.org")]).await.starts_with("s3.example.org:443 PUT "));
    let socks = [("https_proxy".to_owned(), "socks5://proxy".to_owned())];
    assert!(ProxyNet::new(Arc::new(SlowNet::default()), &socks).is_err());
}
