//! Ids that clients choose: of groups, group members and transactional producers. Any text of up to
//! [`TEXT_ID_BYTES_MAX`] bytes is allowed. Only a group id may be empty.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The reason why an id was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextIdError {
    #[error("a {what} can't be empty")]
    Empty { what: &'static str },
    #[error("the {what} is {length} bytes long; at most {max} are allowed", max = TEXT_ID_BYTES_MAX)]
    TooLong { what: &'static str, length: usize },
}

/// The longest group id, member id, instance id or transactional id, in bytes of UTF-8.
pub const TEXT_ID_BYTES_MAX: usize = 1024;

/// The beginning of the group ids and transactional ids with which brokers remember what a publisher of the service
/// `Records` has stored. Clients can't use such ids.
pub const PUBLISHER_PREFIX: &str = "__publisher.";

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident, $what:literal, may_be_empty: $may_be_empty:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            pub fn new(text: impl AsRef<str>) -> Result<Self, TextIdError> {
                match text.as_ref() {
                    "" if !$may_be_empty => Err(TextIdError::Empty { what: $what }),
                    text if text.len() > TEXT_ID_BYTES_MAX => {
                        Err(TextIdError::TooLong { what: $what, length: text.len() })
                    }
                    text => Ok(Self(text.into())),
                }
            }
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl TryFrom<String> for $name {
            type Error = TextIdError;
            fn try_from(text: String) -> Result<Self, TextIdError> {
                Self::new(text)
            }
        }
        impl std::str::FromStr for $name {
            type Err = TextIdError;
            fn from_str(text: &str) -> Result<Self, TextIdError> {
                Self::new(text)
            }
        }
        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.0.as_ref().to_owned()
            }
        }
        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }
        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

text_id! {
    /// The id of a consumer group. The group with the empty id has offsets, and never members.
    GroupId, "group id", may_be_empty: true
}
text_id! {
    /// The id of a group member. A client that restarts has another one.
    MemberId, "member id", may_be_empty: false
}
text_id! {
    /// The id that a static member keeps over restarts (`group.instance.id`, KIP-345).
    InstanceId, "group.instance.id", may_be_empty: false
}
text_id! {
    /// The id that a transactional producer keeps over restarts (`transactional.id`).
    TransactionalId, "transactional id", may_be_empty: false
}

impl GroupId {
    /// Returns the id of a group that can have members. Fails if `text` is empty or too long.
    pub fn for_members(text: &str) -> Result<Self, TextIdError> {
        if text.is_empty() { Err(TextIdError::Empty { what: "group id" }) } else { Self::new(text) }
    }
}

/// Which records of transactions a reader is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum IsolationLevel {
    /// Shows all records below the high watermark, also those of open and aborted transactions.
    #[default]
    ReadUncommitted,
    /// Shows records below the last stable offset only, and none of aborted transactions.
    ReadCommitted,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_and_too_long_ids_are_rejected() {
        assert_eq!(MemberId::new(""), Err(TextIdError::Empty { what: "member id" }));
        assert_eq!(GroupId::for_members(""), Err(TextIdError::Empty { what: "group id" }));
        assert!(GroupId::new("").is_ok());
        assert_eq!(MemberId::new("x".repeat(1025)), Err(TextIdError::TooLong { what: "member id", length: 1025 }));
        assert_eq!(TransactionalId::new("orders/1").unwrap().as_str(), "orders/1");
    }
}
