//! The source's ACLs, and the fence of a cut-over.

use highwater_kafka_client::text;
use highwater_security::{Acl, Operation, PatternFilter, PatternType, Permission, ResourceType};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{ApiKey, CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

use super::{Source, SourceError};

/// "Any value" in a filter.
const ANY: i8 = 1;

/// Returns `None` if the ACL has a value that only the source knows.
fn parse(resource: &DescribeAclsResource, entry: &AclDescription) -> Option<Acl> {
    Some(Acl {
        resource_type: ResourceType::from_code(resource.resource_type).ok()?,
        name: resource.resource_name.to_string(),
        pattern_type: PatternType::from_code(resource.pattern_type).ok()?,
        principal: entry.principal.parse().ok()?,
        host: entry.host.to_string(),
        operation: Operation::from_code(entry.operation).ok()?,
        permission: Permission::from_code(entry.permission_type).ok()?,
    })
}

impl Source {
    /// Returns all ACLs, as any broker knows them.
    pub async fn acls(&self) -> Result<Vec<Acl>, SourceError> {
        self.acls_of(None).await
    }

    /// Returns the ACLs that a broker enforces. It has none if it has no authorizer.
    pub async fn acls_of(&self, broker: Option<i32>) -> Result<Vec<Acl>, SourceError> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(PatternFilter::Any.code())
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.call(broker, |_| request).await?;
        if response.error_code == ResponseError::SecurityDisabled.code() {
            return Ok(Vec::new());
        }
        SourceError::check(ApiKey::DescribeAcls, "the cluster", response.error_code)?;
        let resources = response.resources.iter();
        Ok(resources.flat_map(|resource| resource.acls.iter().filter_map(|entry| parse(resource, entry))).collect())
    }

    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), SourceError> {
        let creation = |acl: &Acl| {
            AclCreation::default()
                .with_resource_type(acl.resource_type.code())
                .with_resource_name(text(&acl.name))
                .with_resource_pattern_type(acl.pattern_type.code())
                .with_principal(text(acl.principal.as_str()))
                .with_host(text(&acl.host))
                .with_operation(acl.operation.code())
                .with_permission_type(acl.permission.code())
        };
        let request = CreateAclsRequest::default().with_creations(acls.iter().map(creation).collect());
        let response = self.call(None, |_| request).await?;
        response
            .results
            .iter()
            .try_for_each(|result| SourceError::check(ApiKey::CreateAcls, "the fence", result.error_code))
    }

    /// Deletes exactly these ACLs.
    pub async fn delete_acls(&self, acls: &[Acl]) -> Result<(), SourceError> {
        let filter = |acl: &Acl| {
            DeleteAclsFilter::default()
                .with_resource_type_filter(acl.resource_type.code())
                .with_resource_name_filter(Some(text(&acl.name)))
                .with_pattern_type_filter(acl.pattern_type.code())
                .with_principal_filter(Some(text(acl.principal.as_str())))
                .with_host_filter(Some(text(&acl.host)))
                .with_operation(acl.operation.code())
                .with_permission_type(acl.permission.code())
        };
        let request = DeleteAclsRequest::default().with_filters(acls.iter().map(filter).collect());
        let response = self.call(None, |_| request).await?;
        let results = response.filter_results.iter();
        let mut codes =
            results.flat_map(|result| result.matching_acls.iter().map(|acl| acl.error_code).chain([result.error_code]));
        codes.try_for_each(|code| SourceError::check(ApiKey::DeleteAcls, "the fence", code))
    }
}
