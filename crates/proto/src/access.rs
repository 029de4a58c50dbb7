//! Conversion of ACLs, filters, credentials and the entities of quotas.
//!
//! The enums have the same numbers in both forms, which are those of Kafka's protocol. Only 0 is different: it stands
//! for "not said", which means every value in a filter, and is rejected in an ACL.

use std::fmt;

use highwater_security::{
    Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, Principal, QuotaEntity, ResourceType,
    SCRAM_ITERATIONS_MAX, SCRAM_ITERATIONS_MIN, ScramCredential, ScramMechanism,
};
use highwater_types::RequestError;

use crate::v1;

/// Decodes an enum that must have a value.
fn decode<T, E: fmt::Display>(number: i32, from_code: fn(i8) -> Result<T, E>) -> Result<T, RequestError> {
    let code = i8::try_from(number);
    let code = code.map_err(|_| RequestError::invalid(format!("{number} is no value of Kafka's protocol")))?;
    from_code(code).map_err(|error| RequestError::invalid(error.to_string()))
}

/// Decodes an enum of a filter, where 0 stands for every value.
fn decode_any<T, E: fmt::Display>(number: i32, from_code: fn(i8) -> Result<T, E>) -> Result<Option<T>, RequestError> {
    if number == 0 { Ok(None) } else { decode(number, from_code).map(Some) }
}

fn decode_principal(text: &str) -> Result<Principal, RequestError> {
    text.parse().map_err(|error: highwater_security::PrincipalError| RequestError::invalid(error.to_string()))
}

impl From<&Acl> for v1::Acl {
    fn from(acl: &Acl) -> Self {
        Self {
            resource_type: acl.resource_type.code().into(),
            name: acl.name.clone(),
            pattern_type: acl.pattern_type.code().into(),
            principal: acl.principal.to_string(),
            host: acl.host.clone(),
            operation: acl.operation.code().into(),
            permission: acl.permission.code().into(),
        }
    }
}

impl TryFrom<v1::Acl> for Acl {
    type Error = RequestError;
    fn try_from(acl: v1::Acl) -> Result<Self, RequestError> {
        Ok(Self {
            resource_type: decode(acl.resource_type, ResourceType::from_code)?,
            name: acl.name,
            pattern_type: decode(acl.pattern_type, PatternType::from_code)?,
            principal: decode_principal(&acl.principal)?,
            host: acl.host,
            operation: decode(acl.operation, Operation::from_code)?,
            permission: decode(acl.permission, Permission::from_code)?,
        })
    }
}

impl From<&AclFilter> for v1::AclFilter {
    fn from(filter: &AclFilter) -> Self {
        let pattern_type = match filter.pattern_type {
            PatternFilter::Any => 0,
            other => other.code().into(),
        };
        Self {
            resource_type: filter.resource_type.map_or(0, |resource_type| resource_type.code().into()),
            name: filter.name.clone(),
            pattern_type,
            principal: filter.principal.as_ref().map(ToString::to_string),
            host: filter.host.clone(),
            operation: filter.operation.map_or(0, |operation| operation.code().into()),
            permission: filter.permission.map_or(0, |permission| permission.code().into()),
        }
    }
}

impl TryFrom<v1::AclFilter> for AclFilter {
    type Error = RequestError;
    fn try_from(filter: v1::AclFilter) -> Result<Self, RequestError> {
        Ok(Self {
            resource_type: decode_any(filter.resource_type, ResourceType::from_code)?,
            name: filter.name,
            pattern_type: decode_any(filter.pattern_type, PatternFilter::from_code)?.unwrap_or(PatternFilter::Any),
            principal: filter.principal.as_deref().map(decode_principal).transpose()?,
            host: filter.host,
            operation: decode_any(filter.operation, Operation::from_code)?,
            permission: decode_any(filter.permission, Permission::from_code)?,
        })
    }
}

impl From<&QuotaEntity> for v1::QuotaEntity {
    fn from(entity: &QuotaEntity) -> Self {
        let part = |(kind, name): (&str, Option<String>)| v1::QuotaEntityPart { kind: kind.to_owned(), name };
        Self { parts: entity.parts().into_iter().map(part).collect() }
    }
}

impl TryFrom<v1::QuotaEntity> for QuotaEntity {
    type Error = RequestError;
    fn try_from(entity: v1::QuotaEntity) -> Result<Self, RequestError> {
        let parts: Vec<_> = entity.parts.iter().map(|part| (&*part.kind, part.name.as_deref())).collect();
        Self::from_parts(&parts).map_err(|error| RequestError::invalid(error.to_string()))
    }
}

/// Decodes a SCRAM mechanism.
pub fn scram_mechanism(number: i32) -> Result<ScramMechanism, RequestError> {
    decode(number, ScramMechanism::from_code)
}

/// Decodes a credential for `mechanism`. Fails if no client could authenticate with it, or if its number of iterations
/// is not allowed.
pub fn scram_credential(
    mechanism: ScramMechanism,
    credential: v1::ScramCredential,
) -> Result<ScramCredential, RequestError> {
    let v1::ScramCredential { salt, iterations, stored_key, server_key } = credential;
    if !(SCRAM_ITERATIONS_MIN..=SCRAM_ITERATIONS_MAX).contains(&iterations) {
        let message = format!(
            "a credential can't have {iterations} iterations; {SCRAM_ITERATIONS_MIN} to {SCRAM_ITERATIONS_MAX} are \
             allowed"
        );
        return Err(RequestError::invalid(message));
    }
    let key_bytes = match mechanism {
        ScramMechanism::Sha256 => 32,
        ScramMechanism::Sha512 => 64,
    };
    if salt.is_empty() || stored_key.len() != key_bytes || server_key.len() != key_bytes {
        let message = format!("a credential for {mechanism} needs a salt, and two keys of {key_bytes} bytes each");
        return Err(RequestError::invalid(message));
    }
    Ok(ScramCredential {
        salt: salt.to_vec(),
        iterations,
        stored_key: stored_key.to_vec(),
        server_key: server_key.to_vec(),
    })
}

impl From<ScramCredential> for v1::ScramCredential {
    fn from(credential: ScramCredential) -> Self {
        Self {
            salt: credential.salt.into(),
            iterations: credential.iterations,
            stored_key: credential.stored_key.into(),
            server_key: credential.server_key.into(),
        }
    }
}

/// Does not show the keys, because a credential is a secret.
impl fmt::Debug for v1::ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// Leaves out `stored_key_if_unchanged`, from which a weak password can be guessed.
impl fmt::Debug for v1::CredentialChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialChange")
            .field("user", &self.user)
            .field("mechanism", &self.mechanism)
            .field("credential", &self.credential)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the names of the values in the .proto file with those in `highwater-security`, by their numbers.
    #[test]
    fn every_value_has_the_same_name_and_number_in_both_forms() {
        fn check<T: Copy + fmt::Display>(values: &[T], code: fn(T) -> i8, name: fn(i32) -> Option<&'static str>) {
            for value in values {
                let name = name(code(*value).into()).expect("a value of the .proto file").replace('_', "");
                assert!(name.ends_with(&value.to_string().to_uppercase()), "{value} is {name}");
            }
        }
        check(ResourceType::VALUES, ResourceType::code, |it| {
            Some(v1::AclResourceType::try_from(it).ok()?.as_str_name())
        });
        check(PatternType::VALUES, PatternType::code, |it| Some(v1::AclPatternType::try_from(it).ok()?.as_str_name()));
        check(Operation::VALUES, Operation::code, |it| Some(v1::AclOperation::try_from(it).ok()?.as_str_name()));
        check(Permission::VALUES, Permission::code, |it| Some(v1::AclPermission::try_from(it).ok()?.as_str_name()));
        for mechanism in ScramMechanism::VALUES {
            let found = v1::ScramMechanism::try_from(i32::from(mechanism.code())).unwrap();
            let name = mechanism.as_str().replace("SCRAM", "SCRAM_MECHANISM").replace('-', "_");
            assert_eq!(found.as_str_name(), name);
        }
    }

    #[test]
    fn acls_and_filters_stay_the_same_on_their_way() {
        let acl = Acl {
            resource_type: ResourceType::Group,
            name: "billing".to_owned(),
            pattern_type: PatternType::Prefixed,
            principal: Principal::user("CN=a:b,O=c"),
            host: "10.0.0.1".to_owned(),
            operation: Operation::DescribeConfigs,
            permission: Permission::Deny,
        };
        assert_eq!(Acl::try_from(v1::Acl::from(&acl)), Ok(acl.clone()));
        let all_fields = AclFilter {
            resource_type: Some(acl.resource_type),
            name: Some(acl.name),
            pattern_type: PatternFilter::Match,
            principal: Some(acl.principal),
            host: Some(acl.host),
            operation: Some(acl.operation),
            permission: Some(acl.permission),
        };
        for filter in [all_fields, AclFilter::ALL] {
            assert_eq!(AclFilter::try_from(v1::AclFilter::from(&filter)), Ok(filter));
        }
        assert_eq!(v1::AclFilter::from(&AclFilter::ALL), v1::AclFilter::default());
    }

    #[test]
    fn an_acl_without_a_value_or_with_one_of_filters_is_rejected() {
        let valid = v1::Acl {
            resource_type: 2,
            name: "orders".to_owned(),
            pattern_type: 3,
            principal: "User:alice".to_owned(),
            host: "*".to_owned(),
            operation: 3,
            permission: 3,
        };
        assert!(Acl::try_from(valid.clone()).is_ok());
        let match_pattern = v1::AclPatternType::Match.into();
        for wrong in [
            v1::Acl { resource_type: 0, ..valid.clone() },
            v1::Acl { pattern_type: match_pattern, ..valid.clone() },
            v1::Acl { principal: "alice".to_owned(), ..valid.clone() },
            v1::Acl { operation: 300, ..valid.clone() },
            v1::Acl { permission: 1, ..valid },
        ] {
            assert!(Acl::try_from(wrong.clone()).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn the_entities_of_quotas_stay_the_same_on_their_way() {
        let alice = Some("alice".to_owned());
        let both = QuotaEntity::UserAndClientId { user: None, client_id: Some("app".to_owned()) };
        for entity in [QuotaEntity::User(alice), QuotaEntity::User(None), both, QuotaEntity::Ip(None)] {
            assert_eq!(QuotaEntity::try_from(v1::QuotaEntity::from(&entity)), Ok(entity));
        }
        assert!(QuotaEntity::try_from(v1::QuotaEntity::default()).is_err());
    }

    #[test]
    fn a_credential_is_accepted_only_for_its_own_mechanism_and_never_shown() {
        let sha256 = ScramMechanism::Sha256;
        let sha512 = ScramMechanism::Sha512;
        let credential = ScramCredential::from_password(sha256, "secret", &[7; 32], SCRAM_ITERATIONS_MIN);
        let wire = v1::ScramCredential::from(credential.clone());
        assert_eq!(format!("{wire:?}"), "ScramCredential { iterations: 4096, .. }");
        let change = v1::CredentialChange { stored_key_if_unchanged: "secret".into(), ..Default::default() };
        assert!(!format!("{change:?}").contains("secret"));
        assert_eq!(scram_credential(sha256, wire.clone()), Ok(credential));
        assert!(scram_credential(sha512, wire.clone()).is_err());
        assert!(scram_credential(sha256, v1::ScramCredential { iterations: 1, ..wire.clone() }).is_err());
        assert!(scram_credential(sha256, v1::ScramCredential { salt: Vec::new().into(), ..wire }).is_err());
    }
}
