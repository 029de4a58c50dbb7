//! Converts JSON to the Avro value of a schema. It reads what `to_json` writes.

use apache_avro::schema::{DecimalSchema, NamesRef, RecordSchema, UnionSchema};
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Decimal, Schema, Uuid};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value as Json};

use super::DECIMAL_DIGITS_MAX;
use super::times::{Unit, parse_date, parse_timestamp};
use crate::json_text::DEPTH_MAX;

/// The most values that are tried for one record. With nested unions, their number can double at each level.
const STEPS_MAX: usize = 1_000_000;

/// Converts `json`. An error names the field that does not fit.
pub fn convert(json: &Json, schema: &Schema, names: &NamesRef<'_>) -> Result<Value, String> {
    Converter { names, depth: 0, steps: 0 }.convert(json, schema)
}

struct Converter<'a> {
    names: &'a NamesRef<'a>,
    depth: usize,
    steps: usize,
}

impl Converter<'_> {
    fn convert(&mut self, json: &Json, schema: &Schema) -> Result<Value, String> {
        self.steps += 1;
        if self.depth >= DEPTH_MAX || self.steps > STEPS_MAX {
            return Err("it is nested too deeply, or has too many values".to_owned());
        }
        self.depth += 1;
        let converted = self.convert_by_kind(json, schema);
        self.depth -= 1;
        converted
    }

    fn convert_by_kind(&mut self, json: &Json, schema: &Schema) -> Result<Value, String> {
        match (schema, json) {
            (Schema::Ref { name }, _) => {
                let named = *self.names.get(name).ok_or_else(|| format!("the schema has no type {name}"))?;
                self.convert(json, named)
            }
            (Schema::Union(union), _) => self.convert_union(json, union),
            (Schema::Record(record), Json::Object(fields)) => self.convert_record(fields, record),
            (Schema::Array(array), Json::Array(items)) => {
                items.iter().map(|item| self.convert(item, &array.items)).collect::<Result<_, _>>().map(Value::Array)
            }
            (Schema::Map(map), Json::Object(entries)) => {
                let entry = |(key, value): (&String, &Json)| Ok((key.clone(), self.convert(value, &map.types)?));
                entries.iter().map(entry).collect::<Result<_, String>>().map(Value::Map)
            }
            _ => convert_scalar(json, schema).ok_or_else(|| format!("expected {}", type_name(schema))),
        }
    }

    /// Takes the first type that fits. Also accepts Avro's own JSON encoding, which names the type: `{"int": 7}`.
    fn convert_union(&mut self, json: &Json, union: &UnionSchema) -> Result<Value, String> {
        let only_field = json.as_object().filter(|fields| fields.len() == 1).and_then(|fields| fields.iter().next());
        let variants = || (0_u32..).zip(union.variants());
        let named = variants().filter_map(|(index, schema)| {
            only_field.filter(|(name, _)| **name == type_name(schema)).map(|(_, inner)| (index, schema, inner))
        });
        let mut reason = "expected null".to_owned();
        for (index, schema, json) in variants().map(|(index, schema)| (index, schema, json)).chain(named) {
            match self.convert(json, schema) {
                Ok(value) => return Ok(Value::Union(index, Box::new(value))),
                Err(why) if !matches!(schema, Schema::Null) => reason = why,
                Err(_) => {}
            }
        }
        Err(reason)
    }

    fn convert_record(&mut self, given: &Map<String, Json>, record: &RecordSchema) -> Result<Value, String> {
        // A misspelt name would otherwise be dropped, and its field would get the default.
        if let Some(unknown) = given.keys().find(|name| !record.lookup.contains_key(*name)) {
            return Err(format!("{} has no field {unknown:?}", record.name));
        }
        let mut values = Vec::with_capacity(record.fields.len());
        for field in &record.fields {
            let name = &field.name;
            let json = given.get(name).or_else(|| field.aliases.iter().find_map(|alias| given.get(alias)));
            let value = match (json, &field.default) {
                (Some(json), _) => self.convert(json, &field.schema),
                (None, Some(default)) => self.convert_default(default, &field.schema),
                (None, None) => return Err(format!("the field {name:?} is missing")),
            };
            values.push((name.clone(), value.map_err(|why| format!("{name}: {why}"))?));
        }
        Ok(Value::Record(values))
    }

    /// Converts the default of a field. A schema writes bytes as a string with one character for each, and not as
    /// base64.
    fn convert_default(&mut self, default: &Json, schema: &Schema) -> Result<Value, String> {
        let bytes = || default.as_str().map(|text| text.chars().map(|c| c as u8).collect::<Vec<u8>>());
        match (schema, bytes()) {
            (Schema::Bytes, Some(bytes)) => Ok(Value::Bytes(bytes)),
            (Schema::Fixed(fixed), Some(bytes)) if bytes.len() == fixed.size => Ok(Value::Fixed(fixed.size, bytes)),
            (Schema::Decimal(_), Some(bytes)) => Decimal::new(bytes).map(Value::Decimal).map_err(|why| why.to_string()),
            _ => self.convert(default, schema),
        }
    }
}

/// Returns the name of a type, as Avro's JSON encoding writes it.
fn type_name(schema: &Schema) -> String {
    schema.name().map_or_else(|| schema.to_string().to_lowercase(), |name| name.fullname(None))
}

/// Returns `None` if the JSON is not a value of the schema.
fn convert_scalar(json: &Json, schema: &Schema) -> Option<Value> {
    let text = json.as_str();
    let int = || i32::try_from(json.as_i64()?).ok();
    // JSON has no numbers for NaN and infinity.
    let float = || json.as_f64().or_else(|| text?.parse::<f64>().ok().filter(|number| !number.is_finite()));
    let bytes = || STANDARD.decode(text?).ok();
    let time = |unit| json.as_i64().or_else(|| parse_timestamp(text?, unit));
    match schema {
        Schema::Null => json.is_null().then_some(Value::Null),
        Schema::Boolean => json.as_bool().map(Value::Boolean),
        Schema::Int => int().map(Value::Int),
        Schema::Long => json.as_i64().map(Value::Long),
        Schema::Float => float().map(|number| Value::Float(number as f32)),
        Schema::Double => float().map(Value::Double),
        Schema::String => text.map(Value::from),
        Schema::Bytes => bytes().map(Value::Bytes),
        Schema::Fixed(fixed) => {
            bytes().filter(|bytes| bytes.len() == fixed.size).map(|it| Value::Fixed(fixed.size, it))
        }
        Schema::Duration(_) => <[u8; 12]>::try_from(bytes()?).ok().map(|bytes| Value::Duration(bytes.into())),
        Schema::Enum(known) => {
            let mut symbols = (0_u32..).zip(&known.symbols);
            symbols
                .find(|(_, symbol)| text == Some(symbol.as_str()))
                .map(|(at, symbol)| Value::Enum(at, symbol.clone()))
        }
        Schema::Uuid(_) => Uuid::parse_str(text?).ok().map(Value::Uuid),
        Schema::Decimal(decimal) => scale_decimal(&parse_decimal(json)?, decimal),
        Schema::BigDecimal => parse_decimal(json).map(Value::BigDecimal),
        Schema::Date => int().or_else(|| parse_date(text?)?.try_into().ok()).map(Value::Date),
        Schema::TimeMillis => int().map(Value::TimeMillis),
        Schema::TimeMicros => json.as_i64().map(Value::TimeMicros),
        Schema::TimestampMillis => time(Unit::Millis).map(Value::TimestampMillis),
        Schema::TimestampMicros => time(Unit::Micros).map(Value::TimestampMicros),
        Schema::TimestampNanos => time(Unit::Nanos).map(Value::TimestampNanos),
        Schema::LocalTimestampMillis => time(Unit::Millis).map(Value::LocalTimestampMillis),
        Schema::LocalTimestampMicros => time(Unit::Micros).map(Value::LocalTimestampMicros),
        Schema::LocalTimestampNanos => time(Unit::Nanos).map(Value::LocalTimestampNanos),
        Schema::Array(_) | Schema::Map(_) | Schema::Union(_) | Schema::Record(_) | Schema::Ref { .. } => None,
    }
}

fn parse_decimal(json: &Json) -> Option<BigDecimal> {
    let text = json.as_str().map(str::to_owned).or_else(|| json.as_number().map(ToString::to_string))?;
    let number: BigDecimal = Some(text).filter(|text| text.len() as u64 <= DECIMAL_DIGITS_MAX)?.parse().ok()?;
    (number.fractional_digit_count().unsigned_abs() <= DECIMAL_DIGITS_MAX).then_some(number)
}

/// Returns `None` if the number would have to be rounded, or has more digits than the schema allows.
fn scale_decimal(number: &BigDecimal, schema: &DecimalSchema) -> Option<Value> {
    let scale = Some(schema.scale as u64).filter(|scale| *scale <= DECIMAL_DIGITS_MAX)?;
    let scaled = number.with_scale(scale as i64);
    if scaled != *number || scaled.digits() > schema.precision.get() as u64 {
        return None;
    }
    Decimal::new(scaled.into_bigint_and_exponent().0.to_signed_bytes_be()).ok().map(Value::Decimal)
}
