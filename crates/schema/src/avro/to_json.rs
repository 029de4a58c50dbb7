//! Writes an Avro value as JSON.

use std::collections::BTreeMap;

use apache_avro::schema::NamesRef;
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Schema};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Error as _, Serialize, Serializer};

use super::DECIMAL_DIGITS_MAX;
use super::from_json::{branch_name, takes};
use super::times::{Unit, format_date, format_timestamp};

/// A value with the schema by which it was read. Only the schema has the scale of a decimal.
pub struct Typed<'a> {
    pub value: &'a Value,
    pub schema: &'a Schema,
    pub names: &'a NamesRef<'a>,
}

impl<'a> Typed<'a> {
    fn inner(&self, value: &'a Value, schema: &'a Schema) -> Self {
        Self { value, schema, names: self.names }
    }

    /// Returns whether the JSON of this value may also fit another type of its union.
    fn may_fit(&self, other: &Schema) -> bool {
        let other = match other {
            Schema::Ref { name } => self.names.get(name).copied().unwrap_or(other),
            _ => other,
        };
        match (self.value, other) {
            (Value::Record(fields), Schema::Record(record)) => {
                fields.iter().all(|(name, _)| record.lookup.contains_key(name))
            }
            (Value::Map(entries), Schema::Record(record)) => entries.keys().all(|key| record.lookup.contains_key(key)),
            (Value::Record(_) | Value::Map(_) | Value::Array(_) | Value::Null, _) | (_, Schema::Null) => false,
            _ => serde_json::to_value(self).is_ok_and(|json| takes(&json, other)),
        }
    }
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mismatch = || S::Error::custom("the value does not fit its schema");
        match (self.value, self.schema) {
            (value, Schema::Ref { name }) => {
                self.inner(value, self.names.get(name).ok_or_else(mismatch)?).serialize(out)
            }
            (Value::Union(index, value), Schema::Union(union)) => {
                let (earlier, rest) = union.variants().split_at_checked(*index as usize).ok_or_else(mismatch)?;
                let inner = self.inner(value, rest.first().ok_or_else(mismatch)?);
                if earlier.iter().any(|other| inner.may_fit(other)) {
                    return out.collect_map([(branch_name(inner.schema), inner)]);
                }
                inner.serialize(out)
            }
            (Value::Array(items), Schema::Array(array)) => {
                out.collect_seq(items.iter().map(|item| self.inner(item, &array.items)))
            }
            (Value::Map(entries), Schema::Map(map)) => {
                let sorted: BTreeMap<&String, &Value> = entries.iter().collect();
                out.collect_map(sorted.into_iter().map(|(key, value)| (key, self.inner(value, &map.types))))
            }
            (Value::Record(values), Schema::Record(record)) => {
                let fields = values.iter().zip(&record.fields);
                out.collect_map(fields.map(|((name, value), field)| (name, self.inner(value, &field.schema))))
            }
            (Value::Decimal(unscaled), Schema::Decimal(decimal)) => {
                let scale = i64::try_from(decimal.scale).unwrap_or(i64::MAX);
                write_decimal(out, &BigDecimal::new(unscaled.clone().into(), scale))
            }
            (Value::Union(..) | Value::Array(_) | Value::Map(_) | Value::Record(_) | Value::Decimal(_), _) => {
                Err(mismatch())
            }
            (Value::BigDecimal(number), _) => write_decimal(out, number),
            (Value::Null, _) => out.serialize_unit(),
            (Value::Boolean(value), _) => out.serialize_bool(*value),
            (Value::Int(number) | Value::TimeMillis(number), _) => out.serialize_i32(*number),
            (Value::Long(number) | Value::TimeMicros(number), _) => out.serialize_i64(*number),
            (Value::Float(number), _) if number.is_finite() => out.serialize_f32(*number),
            (Value::Double(number), _) if number.is_finite() => out.serialize_f64(*number),
            (Value::Float(number), _) => out.collect_str(number),
            (Value::Double(number), _) => out.collect_str(number),
            (Value::String(text) | Value::Enum(_, text), _) => out.serialize_str(text),
            (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => out.serialize_str(&STANDARD.encode(bytes)),
            (Value::Duration(duration), _) => out.serialize_str(&STANDARD.encode(<[u8; 12]>::from(duration))),
            (Value::Uuid(id), _) => out.collect_str(id),
            (Value::Date(days), _) => match format_date(*days) {
                Some(text) => out.serialize_str(&text),
                None => out.serialize_i32(*days),
            },
            (Value::TimestampMillis(time), _) => write_timestamp(out, *time, Unit::Millis, "Z"),
            (Value::TimestampMicros(time), _) => write_timestamp(out, *time, Unit::Micros, "Z"),
            (Value::TimestampNanos(time), _) => write_timestamp(out, *time, Unit::Nanos, "Z"),
            (Value::LocalTimestampMillis(time), _) => write_timestamp(out, *time, Unit::Millis, ""),
            (Value::LocalTimestampMicros(time), _) => write_timestamp(out, *time, Unit::Micros, ""),
            (Value::LocalTimestampNanos(time), _) => write_timestamp(out, *time, Unit::Nanos, ""),
        }
    }
}

fn write_decimal<S: Serializer>(out: S, number: &BigDecimal) -> Result<S::Ok, S::Error> {
    let (digits, scale) = number.as_bigint_and_exponent();
    // A decimal digit takes less than 4 bits.
    if digits.bits() > 4 * DECIMAL_DIGITS_MAX || scale.unsigned_abs() > DECIMAL_DIGITS_MAX {
        return Err(S::Error::custom(format!("a decimal has more than {DECIMAL_DIGITS_MAX} digits")));
    }
    out.serialize_str(&number.to_plain_string())
}

fn write_timestamp<S: Serializer>(out: S, time: i64, unit: Unit, zone: &str) -> Result<S::Ok, S::Error> {
    match format_timestamp(time, unit) {
        Some(text) => out.serialize_str(&format!("{text}{zone}")),
        None => out.serialize_i64(time),
    }
}
