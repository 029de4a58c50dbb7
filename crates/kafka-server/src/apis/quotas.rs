//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use std::collections::BTreeSet;

use highwater_metadata::{QuotaChange, QuotaValues};
use highwater_security::{QuotaEntity, QuotaError, QuotaKey, QuotaValue};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_client_quotas_request::EntryData as Alteration;
use kafka_protocol::messages::alter_client_quotas_response::{EntityData as AlteredEntity, EntryData as Altered};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, ApiKey, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::admin_items::{ItemError, code_and_message};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int8, int64, text};

/// The parts of the entities that quotas can be for.
const KINDS: [&str; 3] = ["user", "client-id", "ip"];

impl From<QuotaError> for ItemError {
    fn from(error: QuotaError) -> Self {
        Self::invalid(error.to_string())
    }
}

pub(super) struct DescribeClientQuotas;

impl Handler for DescribeClientQuotas {
    type Request = DescribeClientQuotasRequest;
    type Response = DescribeClientQuotasResponse;
    const KEY: ApiKey = ApiKey::DescribeClientQuotas;
    const VERSIONS: (i16, i16) = (0, 1);
    const LAYOUT: Layout = Layout { flexible: 1, fields: &[array(&[text(), int8(), text()]), int8()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    fn described_items(_: &Self::Request) -> usize {
        usize::MAX
    }

    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let quotas = call.listener.api.admin.describe_quotas(&call.caller()).await.map_err(ItemError::from);
        let found = quotas.and_then(|quotas| {
            let filter = EntityFilter::decode(&request)?;
            let matching = quotas.iter().filter(|(entity, _)| filter.matches(entity));
            Ok(matching.map(|(entity, values)| describe(entity, values)).collect())
        });
        let (code, message) = code_and_message(&found);
        Ok(DescribeClientQuotasResponse::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_entries(found.ok()))
    }
}

/// The name that a part of an entity must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NameFilter<'a> {
    Exactly(&'a str),
    /// The entity stands for all names without quotas of their own.
    Default,
    Any,
}

/// Selects entities.
struct EntityFilter<'a> {
    /// The parts that an entity must have, by their kinds.
    parts: Vec<(&'a str, NameFilter<'a>)>,
    /// The entity must have no other parts.
    is_strict: bool,
}

impl<'a> EntityFilter<'a> {
    fn decode(request: &'a DescribeClientQuotasRequest) -> Result<Self, ItemError> {
        let mut kinds = BTreeSet::new();
        let mut parts = Vec::with_capacity(request.components.len());
        for ComponentData { entity_type, match_type, _match: name, .. } in &request.components {
            let kind = &**entity_type;
            if !KINDS.contains(&kind) {
                let message = format!("quotas are not for {kind:?}, but for {}", KINDS.join(", "));
                return Err(ItemError::new(ResponseError::UnsupportedVersion, message));
            }
            if !kinds.insert(kind) {
                return Err(ItemError::invalid(format!("the filter has {kind:?} more than once")));
            }
            let name = match (match_type, name) {
                (0, Some(name)) => NameFilter::Exactly(name),
                (1, None) => NameFilter::Default,
                (2, None) => NameFilter::Any,
                _ => return Err(ItemError::invalid(format!("the match type {match_type} does not fit the name"))),
            };
            parts.push((kind, name));
        }
        if kinds.len() > 1 && kinds.contains("ip") {
            return Err(ItemError::invalid("no quota is for an ip together with a user or a client-id"));
        }
        Ok(Self { parts, is_strict: request.strict })
    }

    fn matches(&self, entity: &QuotaEntity) -> bool {
        let found = entity.parts();
        let has_part = |(kind, filter): &(&str, NameFilter<'_>)| {
            found.iter().any(|(found_kind, name)| {
                found_kind == kind
                    && match filter {
                        NameFilter::Exactly(wanted) => name.as_deref() == Some(*wanted),
                        NameFilter::Default => name.is_none(),
                        NameFilter::Any => true,
                    }
            })
        };
        self.parts.iter().all(has_part) && (!self.is_strict || found.len() == self.parts.len())
    }
}

fn describe(entity: &QuotaEntity, values: &QuotaValues) -> EntryData {
    let part = |(kind, name): (&'static str, Option<String>)| {
        EntityData::default()
            .with_entity_type(StrBytes::from_static_str(kind))
            .with_entity_name(name.map(StrBytes::from_string))
    };
    let value = |(key, value): (&QuotaKey, &QuotaValue)| {
        ValueData::default().with_key(StrBytes::from_static_str(key.as_str())).with_value(value.get())
    };
    EntryData::default()
        .with_entity(entity.parts().into_iter().map(part).collect())
        .with_values(values.iter().map(value).collect())
}

pub(super) struct AlterClientQuotas;

impl Handler for AlterClientQuotas {
    type Request = AlterClientQuotasRequest;
    type Response = AlterClientQuotasResponse;
    const KEY: ApiKey = ApiKey::AlterClientQuotas;
    const VERSIONS: (i16, i16) = (0, 1);
    const LAYOUT: Layout = Layout {
        flexible: 1,
        fields: &[array(&[array(&[text(), text()]), array(&[text(), int64(), int8()])]), int8()],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(entries[error_code]);

    /// Changes the quotas of one entity after the other. Each entity gets all of its changes, or none.
    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let mut entries = Vec::with_capacity(request.entries.len());
        for entry in request.entries {
            let altered = match decode_changes(&entry) {
                Ok(changes) => {
                    let admin = &call.listener.api.admin;
                    admin.alter_quotas(&call.caller(), changes, request.validate_only).await.map_err(ItemError::from)
                }
                Err(error) => Err(error),
            };
            let (code, message) = code_and_message(&altered);
            let entity = entry.entity.into_iter().map(|part| {
                AlteredEntity::default().with_entity_type(part.entity_type).with_entity_name(part.entity_name)
            });
            let altered = Altered::default().with_error_code(code).with_error_message(message);
            entries.push(altered.with_entity(entity.collect()));
        }
        Ok(AlterClientQuotasResponse::default().with_entries(entries))
    }
}

fn decode_changes(entry: &Alteration) -> Result<Vec<QuotaChange>, ItemError> {
    let parts: Vec<_> = entry.entity.iter().map(|part| (&*part.entity_type, part.entity_name.as_deref())).collect();
    let entity = QuotaEntity::from_parts(&parts)?;
    let mut changes = Vec::with_capacity(entry.ops.len());
    for op in &entry.ops {
        let value = if op.remove { None } else { Some(QuotaValue::new(op.value)?) };
        changes.push(QuotaChange { entity: entity.clone(), key: op.key.parse()?, value });
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::alter_client_quotas_request::{EntityData as AlterationEntity, OpData};

    use super::*;

    fn text(text: &'static str) -> StrBytes {
        StrBytes::from_static_str(text)
    }

    fn component(kind: &'static str, match_type: i8, name: Option<&'static str>) -> ComponentData {
        let name = name.map(text);
        ComponentData::default().with_entity_type(text(kind)).with_match_type(match_type).with_match(name)
    }

    fn request(components: Vec<ComponentData>, strict: bool) -> DescribeClientQuotasRequest {
        DescribeClientQuotasRequest::default().with_components(components).with_strict(strict)
    }

    #[test]
    fn a_filter_finds_the_entities_with_its_parts() {
        let alice = || Some("alice".to_owned());
        let both = |user| QuotaEntity::UserAndClientId { user, client_id: None };
        let entities = [QuotaEntity::User(alice()), QuotaEntity::User(None), both(alice()), QuotaEntity::Ip(None)];
        let found = |components, strict| {
            let request = request(components, strict);
            let filter = EntityFilter::decode(&request).unwrap();
            entities.iter().map(|entity| filter.matches(entity)).collect::<Vec<_>>()
        };
        assert_eq!(found(vec![], false), [true; 4]);
        assert_eq!(found(vec![component("user", 0, Some("alice"))], false), [true, false, true, false]);
        assert_eq!(found(vec![component("user", 0, Some("alice"))], true), [true, false, false, false]);
        assert_eq!(found(vec![component("user", 1, None)], false), [false, true, false, false]);
        assert_eq!(found(vec![component("user", 2, None)], true), [true, true, false, false]);
        let of_both = vec![component("client-id", 1, None), component("user", 2, None)];
        assert_eq!(found(of_both, true), [false, false, true, false]);
    }

    #[test]
    fn a_filter_that_can_not_be_meant_is_rejected() {
        let user = || component("user", 2, None);
        for wrong in [
            vec![component("group", 2, None)],
            vec![component("user", 0, None)],
            vec![component("user", 1, Some("alice"))],
            vec![component("user", 3, None)],
            vec![user(), user()],
            vec![user(), component("ip", 2, None)],
        ] {
            assert!(EntityFilter::decode(&request(wrong.clone(), false)).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn an_alteration_sets_and_removes_quotas_of_one_entity() {
        let part = AlterationEntity::default().with_entity_type(text("user")).with_entity_name(Some(text("alice")));
        let op = |key, value, remove| OpData::default().with_key(text(key)).with_value(value).with_remove(remove);
        let entry = |op: OpData| Alteration::default().with_entity(vec![part.clone()]).with_ops(vec![op]);
        let change = |value| QuotaChange {
            entity: QuotaEntity::User(Some("alice".to_owned())),
            key: QuotaKey::ProducerByteRate,
            value,
        };
        let set = decode_changes(&entry(op("producer_byte_rate", 5.0, false)));
        assert_eq!(set, Ok(vec![change(Some(QuotaValue::new(5.0).unwrap()))]));
        assert_eq!(decode_changes(&entry(op("producer_byte_rate", 0.0, true))), Ok(vec![change(None)]));
        assert!(decode_changes(&entry(op("producer_byte_rate", f64::NAN, false))).is_err());
        assert!(decode_changes(&entry(op("bytes", 5.0, false))).is_err());
    }
}
