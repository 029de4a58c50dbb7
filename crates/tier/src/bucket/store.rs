//! The real buckets, in object stores and in a directory, through the crate `object_store`.

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use highwater_env::Net;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, MultipartUpload, ObjectStore, ObjectStoreExt, RetryConfig};

use super::http::Connector;
use super::progress::Progress;
use super::{Bucket, BucketError, BucketErrorKind, BucketUrl, InvalidBucket, Listed, Operation, StoreApi, Upload};

/// The retries within one call, after responses such as `503 Slow Down`. A restore needs thousands of calls. If the
/// store rejects half of all requests, one call in two million fails.
const RETRIES: usize = 20;
/// A retry repeats the request's signature, which S3 accepts for 15 minutes.
const RETRY_TIME_MAX: Duration = Duration::from_secs(600);

/// The address, credentials and networks of an object store. A bucket in a directory ignores them.
pub struct StoreOptions {
    /// The URL of the server, such as `https://minio.example.org:9000`. `None`: that of the cloud provider.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// The environment variables of the process. Those of AWS's tools name the credentials: `AWS_ACCESS_KEY_ID` and
    /// `AWS_SECRET_ACCESS_KEY`, or `AWS_WEB_IDENTITY_TOKEN_FILE` and `AWS_ROLE_ARN`. Without them, the credentials are
    /// those of the container or the instance. The fields above take precedence over `AWS_ENDPOINT` and `AWS_REGION`.
    /// The other providers use the variables that begin with `GOOGLE_` and `AZURE_`.
    pub variables: Vec<(String, String)>,
    /// The network for URLs that begin with `http://`.
    pub http: Arc<dyn Net>,
    /// The network for all other URLs. It must add TLS.
    pub https: Arc<dyn Net>,
}

/// A bucket in an object store, or in a directory.
pub struct StoreBucket {
    store: Box<dyn ObjectStore>,
    calls: Calls,
}

impl StoreBucket {
    /// Checks the options, and sends nothing: [`check_bucket`](super::check_bucket) does that. A call fails after
    /// `timeout` without progress.
    ///
    /// A directory must exist. If it were created here, a network file system that is not mounted would get the objects
    /// on the local disk. Blocks to find that out.
    pub fn open(url: &BucketUrl, options: StoreOptions, timeout: Duration) -> Result<Self, InvalidBucket> {
        let store = match url {
            BucketUrl::Remote { api, bucket, prefix } => open_remote(*api, bucket, prefix, options, retries(timeout)),
            BucketUrl::Directory(path) if !path.is_dir() => Err("the directory does not exist".to_owned()),
            BucketUrl::Directory(path) => match LocalFileSystem::new_with_prefix(path) {
                Ok(directory) => Ok(Box::new(directory.with_fsync(true)) as _),
                Err(error) => Err(error.to_string()),
            },
        };
        let store = store.map_err(|problem| InvalidBucket { url: url.to_string(), problem })?;
        let root = match url {
            BucketUrl::Directory(path) => path.metadata().ok().map(|found| (path.clone(), found.ino())),
            BucketUrl::Remote { .. } => None,
        };
        Ok(Self { store, calls: Calls { url: url.to_string().into(), timeout, root } })
    }
}

fn open_remote(
    api: StoreApi,
    bucket: &str,
    prefix: &str,
    options: StoreOptions,
    retries: RetryConfig,
) -> Result<Box<dyn ObjectStore>, String> {
    let is_url = |uri: hyper::Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some();
    if let Some(endpoint) = options.endpoint.as_ref().filter(|endpoint| !endpoint.parse().is_ok_and(is_url)) {
        return Err(format!("the endpoint {endpoint:?} is not a URL such as https://s3.example.org:9000"));
    }
    let store = match api {
        StoreApi::S3 => open_s3(bucket, options, retries),
        StoreApi::Google => open_google(bucket, options, retries),
        StoreApi::Azure => open_azure(bucket, options, retries),
    };
    Ok(Box::new(PrefixStore::new(store.map_err(|error| error.to_string())?, prefix)))
}

/// Returns the variables that begin with `prefix` and that `object_store` knows, as its config keys.
fn configs<Key: FromStr>(variables: Vec<(String, String)>, prefix: &str) -> impl Iterator<Item = (Key, String)> {
    let set = variables.into_iter().filter(move |(name, value)| name.starts_with(prefix) && !value.is_empty());
    set.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
}

/// The pauses between all retries of a call add up to less than `timeout`.
fn retries(timeout: Duration) -> RetryConfig {
    let max_backoff = timeout / (2 * RETRIES as u32);
    let backoff = BackoffConfig { init_backoff: max_backoff / 16, max_backoff, base: 3.0 };
    RetryConfig { backoff, max_retries: RETRIES, retry_timeout: RETRY_TIME_MAX }
}

fn open_s3(bucket: &str, options: StoreOptions, retries: RetryConfig) -> object_store::Result<Box<dyn ObjectStore>> {
    let StoreOptions { endpoint, region, variables, http, https } = options;
    let mut builder = AmazonS3Builder::new();
    let opts_out = |(name, value): &(String, String)| {
        name == "AWS_REQUEST_CHECKSUM_CALCULATION" && value.eq_ignore_ascii_case("when_required")
    };
    if !variables.iter().any(opts_out) {
        // A bucket with Object Lock rejects uploads without a checksum. The signature needs this digest anyway.
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (key, value) in configs(variables, "AWS_") {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = endpoint {
        // `AWS_ENDPOINT_URL_S3` would take precedence over `with_endpoint`.
        builder = builder.with_config(object_store::aws::AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if let Some(region) = region {
        builder = builder.with_region(region);
    }
    // Some compatible stores lack the call that deletes many objects.
    let builder = builder.with_bucket_name(bucket).with_allow_http(true).with_disable_bulk_delete(true);
    Ok(Box::new(builder.with_retry(retries).with_http_connector(Connector { http, https }).build()?))
}

fn open_google(
    bucket: &str,
    options: StoreOptions,
    retries: RetryConfig,
) -> object_store::Result<Box<dyn ObjectStore>> {
    let StoreOptions { endpoint, variables, http, https, .. } = options;
    let mut builder = GoogleCloudStorageBuilder::new();
    for (key, value) in configs(variables, "GOOGLE_") {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_base_url(&endpoint);
    }
    let builder = builder.with_bucket_name(bucket);
    Ok(Box::new(builder.with_retry(retries).with_http_connector(Connector { http, https }).build()?))
}

fn open_azure(
    container: &str,
    options: StoreOptions,
    retries: RetryConfig,
) -> object_store::Result<Box<dyn ObjectStore>> {
    let StoreOptions { endpoint, variables, http, https, .. } = options;
    let mut builder = MicrosoftAzureBuilder::new();
    // Container Apps and App Service announce their managed identity with this variable.
    if let Some((_, url)) = variables.iter().find(|(name, url)| name == "IDENTITY_ENDPOINT" && !url.is_empty()) {
        builder = builder.with_msi_endpoint(url);
    }
    for (key, value) in configs(variables, "AZURE_") {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    let builder = builder.with_container_name(container).with_allow_http(true);
    Ok(Box::new(builder.with_retry(retries).with_http_connector(Connector { http, https }).build()?))
}

/// Gives the calls to one bucket their timeout and their errors.
#[derive(Clone)]
struct Calls {
    url: Arc<str>,
    timeout: Duration,
    /// The path and the inode of a bucket that is a directory.
    root: Option<(PathBuf, u64)>,
}

impl Calls {
    async fn run<T>(
        &self,
        operation: Operation,
        key: &str,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, BucketError> {
        let call = async {
            self.check_root().await?;
            call.await
        };
        let (kind, message) = match Progress::watch(self.timeout, call).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => describe(&error),
            Err(time) => (BucketErrorKind::Failed, format!("timeout after {time:?} without progress")),
        };
        Err(self.error(operation, key, kind, message))
    }

    /// Fails if the bucket's directory is gone or is another one, as after an unmount. A write would create it on the
    /// local disk, and a listing would be empty.
    async fn check_root(&self) -> object_store::Result<()> {
        let Some((path, inode)) = &self.root else { return Ok(()) };
        if tokio::fs::metadata(path).await.is_ok_and(|found| found.ino() == *inode) {
            return Ok(());
        }
        let source = "the directory is gone or was replaced; mount it again, or restart the broker".into();
        Err(object_store::Error::Generic { store: "directory", source })
    }

    fn error(&self, operation: Operation, key: &str, kind: BucketErrorKind, message: String) -> BucketError {
        BucketError { operation, target: format!("{}/{key}", self.url), kind, message }
    }
}

/// Returns the kind of an error, and one line about it.
fn describe(error: &object_store::Error) -> (BucketErrorKind, String) {
    use object_store::Error as E;
    let (kind, text) = match error {
        E::NotFound { source, .. } => (BucketErrorKind::NotFound, source.to_string()),
        E::PermissionDenied { source, .. } | E::Unauthenticated { source, .. } => {
            (BucketErrorKind::Denied, source.to_string())
        }
        E::Generic { source, .. } if is_denial(&source.to_string()) => (BucketErrorKind::Denied, source.to_string()),
        E::Generic { source, .. } if source.to_string().contains("<Code>NoSuchBucket<") => {
            (BucketErrorKind::NotFound, source.to_string())
        }
        E::Generic { source, .. } => (BucketErrorKind::Failed, source.to_string()),
        other => (BucketErrorKind::Failed, other.to_string()),
    };
    // The rest of S3's XML can repeat the signed request, with the session token in it.
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let line = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        (None, _) if text.contains("/latest/api/token") => {
            format!("the environment has no credentials, and the instance has none either: {text}")
        }
        (None, _) => text,
    };
    (kind, line.lines().next().unwrap_or_default().to_owned())
}

/// Recognizes the rejections for which `object_store` has only a text: of a listing, of a web identity, of a wrong
/// region, and of a directory without permission.
fn is_denial(text: &str) -> bool {
    const SIGNS: [&str; 6] = [
        "status code: 401",
        "status code: 403",
        "<Code>InvalidIdentityToken<",
        "<Code>AuthorizationHeaderMalformed<",
        "incorrectly configured region",
        "Permission denied",
    ];
    SIGNS.iter().any(|sign| text.contains(sign))
}

#[async_trait]
impl Bucket for StoreBucket {
    async fn put(&self, key: &str, chunks: Vec<Bytes>) -> Result<(), BucketError> {
        let path = Path::from(key);
        self.calls.run(Operation::PutObject, key, self.store.put(&path, chunks.into_iter().collect())).await.map(drop)
    }

    async fn begin_upload(&self, key: &str) -> Result<Box<dyn Upload>, BucketError> {
        let path = Path::from(key);
        let upload = self.calls.run(Operation::CreateMultipartUpload, key, self.store.put_multipart(&path)).await?;
        Ok(Box::new(StoreUpload { upload, key: key.to_owned(), calls: self.calls.clone() }))
    }

    async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let path = Path::from(key);
        let get = async {
            match self.store.get_range(&path, range.clone()).await {
                Ok(bytes) => Ok(Some(bytes).filter(|bytes| bytes.len() as u64 == range.end - range.start)),
                // `object_store` has no error of its own for a range that begins after the object's end.
                Err(error @ object_store::Error::Generic { .. }) => match self.store.head(&path).await {
                    Ok(object) if object.size < range.end => Ok(None),
                    _ => Err(error),
                },
                Err(error) => Err(error),
            }
        };
        self.calls.run(Operation::GetObject, key, get).await?.ok_or_else(|| {
            let message = format!("the object has fewer than {} bytes", range.end);
            self.calls.error(Operation::GetObject, key, BucketErrorKind::TooShort, message)
        })
    }

    async fn list(&self, directory: &str) -> Result<Vec<Listed>, BucketError> {
        let mut objects = self.store.list(Some(&Path::from(directory)));
        let mut listed = Vec::new();
        while let Some(object) = self.calls.run(Operation::ListObjects, directory, objects.try_next()).await? {
            listed.push(Listed { key: object.location.into(), bytes: object.size });
        }
        listed.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        Ok(listed)
    }

    async fn delete(&self, key: &str) -> Result<(), BucketError> {
        match self.calls.run(Operation::DeleteObject, key, self.store.delete(&Path::from(key))).await {
            Err(error) if error.kind == BucketErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

struct StoreUpload {
    upload: Box<dyn MultipartUpload>,
    key: String,
    calls: Calls,
}

#[async_trait]
impl Upload for StoreUpload {
    async fn put_part(&mut self, chunks: Vec<Bytes>) -> Result<(), BucketError> {
        self.calls.run(Operation::UploadPart, &self.key, self.upload.put_part(chunks.into_iter().collect())).await
    }

    async fn complete(&mut self) -> Result<(), BucketError> {
        self.calls.run(Operation::CompleteMultipartUpload, &self.key, self.upload.complete()).await.map(drop)
    }

    async fn abort(&mut self) -> Result<(), BucketError> {
        self.calls.run(Operation::AbortMultipartUpload, &self.key, self.upload.abort()).await
    }
}
