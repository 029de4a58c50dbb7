//! The format version of a data directory keeps a build from opening files that it would misread.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The version of the files in the data directory of a broker or a controller. A node checks it before it reads or
/// changes any of its data.
///
/// Only the modules named `conversion` in `highwater-storage` and `highwater-controller` know earlier versions. A JSON
/// field that may be ignored needs no new version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FormatVersion(u32);

impl FormatVersion {
    /// The version that this build reads and writes.
    pub const CURRENT: Self = Self(5);

    pub const fn new(version: u32) -> Self {
        Self(version)
    }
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
    /// Returns the version of the directory. Fails if it has none, or a newer one than this build.
    pub fn version(&self) -> Result<FormatVersion, UnsupportedFormat> {
        match self.format_version {
            Some(found) if found > FormatVersion::CURRENT => Err(UnsupportedFormat::Newer { found }),
            Some(found) => Ok(found),
            None => Err(UnsupportedFormat::Older),
        }
    }
}

/// The reason why this build can't use a data directory. As text, it follows the name of the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedFormat {
    #[error(
        "was written by a version before 0.6.0, which this build can't convert; its data is unchanged. Upgrade the \
         cluster to 0.6.0 first, or start with an empty data directory"
    )]
    Older,
    #[error(
        "was not shut down cleanly, so this build can't convert it; its data is unchanged. Start this broker and the \
         controllers with 0.6.0, wait until the broker is online, and stop it with SIGTERM. If the controllers are \
         already converted, see docs/guides/upgrades.md"
    )]
    Unclean,
    #[error(
        "has format version {found}, and this build supports only version {current}; keep the directory, and start \
         this node with the newer release that wrote it",
        current = FormatVersion::CURRENT
    )]
    Newer { found: FormatVersion },
}
