//! Opens the bucket that the section `[tier]` names, and checks that it can be used.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use highwater_env::{Entropy as _, Net, OsEntropy, TcpNet};
use highwater_settings::{Config, TierSettings};
use highwater_tier::{
    Bucket, BucketError, BucketErrorKind, BucketUrl, InvalidBucket, Operation, ProxyNet, StoreApi, StoreBucket,
    StoreOptions, check_bucket, check_readable,
};
use highwater_tls::TlsNet;
use tracing::{info, warn};

use crate::error::ServerError;

/// The time for which a start waits for the check of the bucket. A slower check continues, and only logs its result.
const START_CHECK_MAX: Duration = Duration::from_secs(3);
const RECHECK_PAUSE: Duration = Duration::from_secs(30);
/// The file in each data directory that names the bucket, once the broker has been able to use it.
const USED_BUCKET_FILE: &str = "bucket";

/// Makes each call to the bucket that a broker needs. Succeeds if the node has no bucket. An error names the call.
pub async fn check_configured_bucket(config: &Config) -> Result<(), ServerError> {
    let Some(bucket) = open(config).map_err(ServerError::Config)? else { return Ok(()) };
    check(bucket, config.tier.read_only).await.map_err(|error| {
        let kind = if is_rejection(error.kind) { ServerError::Config } else { ServerError::Failed };
        kind(describe(&error))
    })
}

async fn check(bucket: Arc<dyn Bucket>, is_read_only: bool) -> Result<(), BucketError> {
    if is_read_only { check_readable(&*bucket).await } else { check_bucket(&*bucket, OsEntropy.next_u64()).await }
}

fn describe(error: &BucketError) -> String {
    let may_read = error.operation == Operation::PutObject && error.message.starts_with("AccessDenied");
    let advice = if may_read { " (a cluster that may only read the bucket needs tier.read_only=true)" } else { "" };
    format!("tier.bucket: {error}{advice}")
}

/// The bucket of a broker that starts.
pub(crate) struct StartingBucket {
    pub bucket: Arc<dyn Bucket>,
    is_read_only: bool,
    first_check: Shared<BoxFuture<'static, Result<(), BucketError>>>,
    /// The content of [`USED_BUCKET_FILE`], and the files that do not have it yet.
    name: String,
    unwritten: Vec<PathBuf>,
}

impl StartingBucket {
    /// Fails if the store rejects a call, and this broker has never used the bucket: then the configuration is probably
    /// wrong. Otherwise the broker serves what it has on its disks, as in any other outage of the store.
    ///
    /// The error is not [`ServerError::Config`], after which systemd does not retry: the store's side may be repaired.
    pub async fn open(config: &Config) -> Result<Option<Self>, ServerError> {
        let Some(bucket) = open(config).map_err(ServerError::Failed)? else { return Ok(None) };
        let TierSettings { bucket: url, endpoint, read_only, .. } = &config.tier;
        let name = format!("{}\n{}\n", url.as_deref().unwrap_or_default(), endpoint.as_deref().unwrap_or_default());
        let files = config.broker.data_dirs.iter().map(|directory| directory.join(USED_BUCKET_FILE));
        let (written, unwritten): (Vec<_>, _) =
            files.partition(|file| std::fs::read_to_string(file).is_ok_and(|found| found == name));
        let first_check = check(Arc::clone(&bucket), *read_only).boxed().shared();
        tokio::spawn(first_check.clone());
        if written.is_empty()
            && let Ok(Err(error)) = tokio::time::timeout(START_CHECK_MAX, first_check.clone()).await
            && is_rejection(error.kind)
        {
            return Err(ServerError::Failed(describe(&error)));
        }
        Ok(Some(Self { bucket, is_read_only: *read_only, first_check, name, unwritten }))
    }

    /// Waits until the bucket can be used, and notes that in the data directories. The broker must have opened them.
    pub async fn remember_use(self) {
        if let Err(error) = self.first_check.await {
            warn!(%error, "the bucket can't be used; uploads and reads of old records wait for it");
            while check(Arc::clone(&self.bucket), self.is_read_only).await.is_err() {
                tokio::time::sleep(RECHECK_PAUSE).await;
            }
        }
        info!("the bucket can be used");
        for file in self.unwritten {
            // The broker reports a data directory that can't be written.
            let _ = tokio::fs::write(file, &self.name).await;
        }
    }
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
    let variables: Vec<_> = crate::config::variables().collect();
    let https: Arc<dyn Net> = match url {
        // A directory opens no connections, and so works on a machine without CAs.
        BucketUrl::Directory(_) => Arc::new(TcpNet),
        BucketUrl::Remote { .. } => {
            let tls = TlsNet::web_client(Arc::new(ProxyNet::new(Arc::new(TcpNet), &variables)?), tier.ca.as_deref());
            Arc::new(tls.map_err(|error| format!("tier.ca: {error}"))?)
        }
    };
    for input in ignored_inputs(&url, tier, &variables) {
        warn!(bucket = %url, "{input} has no effect; see docs/guides/tiered-storage.md");
    }
    let options = StoreOptions {
        endpoint: tier.endpoint.clone(),
        region: tier.region.clone(),
        variables,
        http: Arc::new(TcpNet),
        https,
    };
    let bucket = StoreBucket::open(&url, options, Duration::from_millis(tier.timeout_ms)).map_err(invalid)?;
    Ok(Some(Arc::new(bucket)))
}

/// Returns the settings and variables that are set, and that this kind of bucket does not use.
fn ignored_inputs(url: &BucketUrl, tier: &TierSettings, variables: &[(String, String)]) -> Vec<&'static str> {
    let is_directory = matches!(url, BucketUrl::Directory(_));
    let is_s3 = matches!(url, BucketUrl::Remote { api: StoreApi::S3, .. });
    let settings = [
        ("tier.endpoint", is_directory && tier.endpoint.is_some()),
        ("tier.ca", is_directory && tier.ca.is_some()),
        ("tier.region", !is_s3 && tier.region.is_some()),
    ];
    let is_set = |wanted| variables.iter().any(|(name, value)| name == wanted && !value.is_empty());
    let of_aws = ["AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_CA_BUNDLE", "AWS_PROXY_URL"];
    let of_aws = of_aws.map(|name| (name, is_s3 && is_set(name)));
    let kms_key =
        ("AWS_SSE_KMS_KEY_ID", is_s3 && is_set("AWS_SSE_KMS_KEY_ID") && !is_set("AWS_SERVER_SIDE_ENCRYPTION"));
    let container = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    let container = (container, is_s3 && is_set(container) && !is_set("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"));
    settings
        .into_iter()
        .chain(of_aws)
        .chain([kms_key, container])
        .filter_map(|(name, is_ignored)| is_ignored.then_some(name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_and_variables_without_an_effect_are_named() {
        let tier =
            TierSettings { endpoint: Some("http://s3".into()), region: Some("eu".into()), ..TierSettings::default() };
        let variables = [("AWS_PROFILE".to_owned(), "prod".to_owned())];
        let ignored = |url: &str| ignored_inputs(&url.parse().unwrap(), &tier, &variables);
        assert_eq!(ignored("file:///bucket"), ["tier.endpoint", "tier.region"]);
        assert_eq!(ignored("s3://bucket"), ["AWS_PROFILE"]);
    }
}
