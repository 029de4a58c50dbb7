//! The format version of a data directory keeps a build from opening files that it would misread.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The version of the files in the data directory of a broker or a controller. A node checks it before it reads or
/// changes any of its data.
///
/// A release raises the version of a directory only when it first writes something that the previous release would
/// misread. Until then, the node can be rolled back. A JSON field that may be ignored needs no new version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FormatVersion(u32);

impl FormatVersion {
    /// The version of 0.1.0. Controllers have it, and brokers' data directories without a journal.
    pub const FIRST: Self = Self(1);
    /// The data directory of a broker has a journal, without which its logs may lack records.
    pub const JOURNAL: Self = Self(2);
    /// The data directory of a broker may also have logs of which only a placeholder and the journal know.
    pub const PLACEHOLDERS: Self = Self(3);
}

impl fmt::Display for FormatVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The only field that a data directory's identity has in every format. It is parsed before the other fields.
#[derive(Debug, Deserialize)]
pub struct FormatHeader {
    format_version: Option<FormatVersion>,
}

impl FormatHeader {
    /// Fails unless this build can use the directory. `newest` is the newest version that it knows for that kind.
    pub fn check(&self, newest: FormatVersion) -> Result<(), UnsupportedFormat> {
        match self.format_version {
            Some(found) if found > newest => Err(UnsupportedFormat::Newer { found, newest }),
            Some(found) if found >= FormatVersion::FIRST => Ok(()),
            Some(_) | None => Err(UnsupportedFormat::Unreleased),
        }
    }
}

/// The reason why this build can't use a data directory. As text, it follows the name of the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedFormat {
    #[error(
        "was written by a development build from before version 0.1.0, whose format is not supported; start with an \
         empty data directory, or read the records with the build that wrote them"
    )]
    Unreleased,
    #[error(
        "has format version {found}, and this build supports only versions up to {newest}; keep the directory, and start \
         this node with the newer release that wrote it"
    )]
    Newer { found: FormatVersion, newest: FormatVersion },
}
