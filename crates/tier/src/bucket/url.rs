//! The URL of a bucket.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The place of a bucket: `s3://BUCKET`, `s3://BUCKET/PREFIX` or `file:///DIRECTORY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketUrl {
    /// `prefix` may be empty, and has no slash at either end.
    S3 { bucket: String, prefix: String },
    /// An absolute path.
    Directory(PathBuf),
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
        match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Directory(path.into())),
            Some(("file", _)) => invalid("a directory needs an absolute path, as in file:///var/lib/tier"),
            Some(("s3", path)) => {
                let path = path.trim_end_matches('/');
                if !path.split('/').all(is_plain) {
                    return invalid(
                        "the bucket's name, and each part of the prefix, consists of letters, digits and ._-=",
                    );
                }
                let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
                Ok(Self::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
            }
            Some(("http" | "https", _)) => invalid("that is an endpoint; a bucket is named as in s3://BUCKET/PREFIX"),
            _ => invalid("expected s3://BUCKET/PREFIX or file:///DIRECTORY"),
        }
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Directory(path) => write!(f, "file://{}", path.display()),
        }
    }
}
