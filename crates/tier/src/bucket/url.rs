//! The URL of a bucket.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The place of a bucket: `s3://BUCKET`, `s3://BUCKET/PREFIX`, the same with `gs://` or `az://`, or
/// `file:///DIRECTORY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketUrl {
    /// `prefix` may be empty, and has no slash at either end.
    Remote { api: StoreApi, bucket: String, prefix: String },
    /// An absolute path.
    Directory(PathBuf),
}

/// The protocol of an object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreApi {
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage, where a bucket is called a container.
    Azure,
}

impl StoreApi {
    const ALL: [Self; 3] = [Self::S3, Self::Google, Self::Azure];

    const fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }
}

/// A bucket can't be used as it is configured.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the bucket {url:?} can't be used: {problem}")]
pub struct InvalidBucket {
    pub url: String,
    pub problem: String,
}

impl FromStr for BucketUrl {
    type Err = InvalidBucket;

    fn from_str(url: &str) -> Result<Self, InvalidBucket> {
        let invalid = |problem: &str| Err(InvalidBucket { url: url.to_owned(), problem: problem.to_owned() });
        let is_plain = |name: &str| {
            !matches!(name, "" | "." | "..") && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-=".contains(c))
        };
        let (scheme, path) = url.split_once("://").unwrap_or_default();
        let Some(api) = StoreApi::ALL.into_iter().find(|api| api.scheme() == scheme) else {
            return match scheme {
                "file" if path.starts_with('/') => Ok(Self::Directory(path.into())),
                "file" => invalid("a directory needs an absolute path, as in file:///var/lib/tier"),
                "http" | "https" => invalid("that is an endpoint; a bucket is named as in s3://BUCKET/PREFIX"),
                _ => invalid("expected s3://BUCKET/PREFIX, the same with gs:// or az://, or file:///DIRECTORY"),
            };
        };
        let path = path.trim_end_matches('/');
        if !path.split('/').all(is_plain) {
            return invalid("the bucket's name, and each part of the prefix, consists of letters, digits and ._-=");
        }
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        Ok(Self::Remote { api, bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Remote { api, bucket, prefix } if prefix.is_empty() => write!(f, "{}://{bucket}", api.scheme()),
            Self::Remote { api, bucket, prefix } => write!(f, "{}://{bucket}/{prefix}", api.scheme()),
            Self::Directory(path) => write!(f, "file://{}", path.display()),
        }
    }
}
