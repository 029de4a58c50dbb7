//! Converts the requests about ACLs, users and quotas, and their results. `highwater-proto` converts single ACLs.

use std::collections::BTreeSet;

use highwater_broker::requests::{DescribedCredential, DescribedUser};
use highwater_metadata::{ClientQuotas, CredentialChange, QuotaChange};
use highwater_proto::{scram_credential, scram_mechanism, v1};
use highwater_security::{Acl, AclFilter, QuotaEntity, QuotaError, QuotaValue};
use highwater_types::RequestError;

/// Decodes the filter of a request. Without one, the request is about all ACLs.
pub(crate) fn filter(filter: Option<v1::AclFilter>) -> Result<AclFilter, RequestError> {
    filter.map_or(Ok(AclFilter::ALL), AclFilter::try_from)
}

pub(crate) fn filters(filters: Vec<v1::AclFilter>) -> Result<Vec<AclFilter>, RequestError> {
    filters.into_iter().map(AclFilter::try_from).collect()
}

pub(crate) fn acls(acls: Vec<v1::Acl>) -> Result<Vec<Acl>, RequestError> {
    acls.into_iter().map(Acl::try_from).collect()
}

/// Encodes the ACLs that each filter matched. An ACL that several filters matched is in the response once.
pub(crate) fn deleted(by_filter: Vec<Vec<Acl>>) -> v1::DeleteAclsResponse {
    let deleted: BTreeSet<&Acl> = by_filter.iter().flatten().collect();
    v1::DeleteAclsResponse { deleted: deleted.into_iter().map(v1::Acl::from).collect() }
}

pub(crate) fn user_info(user: DescribedUser) -> v1::UserInfo {
    let mechanism = |DescribedCredential { mechanism, iterations, salt }| v1::UserMechanism {
        mechanism: mechanism.code().into(),
        iterations,
        salt: salt.into(),
    };
    v1::UserInfo { name: user.name, mechanisms: user.credentials.into_iter().map(mechanism).collect() }
}

/// Decodes changes of credentials, each with its `stored_key_if_unchanged`.
pub(crate) fn credential_changes(
    changes: Vec<v1::CredentialChange>,
) -> Result<Vec<(CredentialChange, Vec<u8>)>, RequestError> {
    let decode = |change: v1::CredentialChange| {
        let mechanism = scram_mechanism(change.mechanism)?;
        let credential = change.credential.map(|credential| scram_credential(mechanism, credential)).transpose()?;
        Ok((CredentialChange { user: change.user, mechanism, credential }, change.stored_key_if_unchanged.to_vec()))
    };
    changes.into_iter().map(decode).collect()
}

pub(crate) fn quotas(quotas: &ClientQuotas) -> v1::DescribeQuotasResponse {
    let quotas = quotas.iter().flat_map(|(entity, values)| {
        values.iter().map(move |(key, value)| v1::Quota {
            entity: Some(entity.into()),
            key: key.to_string(),
            value: value.get(),
        })
    });
    v1::DescribeQuotasResponse { quotas: quotas.collect() }
}

pub(crate) fn quota_changes(changes: Vec<v1::QuotaChange>) -> Result<Vec<QuotaChange>, RequestError> {
    let invalid = |error: QuotaError| RequestError::invalid(error.to_string());
    let decode = |change: v1::QuotaChange| {
        Ok(QuotaChange {
            entity: QuotaEntity::try_from(change.entity.unwrap_or_default())?,
            key: change.key.parse().map_err(invalid)?,
            value: change.value.map(QuotaValue::new).transpose().map_err(invalid)?,
        })
    };
    changes.into_iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use highwater_security::{Operation, PatternType, Permission, Principal, ResourceType};

    use super::*;

    #[test]
    fn an_acl_that_two_filters_matched_gets_one_response() {
        let acl = |name: &str| Acl {
            resource_type: ResourceType::Topic,
            name: name.to_owned(),
            pattern_type: PatternType::Literal,
            principal: Principal::user("alice"),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        let response = deleted(vec![vec![acl("orders"), acl("clicks")], vec![], vec![acl("orders")]]);
        let names: Vec<&str> = response.deleted.iter().map(|acl| acl.name.as_str()).collect();
        assert_eq!(names, ["clicks", "orders"]);
    }
}
