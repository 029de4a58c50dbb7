//! The digits of the numbers in a JSON text. A parsed number has only those of a double, which a decimal may exceed.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use apache_avro::BigDecimal;
use serde_json::value::RawValue;

/// The numbers of one text, by the bits of the nearest double. `None`: different numbers have these bits.
type ByDouble<'a> = BTreeMap<u64, Option<&'a str>>;

pub struct WrittenNumbers<'a> {
    json: &'a [u8],
    found: OnceCell<ByDouble<'a>>,
}

impl<'a> WrittenNumbers<'a> {
    pub fn new(json: &'a [u8]) -> Self {
        Self { json, found: OnceCell::new() }
    }

    /// Returns the number that was parsed as `double`, as it is written. `None` if that can't be told.
    pub fn text_of(&self, double: f64) -> Option<&'a str> {
        let find = || {
            let mut found = ByDouble::new();
            serde_json::from_slice(self.json).into_iter().for_each(|value| collect(value, &mut found));
            found
        };
        *self.found.get_or_init(find).get(&double.to_bits())?
    }
}

fn collect<'a>(value: &'a RawValue, found: &mut ByDouble<'a>) {
    let text = value.get();
    let inner: Vec<&RawValue> = match text.as_bytes()[0] {
        b'[' => serde_json::from_str(text).unwrap_or_default(),
        b'{' => serde_json::from_str::<BTreeMap<String, _>>(text).unwrap_or_default().into_values().collect(),
        _ => Vec::new(),
    };
    inner.into_iter().for_each(|value| collect(value, found));
    if let Ok(double) = text.parse::<f64>() {
        let exact = |text: &str| super::from_json::parse_decimal(text).as_ref().map(BigDecimal::normalized);
        let known = found.entry(double.to_bits()).or_insert(Some(text));
        known.take_if(|known| *known != text && exact(known) != exact(text));
    }
}
