//! The commands that errors suggest to a caller who lacks a permission.

use highwater_security::{Operation, Principal, ResourceType};
use highwater_types::shell::quote;

/// Returns the command line that allows `principal` to carry out `operation` on a resource. A test of the command line
/// holds that it does.
pub fn allowing_command(principal: &Principal, operation: Operation, resource: ResourceType, name: &str) -> String {
    let principal = quote(principal.as_str());
    let flag = flag_of(resource, name);
    format!("highwater acl create --allow {principal} --operation {operation} {flag}")
}

/// Returns the flag by which the command line names a resource.
pub(super) fn flag_of(resource: ResourceType, name: &str) -> String {
    match resource {
        ResourceType::Topic => format!("--topic {}", quote(name)),
        ResourceType::Group => format!("--group {}", quote(name)),
        ResourceType::TransactionalId => format!("--transactional-id {}", quote(name)),
        ResourceType::Cluster | ResourceType::DelegationToken | ResourceType::User => "--cluster".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_in_a_suggested_command_can_not_run_another_command() {
        let command = |principal: &str, group: &str| {
            allowing_command(&Principal::user(principal), Operation::Read, ResourceType::Group, group)
        };
        let begin = "highwater acl create --allow";
        assert_eq!(command("alice", "billing"), format!("{begin} User:alice --operation Read --group billing"));
        assert_eq!(command("CN=a b", "$(x)"), format!("{begin} 'User:CN=a b' --operation Read --group '$(x)'"));
        assert_eq!(command("a", "b'; x"), format!(r"{begin} User:a --operation Read --group 'b'\''; x'"));
    }
}
