//! Converts JSON to the Avro value of a schema. It reads what `to_json` writes.

use apache_avro::schema::{DecimalSchema, NamesRef, RecordSchema, UnionSchema};
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Decimal, Schema, Uuid};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value as Json};

use super::DECIMAL_DIGITS_MAX;
use super::numbers::WrittenNumbers;
use super::times::{Unit, parse_date, parse_timestamp};
use super::tolerant::DEFAULT;
use crate::Typing;
use crate::json_text::DEPTH_MAX;

/// The most values that are tried for one record. With nested unions, their number can double at each level.
const STEPS_MAX: usize = 1_000_000;

/// Converts `json`, which was parsed from `text`. An error names the field that does not fit.
pub fn convert(
    json: &Json,
    text: &[u8],
    schema: &Schema,
    names: &NamesRef<'_>,
    typing: Typing,
) -> Result<Value, String> {
    Converter { names, numbers: WrittenNumbers::new(text), typing, is_default: false, depth: 0, steps: 0 }
        .convert(json, schema)
}

struct Converter<'a> {
    names: &'a NamesRef<'a>,
    numbers: WrittenNumbers<'a>,
    typing: Typing,
    /// The value is a part of a field's default.
    is_default: bool,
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
            (Schema::Decimal(_) | Schema::BigDecimal, Json::Number(number)) if number.is_f64() && !self.is_default => {
                let text = number.as_f64().and_then(|double| self.numbers.text_of(double));
                self.convert(
                    &text.ok_or("put this decimal into quotes, so that it keeps all its digits")?.into(),
                    schema,
                )
            }
            _ => {
                let converted = match json {
                    _ if self.is_default => convert_scalar_default(json, schema),
                    Json::String(cell) if self.typing == Typing::Cells => convert_cell(cell, schema),
                    _ => convert_scalar(json, schema),
                };
                converted.ok_or_else(|| format!("expected {}", describe(schema)))
            }
        }
    }

    /// Takes the first type that fits, and rounds a number only if no type keeps it. Also accepts Avro's own JSON
    /// encoding, which names the type: `{"int": 7}`.
    fn convert_union(&mut self, json: &Json, union: &UnionSchema) -> Result<Value, String> {
        let only_field = json.as_object().filter(|fields| fields.len() == 1).and_then(|fields| fields.iter().next());
        let variants = || (0_u32..).zip(union.variants());
        let named = variants().filter_map(|(index, schema)| {
            only_field
                .filter(|(name, _)| **name == type_name(schema) || **name == branch_name(schema))
                .map(|(_, inner)| (index, schema, inner))
        });
        let is_empty_cell = self.typing == Typing::Cells && !self.is_default && json == "";
        if let Some((index, _)) = variants().find(|(_, schema)| is_empty_cell && matches!(schema, Schema::Null)) {
            return Ok(Value::Union(index, Box::new(Value::Null)));
        }
        let mut reason = "expected null".to_owned();
        let bare = |is_rounded| {
            let chosen = variants().filter(move |(_, schema)| rounds(json, schema) == is_rounded);
            chosen.map(|(index, schema)| (index, schema, json))
        };
        for (index, schema, json) in bare(false).chain(bare(true)).chain(named) {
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
            let value = match (json, field.custom_attributes.get(DEFAULT)) {
                (Some(json), _) => self.convert(json, &field.schema),
                (None, Some(default)) => self.convert_default(default, &field.schema),
                (None, None) => return Err(format!("the field {name:?} is missing")),
            };
            values.push((name.clone(), value.map_err(|why| format!("{name}: {why}"))?));
        }
        Ok(Value::Record(values))
    }

    fn convert_default(&mut self, default: &Json, schema: &Schema) -> Result<Value, String> {
        let was_default = std::mem::replace(&mut self.is_default, true);
        let converted = self.convert(default, schema);
        self.is_default = was_default;
        converted.map_err(|why| format!("the field is missing, and its default in the schema is invalid: {why}"))
    }
}

/// A schema writes the bytes of a default as a string with one character for each, whatever their logical type is.
fn convert_scalar_default(json: &Json, schema: &Schema) -> Option<Value> {
    let bytes = || json.as_str()?.chars().map(|c| u8::try_from(c).ok()).collect::<Option<Vec<u8>>>();
    match schema {
        Schema::Bytes | Schema::BigDecimal => bytes().map(Value::Bytes),
        Schema::Fixed(_) | Schema::Duration(_) => convert_scalar(&STANDARD.encode(bytes()?).into(), schema),
        Schema::Decimal(_) => Decimal::new(bytes()?).ok().map(Value::Decimal),
        Schema::Uuid(_) => Uuid::from_slice(&bytes()?).ok().map(Value::Uuid),
        _ => convert_scalar(json, schema),
    }
}

/// Converts the text of a cell. If the type takes no text, the cell is read as JSON.
fn convert_cell(cell: &str, schema: &Schema) -> Option<Value> {
    let as_json = || {
        let number = cell.parse::<i64>().map(Json::from).or_else(|_| cell.parse::<f64>().map(Json::from));
        number.ok().or_else(|| cell.to_ascii_lowercase().parse::<bool>().ok().map(Json::from))
    };
    let is_decimal = matches!(schema, Schema::Decimal(_) | Schema::BigDecimal);
    convert_scalar(&cell.into(), schema).or_else(|| convert_scalar(&as_json().filter(|_| !is_decimal)?, schema))
}

/// Returns whether a type would change the number in `json`.
fn rounds(json: &Json, schema: &Schema) -> bool {
    let Some(double) = json.as_f64() else { return false };
    let is_exact = json.as_i64().is_none_or(|whole| i128::from(whole) == double as i128);
    match schema {
        Schema::Float => !is_exact || (double as f32).to_string().parse() != Ok(double),
        Schema::Double => !is_exact,
        // `3.0` is a whole number too, but a floating-point type comes first.
        Schema::Int | Schema::Long => json.is_f64(),
        _ => false,
    }
}

/// Returns whether a union that has this type first would choose it for a value that is no record, array or map.
pub(super) fn takes(json: &Json, schema: &Schema) -> bool {
    !rounds(json, schema) && convert_scalar(json, schema).is_some()
}

/// Returns the name of a union's type, as Avro's JSON encoding writes it.
pub(super) fn branch_name(schema: &Schema) -> String {
    match schema {
        Schema::Date | Schema::TimeMillis => "int".to_owned(),
        Schema::TimeMicros
        | Schema::TimestampMillis
        | Schema::TimestampMicros
        | Schema::TimestampNanos
        | Schema::LocalTimestampMillis
        | Schema::LocalTimestampMicros
        | Schema::LocalTimestampNanos => "long".to_owned(),
        _ => type_name(schema),
    }
}

/// Says which JSON a type takes.
fn describe(schema: &Schema) -> String {
    let (time, local) = ("a time such as 2026-01-31T12:00:00Z", "a time without a zone, such as 2026-01-31T12:00:00");
    match schema {
        Schema::Decimal(DecimalSchema { precision, scale, .. }) => {
            format!("decimal with at most {precision} digits, {scale} of them after the point")
        }
        Schema::Date => "date, such as 2026-01-31".to_owned(),
        Schema::TimeMillis => "the number of milliseconds after midnight".to_owned(),
        Schema::TimeMicros => "the number of microseconds after midnight".to_owned(),
        Schema::TimestampMillis => format!("{time}, in whole milliseconds"),
        Schema::TimestampMicros => format!("{time}, in whole microseconds"),
        Schema::TimestampNanos => time.to_owned(),
        Schema::LocalTimestampMillis => format!("{local}, in whole milliseconds"),
        Schema::LocalTimestampMicros => format!("{local}, in whole microseconds"),
        Schema::LocalTimestampNanos => local.to_owned(),
        _ => type_name(schema),
    }
}

/// Returns the name of a type, or of its logical type.
fn type_name(schema: &Schema) -> String {
    schema.name().map_or_else(|| schema.to_string().to_lowercase(), |name| name.fullname(None))
}

/// Returns `None` if the JSON is not a value of the schema.
fn convert_scalar(json: &Json, schema: &Schema) -> Option<Value> {
    let text = json.as_str();
    // pandas writes `3.0` in a column of integers that lacks a value. Larger ones may have lost digits.
    let whole = |double: &f64| double.fract() == 0.0 && double.abs() < 1e15;
    let long = || json.as_i64().or_else(|| json.as_f64().filter(whole).map(|double| double as i64));
    let int = || i32::try_from(long()?).ok();
    // JSON has no numbers for NaN and infinity.
    let float = || json.as_f64().or_else(|| text?.parse::<f64>().ok().filter(|number| !number.is_finite()));
    let bytes = || STANDARD.decode(text?).ok();
    let exact = || text.map_or_else(|| parse_decimal(&json.as_number()?.to_string()), parse_decimal);
    let time = |unit| json.as_i64().or_else(|| parse_timestamp(text?, unit));
    // A time that already has a zone does not parse with a second one. Converting it would change the clock's reading.
    let local_time =
        |unit| json.as_i64().or_else(|| parse_timestamp(&format!("{}Z", text?.trim_end_matches('Z')), unit));
    match schema {
        Schema::Null => json.is_null().then_some(Value::Null),
        Schema::Boolean => json.as_bool().map(Value::Boolean),
        Schema::Int => int().map(Value::Int),
        Schema::Long => long().map(Value::Long),
        Schema::Float => {
            float().filter(|it| it.is_finite() == (*it as f32).is_finite()).map(|it| Value::Float(it as f32))
        }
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
        Schema::Decimal(decimal) => scale_decimal(&exact()?, decimal),
        Schema::BigDecimal => exact().map(Value::BigDecimal),
        Schema::Date => int().or_else(|| parse_date(text?)?.try_into().ok()).map(Value::Date),
        Schema::TimeMillis => int().map(Value::TimeMillis),
        Schema::TimeMicros => json.as_i64().map(Value::TimeMicros),
        Schema::TimestampMillis => time(Unit::Millis).map(Value::TimestampMillis),
        Schema::TimestampMicros => time(Unit::Micros).map(Value::TimestampMicros),
        Schema::TimestampNanos => time(Unit::Nanos).map(Value::TimestampNanos),
        Schema::LocalTimestampMillis => local_time(Unit::Millis).map(Value::LocalTimestampMillis),
        Schema::LocalTimestampMicros => local_time(Unit::Micros).map(Value::LocalTimestampMicros),
        Schema::LocalTimestampNanos => local_time(Unit::Nanos).map(Value::LocalTimestampNanos),
        Schema::Array(_) | Schema::Map(_) | Schema::Union(_) | Schema::Record(_) | Schema::Ref { .. } => None,
    }
}

pub(super) fn parse_decimal(text: &str) -> Option<BigDecimal> {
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
