//! DescribeAcls, CreateAcls and DeleteAcls (KIP-140). Without access control, all of them fail with SECURITY_DISABLED,
//! as in Kafka without an authorizer.

use std::collections::BTreeMap;

use highwater_security::{
    Acl, AclFilter, AclValueError, Operation, PatternFilter, PatternType, Permission, Principal, ResourceType,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::admin_items::{ItemError, code_and_message};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::error;
use crate::layout::{Field, Layout, array, int8, text};

const VERSIONS: (i16, i16) = (1, 3);
const FLEXIBLE: i16 = 2;
/// The fields of an ACL or a filter: resource type, resource name, pattern type, principal, host, operation, permission
/// type.
const ACL: &[Field] = &[int8(), text(), int8(), text(), text(), int8(), int8()];

fn str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

impl From<AclValueError> for ItemError {
    fn from(error: AclValueError) -> Self {
        Self::invalid(error.to_string())
    }
}

/// The fields of a filter, which DescribeAcls and DeleteAcls share. `None` stands for any value.
struct FilterFields<'a> {
    resource_type: i8,
    name: Option<&'a StrBytes>,
    pattern_type: i8,
    principal: Option<&'a StrBytes>,
    host: Option<&'a StrBytes>,
    operation: i8,
    permission: i8,
}

impl FilterFields<'_> {
    fn decode(&self) -> Result<AclFilter, ItemError> {
        let principal = self.principal.map(|text| text.parse::<Principal>()).transpose();
        Ok(AclFilter {
            resource_type: ResourceType::filter_from_code(self.resource_type)?,
            name: self.name.map(ToString::to_string),
            pattern_type: PatternFilter::from_code(self.pattern_type)?,
            principal: principal.map_err(|error| ItemError::invalid(error.to_string()))?,
            host: self.host.map(ToString::to_string),
            operation: Operation::filter_from_code(self.operation)?,
            permission: Permission::filter_from_code(self.permission)?,
        })
    }
}

pub(super) struct DescribeAcls;

impl Handler for DescribeAcls {
    type Request = DescribeAclsRequest;
    type Response = DescribeAclsResponse;
    const KEY: ApiKey = ApiKey::DescribeAcls;
    const VERSIONS: (i16, i16) = VERSIONS;
    const LAYOUT: Layout = Layout { flexible: FLEXIBLE, fields: ACL };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    fn described_items(_: &Self::Request) -> usize {
        usize::MAX
    }

    async fn handle(call: &Call, request: DescribeAclsRequest) -> Result<DescribeAclsResponse, CloseConnection> {
        let filter = FilterFields {
            resource_type: request.resource_type_filter,
            name: request.resource_name_filter.as_ref(),
            pattern_type: request.pattern_type_filter,
            principal: request.principal_filter.as_ref(),
            host: request.host_filter.as_ref(),
            operation: request.operation,
            permission: request.permission_type,
        };
        let found = match filter.decode() {
            Ok(filter) => call.listener.api.admin.describe_acls(&call.caller(), &filter).await.map_err(ItemError::from),
            Err(error) => Err(error),
        };
        let (code, message) = code_and_message(&found);
        let resources = by_resource(&found.unwrap_or_default());
        Ok(DescribeAclsResponse::default().with_error_code(code).with_error_message(message).with_resources(resources))
    }
}

/// Groups ACLs by the resources that they are for.
fn by_resource(acls: &[Acl]) -> Vec<DescribeAclsResource> {
    let mut resources: BTreeMap<(ResourceType, &str, PatternType), Vec<AclDescription>> = BTreeMap::new();
    for acl in acls {
        let described = AclDescription::default()
            .with_principal(str_bytes(acl.principal.as_str()))
            .with_host(str_bytes(&acl.host))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code());
        resources.entry((acl.resource_type, &acl.name, acl.pattern_type)).or_default().push(described);
    }
    let resource = |((resource_type, name, pattern_type), acls): ((ResourceType, &str, PatternType), _)| {
        DescribeAclsResource::default()
            .with_resource_type(resource_type.code())
            .with_resource_name(str_bytes(name))
            .with_pattern_type(pattern_type.code())
            .with_acls(acls)
    };
    resources.into_iter().map(resource).collect()
}

pub(super) struct CreateAcls;

impl Handler for CreateAcls {
    type Request = CreateAclsRequest;
    type Response = CreateAclsResponse;
    const KEY: ApiKey = ApiKey::CreateAcls;
    const VERSIONS: (i16, i16) = VERSIONS;
    const LAYOUT: Layout = Layout { flexible: FLEXIBLE, fields: &[array(ACL)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(results[error_code]);

    async fn handle(call: &Call, request: CreateAclsRequest) -> Result<CreateAclsResponse, CloseConnection> {
        let decoded: Vec<Result<Acl, ItemError>> = request.creations.iter().map(decode_acl).collect();
        let valid: Vec<Acl> = decoded.iter().filter_map(|acl| acl.as_ref().ok().cloned()).collect();
        let created = call.listener.api.admin.create_acls(&call.caller(), valid).await.map_err(ItemError::from);
        let result = |acl: Result<Acl, ItemError>| {
            let (code, message) = code_and_message(&acl.and_then(|_| created.clone()));
            AclCreationResult::default().with_error_code(code).with_error_message(message)
        };
        Ok(CreateAclsResponse::default().with_results(decoded.into_iter().map(result).collect()))
    }
}

/// Decodes an ACL that is to be created. Fails if it can't exist, so that the other ACLs of the request are created.
fn decode_acl(creation: &AclCreation) -> Result<Acl, ItemError> {
    let acl = Acl {
        resource_type: ResourceType::from_code(creation.resource_type)?,
        name: creation.resource_name.to_string(),
        pattern_type: PatternType::from_code(creation.resource_pattern_type)?,
        principal: creation.principal.parse().map_err(|error| ItemError::invalid(format!("{error}")))?,
        host: creation.host.to_string(),
        operation: Operation::from_code(creation.operation)?,
        permission: Permission::from_code(creation.permission_type)?,
    };
    acl.check().map_err(|error| ItemError::invalid(error.to_string()))?;
    Ok(acl)
}

pub(super) struct DeleteAcls;

impl Handler for DeleteAcls {
    type Request = DeleteAclsRequest;
    type Response = DeleteAclsResponse;
    const KEY: ApiKey = ApiKey::DeleteAcls;
    const VERSIONS: (i16, i16) = VERSIONS;
    const LAYOUT: Layout = Layout { flexible: FLEXIBLE, fields: &[array(ACL)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(filter_results[error_code]);

    async fn handle(call: &Call, request: DeleteAclsRequest) -> Result<DeleteAclsResponse, CloseConnection> {
        let decoded: Vec<Result<AclFilter, ItemError>> = request.filters.iter().map(decode_filter).collect();
        let valid: Vec<AclFilter> = decoded.iter().filter_map(|filter| filter.as_ref().ok().cloned()).collect();
        let deleted = call.listener.api.admin.delete_acls(&call.caller(), valid).await.map_err(ItemError::from);
        let mut deleted = deleted.map(Vec::into_iter);
        let mut results = Vec::with_capacity(decoded.len());
        for filter in decoded {
            // The response has one list for each valid filter, in their order.
            let matching = filter.and_then(|_| match &mut deleted {
                Ok(lists) => Ok(lists.next().unwrap_or_default()),
                Err(error) => Err(error.clone()),
            });
            let (code, message) = code_and_message(&matching);
            let acls = matching.unwrap_or_default().iter().map(deleted_acl).collect();
            let result = DeleteAclsFilterResult::default().with_error_code(code).with_error_message(message);
            results.push(result.with_matching_acls(acls));
        }
        Ok(DeleteAclsResponse::default().with_filter_results(results))
    }
}

fn decode_filter(filter: &DeleteAclsFilter) -> Result<AclFilter, ItemError> {
    let fields = FilterFields {
        resource_type: filter.resource_type_filter,
        name: filter.resource_name_filter.as_ref(),
        pattern_type: filter.pattern_type_filter,
        principal: filter.principal_filter.as_ref(),
        host: filter.host_filter.as_ref(),
        operation: filter.operation,
        permission: filter.permission_type,
    };
    fields.decode()
}

fn deleted_acl(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_error_code(error::NONE)
        .with_resource_type(acl.resource_type.code())
        .with_resource_name(str_bytes(&acl.name))
        .with_pattern_type(acl.pattern_type.code())
        .with_principal(str_bytes(acl.principal.as_str()))
        .with_host(str_bytes(&acl.host))
        .with_operation(acl.operation.code())
        .with_permission_type(acl.permission.code())
}
