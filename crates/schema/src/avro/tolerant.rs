//! Lets the library parse every schema that a registry can have. Java checks names and defaults only for new schemas,
//! and only if it is told to.

use apache_avro::AvroResult;
use apache_avro::validator::{
    EnumSymbolNameValidator, RecordFieldNameValidator, SchemaNameValidator, SchemaNamespaceValidator,
    set_enum_symbol_name_validator, set_record_field_name_validator, set_schema_name_validator,
    set_schema_namespace_validator,
};
use serde_json::Value as Json;

/// The attribute of a field that has its default. Under this name, a default is checked only when it is used.
pub const DEFAULT: &str = "highwater.default";

struct AnyName;

impl SchemaNameValidator for AnyName {
    /// Returns where the name begins, behind its namespace.
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

macro_rules! accept_all {
    ($($Validator:ty),*) => {$(
        impl $Validator for AnyName {
            fn validate(&self, _: &str) -> AvroResult<()> {
                Ok(())
            }
        }
    )*};
}
accept_all!(SchemaNamespaceValidator, EnumSymbolNameValidator, RecordFieldNameValidator);

/// Makes the library accept all names, in the whole process. This has no effect after its first use.
pub fn accept_all_names() {
    let _ = set_schema_name_validator(Box::new(AnyName));
    let _ = set_schema_namespace_validator(Box::new(AnyName));
    let _ = set_enum_symbol_name_validator(Box::new(AnyName));
    let _ = set_record_field_name_validator(Box::new(AnyName));
}

/// Returns a schema with the same encoding as that in `text`, without the parts that only the library rejects.
pub fn normalize(text: &str) -> Result<Json, String> {
    let mut schema = serde_json::from_str(text).map_err(|error| format!("the schema is not JSON: {error}"))?;
    normalize_type(&mut schema);
    Ok(schema)
}

fn normalize_type(schema: &mut Json) {
    match schema {
        Json::Array(union) => union.iter_mut().for_each(normalize_type),
        Json::Object(object) => {
            let is = |name, text| object.get(name).is_some_and(|value: &Json| value == text);
            if is("type", "error") {
                object["type"] = "record".into();
            } else if is("type", "string") && is("logicalType", "uuid") {
                // Producers write any text there, often an empty one.
                object.remove("logicalType");
            }
            let fields = object.get_mut("fields").and_then(Json::as_array_mut).into_iter().flatten();
            for field in fields.filter_map(Json::as_object_mut) {
                if let Some(default) = field.remove("default") {
                    field.insert(DEFAULT.to_owned(), default);
                }
                field.get_mut("type").into_iter().for_each(normalize_type);
            }
            let inner = object.iter_mut().filter(|(name, _)| matches!(name.as_str(), "type" | "items" | "values"));
            inner.for_each(|(_, inner)| normalize_type(inner));
        }
        _ => {}
    }
}
