//! Principals: the names under which ACLs and quotas know a client.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The name under which ACLs know a client, such as `User:alice`.
///
/// A principal has a kind and a name. Clients are always of the kind `User`. The name can have any characters, colons
/// too. [`Principal::check`] rejects the principals that are almost certainly typing mistakes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
// The text `KIND:NAME`, so that a hash and a comparison read one string. The kind is not empty and has no colon.
pub struct Principal(Arc<str>);

/// The reason why a text is not a principal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a principal; write it as \"User:NAME\"")]
pub struct PrincipalError(String);

/// The reason why a principal in an ACL or a setting would not match the clients that it is meant for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnmatchablePrincipal {
    #[error("{0:?} would never match a client; a principal begins with \"User:\", with a capital U")]
    Kind(Principal),
    #[error("{0:?} would never match a client; its name is empty, or begins or ends with a space")]
    Blank(Principal),
    #[error("{0:?} is not a pattern; name each user, or write \"User:*\" in an ACL for all users")]
    Pattern(Principal),
    #[error("{0:?} is read as the name of one user; give each principal separately")]
    List(Principal),
}

impl Principal {
    /// Returns the principal of an authenticated user.
    pub fn user(name: &str) -> Self {
        Self(format!("User:{name}").into())
    }

    /// Returns the principal of a client that did not authenticate itself: `User:ANONYMOUS`.
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    /// Returns the principal that stands for all users in an ACL: `User:*`.
    pub fn everybody() -> Self {
        Self::user("*")
    }

    /// Returns what this principal stands for, if that is not one user. No user with a password can have such a name.
    pub fn reserved_for(&self) -> Option<&'static str> {
        if *self == Self::everybody() {
            Some("all users in an ACL")
        } else if *self == Self::anonymous() {
            Some("clients that have not authenticated")
        } else {
            None
        }
    }

    /// Splits a list of principals at semicolons, as in Kafka's `super.users`, and at each comma that `User:` follows.
    /// Other commas belong to a name: `User:CN=a,O=b,User:c` has two items. Items are trimmed, and empty ones left out.
    pub fn split_list(list: &str) -> Vec<&str> {
        let mut items = Vec::new();
        let mut start = 0;
        for (at, separator) in list.match_indices([',', ';']) {
            let rest = list[at + 1..].trim_start();
            let begins_item = rest.get(..5).is_some_and(|kind| kind.eq_ignore_ascii_case("User:"));
            if separator == ";" || begins_item || rest.is_empty() {
                items.push(list[start..at].trim());
                start = at + 1;
            }
        }
        items.push(list[start..].trim());
        items.retain(|item| !item.is_empty());
        items
    }

    /// Fails if this principal can't match a client, or only by accident. Names are compared exactly, so an ACL that
    /// denies `user:billing` or `User:bill*` would deny nothing. `User:*` passes, and so does `User:*.example.org`,
    /// which is the common name of a wildcard certificate.
    pub fn check(&self) -> Result<(), UnmatchablePrincipal> {
        let name = self.name();
        let error = if self.kind() != "User" {
            UnmatchablePrincipal::Kind
        } else if name.is_empty() || name.trim() != name {
            UnmatchablePrincipal::Blank
        } else if name != "*" && name.ends_with('*') {
            UnmatchablePrincipal::Pattern
        } else if Self::split_list(self.as_str()).iter().skip(1).any(|item| item.starts_with("User:")) {
            UnmatchablePrincipal::List
        } else {
            return Ok(());
        };
        Err(error(self.clone()))
    }

    pub fn kind(&self) -> &str {
        self.0.split_once(':').map_or("", |(kind, _)| kind)
    }

    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or("", |(_, name)| name)
    }

    /// Returns the principal as text, such as `User:alice`.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Principal {
    type Err = PrincipalError;
    fn from_str(text: &str) -> Result<Self, PrincipalError> {
        match text.split_once(':') {
            Some((kind, _)) if !kind.is_empty() => Ok(Self(text.into())),
            _ => Err(PrincipalError(text.to_owned())),
        }
    }
}
impl TryFrom<String> for Principal {
    type Error = PrincipalError;
    fn try_from(text: String) -> Result<Self, PrincipalError> {
        text.parse()
    }
}
impl From<Principal> for String {
    fn from(principal: Principal) -> Self {
        principal.0.as_ref().to_owned()
    }
}
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_is_text_with_a_kind_and_a_name() {
        let alice = Principal::user("alice");
        assert_eq!((alice.kind(), alice.name(), alice.to_string().as_str()), ("User", "alice", "User:alice"));
        assert_eq!("User:alice".parse(), Ok(alice.clone()));
        assert_eq!(serde_json::to_string(&alice).unwrap(), r#""User:alice""#);
        assert_eq!(serde_json::from_str::<Principal>(r#""User:alice""#).unwrap(), alice);
        let distinguished = "User:CN=a:b,OU=c".parse::<Principal>().unwrap();
        assert_eq!((distinguished.kind(), distinguished.name()), ("User", "CN=a:b,OU=c"));
    }

    #[test]
    fn a_text_without_a_kind_is_rejected() {
        for text in ["", "alice", ":alice"] {
            assert_eq!(text.parse::<Principal>(), Err(PrincipalError(text.to_owned())));
        }
    }

    #[test]
    fn a_list_is_split_at_semicolons_and_at_commas_between_principals() {
        assert_eq!(Principal::split_list(" User:CN=a,O=b; User:c ;;"), ["User:CN=a,O=b", "User:c"]);
        assert_eq!(Principal::split_list("User:CN=a,O=b, User:c,user:d,"), ["User:CN=a,O=b", "User:c", "user:d"]);
        assert_eq!(Principal::split_list(""), [""; 0]);
    }

    #[test]
    fn a_principal_that_would_never_match_is_rejected() {
        let check = |text: &str| text.parse::<Principal>().unwrap().check();
        for text in ["User:alice", "User:*", "User:*.example.org", "User:CN=a,O=b", "User:Billing, EU", "User:a:b"] {
            assert_eq!(check(text), Ok(()), "{text}");
        }
        for text in ["user:a", "Group:a", "User:", "User: a", "User:bill*", "User:a;User:b", "User:a,User:b"] {
            assert!(check(text).is_err(), "{text}");
        }
    }
}
