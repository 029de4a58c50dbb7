//! The pages of users, ACLs and quotas.

use highwater_broker::requests::DescribedUser;
use highwater_security::{Acl, Operation, PatternType, Permission, QuotaEntity, QuotaKey, QuotaValue, ResourceType};
use highwater_types::units::format_rate;
use highwater_types::words::join;
use maud::{Html, html};

use crate::paging::Paging;
use crate::params::{Params, link};

const PAGES: [(&str, &str); 3] = [("Users", "/users"), ("ACLs", "/acls"), ("Quotas", "/quotas")];
/// The types of resources whose ACLs have an effect.
const RESOURCE_TYPES: [ResourceType; 4] =
    [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId, ResourceType::Cluster];

fn intro(title: &str, text: &str) -> Html {
    html! {
        section.intro {
            nav.tabs aria-label="Access" {
                @for (name, path) in PAGES { a href=(path) aria-current=[(name == title).then_some("page")] { (name) } }
            }
            h1 { (title) }
            p { (text) }
        }
    }
}

pub fn users(users: &[DescribedUser], params: &Params, may_change: bool) -> Html {
    let paging = Paging::new(users.len(), params.get("page"));
    html! {
        (intro("Users", "Users with SCRAM credentials. Principals of certificates and tokens are not listed."))
        section.close {
            @if users.is_empty() {
                p.empty { "No users." }
            } @else {
                table {
                    thead { tr { th { "User" } th.wide { "Mechanisms" } th.number { "Actions" } } }
                    tbody {
                        @for user in &users[paging.rows()] {
                            @let named = [("user", user.name.as_str())];
                            tr {
                                td.name { (user.name) }
                                td.wide.quiet { (join(user.credentials.iter().map(|credential| credential.mechanism))) }
                                td.links {
                                    a href=(link("/acls", &[("filter", &format!("User:{}", user.name))])) { "ACLs" }
                                    @if may_change {
                                        " " a href=(link("/user/password", &named)) { "Set password…" }
                                        " " a href=(link("/user/delete", &named)) { "Delete…" }
                                    }
                                }
                            }
                        }
                    }
                }
                (paging.links("/users", params))
            }
        }
        @if may_change {
            section {
                h2 { "Create user" }
                form.line action="/user/password" {
                    label { "Name" input name="user" required autocomplete="off"; }
                    button { "Preview" }
                }
            }
        }
    }
}

/// The page of a cluster in which ACLs have no effect.
pub fn no_access_control() -> Html {
    intro("ACLs", "Authorization is disabled: all clients have full access. Set security.super_users to enable it.")
}

/// The page with the ACLs that match the filter.
pub fn acls(acls: &[&Acl], params: &Params, may_change: bool) -> Html {
    let paging = Paging::new(acls.len(), params.get("page"));
    html! {
        (intro("ACLs", "Deny takes precedence over Allow. Super users bypass ACLs."))
        section.close {
            form.line role="search" {
                label.grow {
                    "Search"
                    input type="search" name="filter" value=(params.get("filter")) placeholder="principal or resource"
                        autocomplete="off";
                }
                button { "Filter" }
            }
        }
        section.close {
            @if acls.is_empty() {
                p.empty { "No ACLs found." }
            } @else {
                (acl_table(&acls[paging.rows()], may_change))
                (paging.links("/acls", params))
            }
        }
        @if may_change { section { h2 { "Create ACL" } (acl_form()) } }
    }
}

pub fn acl_table(acls: &[&Acl], may_delete: bool) -> Html {
    html! {
        table {
            thead {
                tr {
                    th { "Principal" } th { "Permission" } th { "Resource" } @if may_delete { th.number { "Actions" } }
                }
            }
            tbody {
                @for acl in acls {
                    tr {
                        td.name { (acl.principal) @if acl.host != "*" { " " small { "from " (acl.host) } } }
                        td { span.risk[acl.permission == Permission::Deny] { (acl.permission) } " " (acl.operation) }
                        td.name {
                            span.quiet { (acl.resource_type) } " "
                            @if acl.resource_type != ResourceType::Cluster { code { (acl.name) } }
                            @if acl.pattern_type == PatternType::Prefixed { " " small { "prefixed" } }
                        }
                        @if may_delete { td.links { a href=(delete_link(acl)) { "Delete…" } } }
                    }
                }
            }
        }
    }
}

fn delete_link(acl: &Acl) -> String {
    let fields = [
        ("permission", acl.permission.to_string()),
        ("principal", acl.principal.to_string()),
        ("operation", acl.operation.to_string()),
        ("resource", acl.resource_type.to_string()),
        ("pattern", acl.pattern_type.to_string()),
        ("name", acl.name.clone()),
        ("host", acl.host.clone()),
    ];
    link("/acl/delete", &fields.each_ref().map(|(name, value)| (*name, value.as_str())))
}

fn select<T: ToString>(label: &str, name: &str, values: impl IntoIterator<Item = T>) -> Html {
    html! { label { (label) select name=(name) { @for value in values { option { (value.to_string()) } } } } }
}

fn acl_form() -> Html {
    let has_effect = |operation: &&Operation| RESOURCE_TYPES.iter().any(|it| it.operations().contains(operation));
    html! {
        form.line action="/acl/create" {
            (select("Permission", "permission", [Permission::Allow, Permission::Deny]))
            label { "Principal" input name="principal" placeholder="User:alice" size="12" required autocomplete="off"; }
            (select("Operation", "operation", Operation::VALUES.iter().filter(has_effect).chain([&Operation::All])))
            (select("Resource", "resource", RESOURCE_TYPES))
            label { "Name" input name="name" placeholder="orders, or *" size="12" autocomplete="off"; }
            (select("Pattern", "pattern", PatternType::VALUES))
            label { "Host" input name="host" placeholder="any" size="6" autocomplete="off"; }
            button { "Preview" }
        }
    }
}

/// Returns the clients of a quota in words, as in `user alice and default client-id`.
pub fn describe_entity(entity: &QuotaEntity) -> String {
    let part = |(kind, name): (&str, Option<String>)| {
        name.map_or_else(|| format!("default {kind}"), |it| format!("{kind} {it}"))
    };
    join(entity.parts().into_iter().map(part))
}

pub fn format_quota(key: QuotaKey, value: QuotaValue) -> String {
    let value = value.get();
    match key {
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => format_rate(value),
        QuotaKey::RequestPercentage => format!("{value} % of a CPU"),
        QuotaKey::ControllerMutationRate => format!("{value} partitions/s"),
        QuotaKey::ConnectionCreationRate => format!("{value} connections/s"),
    }
}

pub fn quotas(quotas: &[(&QuotaEntity, QuotaKey, QuotaValue)], params: &Params, may_change: bool) -> Html {
    let paging = Paging::new(quotas.len(), params.get("page"));
    let remove_link = |entity: &QuotaEntity, key: QuotaKey| {
        let parts = entity.parts();
        let names = parts.iter().map(|(kind, name)| (*kind, name.as_deref().unwrap_or("*")));
        link("/quota/set", &names.chain([("quota", key.as_str())]).collect::<Vec<_>>())
    };
    html! {
        (intro("Quotas", "Quotas apply per broker. Clients that exceed them are throttled."))
        section.close {
            @if quotas.is_empty() {
                p.empty { "No quotas." }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Entity" }
                            th { "Quota" }
                            th.number { "Limit" }
                            @if may_change { th.number { "Actions" } }
                        }
                    }
                    tbody {
                        @for (entity, key, value) in &quotas[paging.rows()] {
                            tr {
                                td.name { (describe_entity(entity)) }
                                td.name { (key) }
                                td.number { (format_quota(*key, *value)) }
                                @if may_change { td.links { a href=(remove_link(entity, *key)) { "Remove…" } } }
                            }
                        }
                    }
                }
                (paging.links("/quotas", params))
            }
        }
        @if may_change {
            section {
                h2 { "Set quota" }
                p.quiet { "Enter a user, a client ID, both, or an IP address. Use * for the default." }
                form.line action="/quota/set" {
                    label { "User" input name="user" size="12" autocomplete="off"; }
                    label { "Client ID" input name="client-id" size="12" autocomplete="off"; }
                    label { "IP address" input name="ip" size="12" autocomplete="off"; }
                    (select("Quota", "quota", QuotaKey::VALUES))
                    label { "Limit" input name="value" placeholder="10MiB" size="8" required autocomplete="off"; }
                    button { "Preview" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_security::Principal;

    use super::*;

    #[test]
    fn no_name_in_an_acl_becomes_html_and_only_administrators_get_forms() {
        let acl = Acl {
            resource_type: ResourceType::Group,
            name: "<b>&\"".to_owned(),
            pattern_type: PatternType::Prefixed,
            principal: Principal::user("<b>"),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission: Permission::Deny,
        };
        let page = |may_change| acls(&[&acl], &Params::default(), may_change).into_string();
        assert!(!page(true).contains("<b>") && page(true).contains("name=%3Cb%3E%26%22"), "{}", page(true));
        assert!(page(true).contains("/acl/create") && !page(false).contains("/acl/"));
    }
}
