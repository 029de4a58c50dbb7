//! Opens the bucket that the section `[tier]` names, and checks that it can be used.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::{Entropy as _, Net, OsEntropy, TcpNet};
use highwater_settings::Config;
use highwater_tier::{Bucket, BucketErrorKind, BucketUrl, InvalidBucket, StoreBucket, StoreOptions, check_bucket};
use highwater_tls::TlsNet;
use tracing::{info, warn};

use crate::error::ServerError;

/// The time for which a start waits for the check of the bucket. A slower check continues, and only logs its result.
const START_CHECK_MAX: Duration = Duration::from_secs(3);

/// Makes each call to the bucket that a broker needs. Succeeds if the node has no bucket. An error names the call.
pub async fn check_configured_bucket(config: &Config) -> Result<(), ServerError> {
    let Some(bucket) = open(config).map_err(ServerError::Config)? else { return Ok(()) };
    check_bucket(&*bucket, OsEntropy.next_u64()).await.map_err(|error| {
        let kind = if is_rejection(error.kind) { ServerError::Config } else { ServerError::Failed };
        kind(format!("tier.bucket: {error}"))
    })
}

/// Opens the bucket of a broker that starts. Fails if the store rejects a call, but not if it is slow or unreachable.
///
/// The error is not [`ServerError::Config`], after which systemd does not retry: the store's side may be repaired.
pub(crate) async fn open_at_start(config: &Config) -> Result<Option<Arc<dyn Bucket>>, ServerError> {
    let Some(bucket) = open(config).map_err(ServerError::Failed)? else { return Ok(None) };
    let checked = Arc::clone(&bucket);
    let check = tokio::spawn(async move {
        let result = check_bucket(&*checked, OsEntropy.next_u64()).await;
        match &result {
            Ok(()) => info!("the bucket can be used"),
            Err(error) => warn!(%error, "the bucket can't be used; uploads and reads of old records wait for it"),
        }
        result
    });
    match tokio::time::timeout(START_CHECK_MAX, check).await {
        Ok(Ok(Err(error))) if is_rejection(error.kind) => {
            return Err(ServerError::Failed(format!("tier.bucket: {error}")));
        }
        Ok(_) => {}
        Err(_) => warn!("the check of the bucket is not done after {START_CHECK_MAX:?}; starting without its result"),
    }
    Ok(Some(bucket))
}

/// Returns whether the store has responded that the bucket, the credentials or the permissions are wrong.
const fn is_rejection(kind: BucketErrorKind) -> bool {
    match kind {
        BucketErrorKind::NotFound | BucketErrorKind::Denied => true,
        BucketErrorKind::TooShort | BucketErrorKind::Failed => false,
    }
}

/// Reads files, and sends nothing. Returns `None` if the node is no broker, or has no bucket.
fn open(config: &Config) -> Result<Option<Arc<dyn Bucket>>, String> {
    let tier = &config.tier;
    let Some(url) = tier.bucket.as_ref().filter(|_| config.node.roles.broker()) else { return Ok(None) };
    let invalid = |error: InvalidBucket| format!("tier.bucket: {error}");
    let url: BucketUrl = url.parse().map_err(invalid)?;
    let https: Arc<dyn Net> = match url {
        // A directory opens no connections, and so works on a machine without CAs.
        BucketUrl::Directory(_) => Arc::new(TcpNet),
        BucketUrl::Remote { .. } => {
            let tls = TlsNet::web_client(Arc::new(TcpNet), tier.ca.as_deref());
            Arc::new(tls.map_err(|error| format!("tier.ca: {error}"))?)
        }
    };
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let options = StoreOptions {
        endpoint: tier.endpoint.clone(),
        region: tier.region.clone(),
        variables: variables.collect(),
        http: Arc::new(TcpNet),
        https,
    };
    let bucket = StoreBucket::open(&url, options, Duration::from_millis(tier.timeout_ms)).map_err(invalid)?;
    Ok(Some(Arc::new(bucket)))
}
