//! The names of nodes in their certificates.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{BrokerId, ControllerId};

/// The name of a broker or controller, as a URI in its certificate: `highwater://broker/1` or
/// `highwater://controller/2`. The certificate of a node with both roles has both names.
///
/// A caller is broker 1 only if its certificate has the name of broker 1, whatever its requests say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeName {
    Broker(BrokerId),
    Controller(ControllerId),
}

/// The text is not the name of a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not the name of a node; such a name is like highwater://broker/1 or highwater://controller/2")]
pub struct NodeNameError(String);

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker(id) => write!(f, "highwater://broker/{id}"),
            Self::Controller(id) => write!(f, "highwater://controller/{id}"),
        }
    }
}

/// Accepts exactly what `Display` writes, so that each node has one name only. `highwater://broker/01` is rejected.
impl FromStr for NodeName {
    type Err = NodeNameError;
    fn from_str(text: &str) -> Result<Self, NodeNameError> {
        let broker = text.strip_prefix("highwater://broker/").and_then(|id| id.parse().ok()).map(Self::Broker);
        let controller = text.strip_prefix("highwater://controller/").and_then(|id| id.parse().ok());
        let name = broker.or(controller.map(Self::Controller));
        name.filter(|name| name.to_string() == text).ok_or_else(|| NodeNameError(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_one_name_and_nothing_else_is_taken_for_it() {
        let names = [NodeName::Broker(BrokerId::new(1)), NodeName::Controller(ControllerId::new(20))];
        assert_eq!(names.map(|name| name.to_string()), ["highwater://broker/1", "highwater://controller/20"]);
        assert_eq!(names.map(|name| name.to_string().parse()), names.map(Ok));
        for other in [
            "",
            "broker/1",
            "highwater://broker/",
            "highwater://broker/01",
            "highwater://broker/+1",
            "highwater://broker/1/",
            "highwater://broker/4294967296",
            "highwater://Broker/1",
            "highwater://client/1",
            "https://broker/1",
        ] {
            assert_eq!(other.parse::<NodeName>(), Err(NodeNameError(other.to_owned())));
        }
    }
}
