//! The client for S3: against a real server, and against servers that misbehave.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::TcpNet;
use highwater_tier::*;
use highwater_tls::TlsNet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::conformance::{conforms, plain_options};

const TIMEOUT: Duration = Duration::from_secs(120);

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set; tests/s3/run.sh runs this test"))
}

/// Returns the options for the server that `tests/s3/run.sh` has started.
fn server_options() -> StoreOptions {
    let https = TlsNet::web_client(Arc::new(TcpNet), Some(variable("S3_CA").as_ref())).unwrap();
    let options = plain_options(Some(variable("S3_ENDPOINT")), &[]);
    StoreOptions { https: Arc::new(https), variables: std::env::vars().collect(), ..options }
}

async fn check_fails(url: &str, options: StoreOptions, timeout: Duration) -> BucketError {
    check_bucket(&StoreBucket::open(&url.parse().unwrap(), options, timeout).unwrap(), 2).await.unwrap_err()
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn a_real_server_conforms() {
    conforms(Arc::new(StoreBucket::open(&"s3://tier/a/prefix".parse().unwrap(), server_options(), TIMEOUT).unwrap()))
        .await;
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn a_wrong_secret_is_reported_with_its_call() {
    let mut options = server_options();
    options.variables.push(("AWS_SECRET_ACCESS_KEY".to_owned(), "wrong".to_owned()));
    let error = check_fails("s3://tier", options, TIMEOUT).await;
    assert_eq!((error.operation, error.kind), (Operation::PutObject, BucketErrorKind::Denied), "{error}");
    assert!(error.message.starts_with("SignatureDoesNotMatch: "), "{error}");
}

#[tokio::test]
#[ignore = "needs MinIO, because SeaweedFS creates a missing bucket and has no certificate here"]
async fn minio_reports_a_wrong_bucket_and_an_unknown_ca() {
    let error = check_fails("s3://no-such-bucket", server_options(), TIMEOUT).await;
    assert!(error.to_string().starts_with("PutObject of s3://no-such-bucket/"), "{error}");
    assert!(error.message.starts_with("NoSuchBucket: "), "{error}");
    let https = Arc::new(TlsNet::web_client(Arc::new(TcpNet), Some(variable("S3_OTHER_CA").as_ref())).unwrap());
    let error = check_fails("s3://tier", StoreOptions { https, ..server_options() }, TIMEOUT).await;
    assert!(error.message.contains("certificate"), "{error}");
}

/// Starts a server that sends `response` to each request, and then nothing more.
async fn server_that_responds(response: String) -> StoreOptions {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            let response = response.clone();
            tokio::spawn(async move {
                connection.read_u8().await?;
                connection.write_all(response.as_bytes()).await?;
                tokio::io::copy(&mut connection, &mut tokio::io::sink()).await
            });
        }
    });
    plain_options(Some(endpoint), &[("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")])
}

#[tokio::test]
async fn a_store_that_hangs_causes_a_timeout() {
    let half = "HTTP/1.1 206 Partial Content\r\ncontent-range: bytes 0-9/10\r\ncontent-length: 10\r\netag: \"a\"\r\n\
                last-modified: Mon, 28 Dec 2026 07:00:00 GMT\r\n\r\n01234";
    for response in ["", half] {
        let options = server_that_responds(response.to_owned()).await;
        let bucket = StoreBucket::open(&"s3://tier".parse().unwrap(), options, Duration::from_millis(300)).unwrap();
        let error = bucket.get("a", 0..10).await.unwrap_err();
        assert_eq!(error.to_string(), "GetObject of s3://tier/a has failed: timeout after 300ms without progress");
    }
}

#[tokio::test]
async fn an_error_does_not_repeat_the_session_token() {
    let body = "<?xml version=\"1.0\"?>\n<Error><Code>SignatureDoesNotMatch</Code><Message>Check your key.</Message>\
                <CanonicalRequest>x-amz-security-token:hunter2</CanonicalRequest></Error>";
    let response = format!("HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let error = check_fails("s3://tier", server_that_responds(response).await, TIMEOUT).await;
    assert_eq!((error.kind, &*error.message), (BucketErrorKind::Denied, "SignatureDoesNotMatch: Check your key."));
}

#[tokio::test]
async fn a_closed_port_and_missing_credentials_are_named() {
    // No server has port 1.
    let closed = "http://127.0.0.1:1";
    let keys = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    let error = check_fails("s3://tier", plain_options(Some(closed.to_owned()), &keys), TIMEOUT).await;
    assert!(error.message.contains("127.0.0.1:1") && error.message.contains("Connection refused"), "{error}");
    let options = plain_options(Some(closed.to_owned()), &[("AWS_METADATA_ENDPOINT", closed)]);
    let error = check_fails("s3://tier", options, TIMEOUT).await;
    assert!(error.message.starts_with("the environment has no credentials"), "{error}");
    let options = plain_options(Some("minio:9000".to_owned()), &keys);
    let error = StoreBucket::open(&"s3://tier".parse().unwrap(), options, TIMEOUT).err().unwrap();
    assert!(error.problem.contains("is not a URL"), "{error}");
}

#[tokio::test]
async fn a_rejected_listing_is_told_from_a_store_that_is_busy() {
    for (status, kind) in [
        ("403 Forbidden", BucketErrorKind::Denied),
        ("301 Moved Permanently", BucketErrorKind::Denied),
        ("503 Slow Down", BucketErrorKind::Failed),
    ] {
        let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        let bucket =
            StoreBucket::open(&"s3://tier".parse().unwrap(), server_that_responds(response).await, TIMEOUT / 20)
                .unwrap();
        assert_eq!(bucket.list("a").await.unwrap_err().kind, kind, "{status}");
    }
}

#[tokio::test]
async fn google_and_azure_are_called_with_the_credentials_of_their_variables() {
    let variables = [
        ("GOOGLE_BEARER_TOKEN", "token"),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
    ];
    for url in ["gs://tier", "az://tier"] {
        let server = server_that_responds("HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n".to_owned()).await;
        let error = check_fails(url, plain_options(server.endpoint, &variables), TIMEOUT).await;
        assert!(error.kind == BucketErrorKind::Denied && error.message.contains("PUT http://127.0.0.1"), "{error}");
    }
}
