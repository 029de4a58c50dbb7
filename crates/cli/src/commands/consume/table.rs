//! Prints records as CSV.
//!
//! **Invariant**: no cell becomes a formula in a spreadsheet. One that could gets an apostrophe before it.

use std::borrow::Cow;
use std::io::{self, Write};

use highwater_record_tools::{DecodedRecord, field_text, json_bytes};
use highwater_types::utc;

const RECORD_COLUMNS: [&str; 5] = ["topic", "partition", "offset", "timestamp", "key"];

/// The columns after the key: these fields of the value, or the whole value if there are none.
pub struct Table<'a> {
    fields: &'a [String],
    /// For each field: a record has had it.
    has_field: Vec<bool>,
}

impl<'a> Table<'a> {
    pub fn new(fields: &'a [String]) -> Self {
        Self { fields, has_field: vec![false; fields.len()] }
    }

    pub fn write_header(&self, out: &mut dyn Write) -> io::Result<()> {
        let prefix = |field: &str| if RECORD_COLUMNS.contains(&field) { "value." } else { "" };
        let fields = self.fields.iter().map(|field| Cow::from(format!("{}{field}", prefix(field))));
        let of_value = fields.chain(self.fields.is_empty().then_some("value".into()));
        write_cells(out, RECORD_COLUMNS.into_iter().map(Cow::from).chain(of_value))
    }

    pub fn write_row(&mut self, out: &mut dyn Write, decoded: &DecodedRecord<'_>) -> io::Result<()> {
        let record = decoded.record;
        let numbers = [record.partition.to_string(), record.offset.to_string(), utc::format(record.timestamp.get())];
        let mut cells = vec![Cow::from(record.topic.as_str())];
        cells.extend(numbers.map(Cow::from));
        cells.push(to_text(decoded.key_text()));
        let value = to_text(decoded.value_text());
        for (field, has_field) in self.fields.iter().zip(&mut self.has_field) {
            let found = field_text(&value, field).ok().flatten();
            *has_field |= found.is_some();
            cells.push(found.unwrap_or_default());
        }
        cells.extend(self.fields.is_empty().then_some(Cow::from(&*value)));
        write_cells(out, cells)
    }

    /// Returns the fields that no record has had.
    pub fn missing_fields(&self) -> impl Iterator<Item = &String> {
        self.fields.iter().zip(&self.has_field).filter(|(_, has)| !**has).map(|(field, _)| field)
    }
}

/// Writes one row. Each cell but a number has quotes, because some spreadsheets also split at spaces and semicolons.
fn write_cells<'a>(out: &mut dyn Write, cells: impl IntoIterator<Item = Cow<'a, str>>) -> io::Result<()> {
    for (column, cell) in cells.into_iter().enumerate() {
        let separator = if column == 0 { "" } else { "," };
        if cell.is_empty() || cell.parse::<f64>().is_ok_and(f64::is_finite) {
            write!(out, "{separator}{cell}")?;
        } else {
            let guard = if could_be_formula(&cell) { "'" } else { "" };
            write!(out, "{separator}\"{guard}{}\"", cell.replace('"', "\"\""))?;
        }
    }
    out.write_all(b"\n")
}

/// Returns bytes that are not UTF-8 as `--format json` does.
fn to_text(bytes: &[u8]) -> Cow<'_, str> {
    let as_hex = |_| serde_json::to_string(&json_bytes(Some(&bytes.to_vec().into()))).expect("bytes serialize").into();
    str::from_utf8(bytes).map_or_else(as_hex, Cow::from)
}

fn could_be_formula(cell: &str) -> bool {
    let visible = cell.trim_start_matches(|c: char| c.is_whitespace() || c.is_control());
    visible.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formula_becomes_text_and_a_negative_number_stays() {
        let mut out = Vec::new();
        let cells = ["=1+1", " @SUM(A1)", "-2+3", "-inf", "-2.5", "a \"b\""].map(Cow::from);
        write_cells(&mut out, cells).unwrap();
        assert_eq!(str::from_utf8(&out).unwrap().trim_end(), r#""'=1+1","' @SUM(A1)","'-2+3","'-inf",-2.5,"a ""b""""#);
    }
}
