//! The columns of a list of records. The viewer's choice is in the address, as in
//! `columns=offset,value&fields=id,customer.name`.

use maud::{Html, html};

use crate::params::Params;

/// The most fields of the value that are columns.
const FIELDS_MAX: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Column {
    Timestamp,
    Partition,
    Offset,
    Size,
    Key,
    Headers,
    Value,
}

impl Column {
    const ALL: [Self; 7] =
        [Self::Timestamp, Self::Partition, Self::Offset, Self::Size, Self::Key, Self::Headers, Self::Value];
    const DEFAULT: [Self; 5] = [Self::Timestamp, Self::Partition, Self::Offset, Self::Key, Self::Value];

    /// Returns the columns that the address names, or else the default ones, in which fields replace the value.
    pub fn chosen(params: &Params) -> Vec<Self> {
        let is_named = |column: &Self| params.get("columns").split(',').any(|name| name == column.name());
        let named: Vec<Self> = Self::ALL.into_iter().filter(is_named).collect();
        let is_shown = |column: &Self| *column != Self::Value || chosen_fields(params).is_empty();
        if named.is_empty() { Self::DEFAULT.into_iter().filter(is_shown).collect() } else { named }
    }

    /// Returns the name in addresses, which is also the CSS class.
    pub fn name(self) -> &'static str {
        self.name_and_title().0
    }

    pub fn title(self) -> &'static str {
        self.name_and_title().1
    }

    fn name_and_title(self) -> (&'static str, &'static str) {
        match self {
            Self::Timestamp => ("timestamp", "Timestamp (UTC)"),
            Self::Partition => ("partition", "Partition"),
            Self::Offset => ("offset", "Offset"),
            Self::Size => ("size", "Value size"),
            Self::Key => ("key", "Key"),
            Self::Headers => ("headers", "Headers"),
            Self::Value => ("value", "Value"),
        }
    }
}

/// Returns the fields of the JSON value that are columns too.
pub fn chosen_fields(params: &Params) -> Vec<&str> {
    params.get("fields").split(',').map(str::trim).filter(|field| !field.is_empty()).take(FIELDS_MAX).collect()
}

/// A link for each column, which shows or hides it on the page at `path`.
pub fn column_toggles(path: &str, params: &Params) -> Html {
    let chosen = Column::chosen(params);
    let toggle = |toggled: Column| {
        let after = Column::ALL.into_iter().filter(|column| chosen.contains(column) != (*column == toggled));
        params.link(path, &[("columns", &after.map(Column::name).collect::<Vec<_>>().join(","))])
    };
    html! {
        nav.toggles aria-label="Columns" {
            span { "Columns" }
            @for column in Column::ALL {
                a id={ "column-" (column.name()) } href=(toggle(column))
                    aria-current=[chosen.contains(&column).then_some("true")] {
                    (column.title())
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_toggles_one_column_and_keeps_the_search() {
        let links = column_toggles("/r", &Params::parse(b"columns=value,unknown,key&search=a")).into_string();
        assert!(links.contains(r#"id="column-key" href="/r?search=a&amp;columns=value" aria-current"#), "{links}");
        assert!(links.contains(r#"id="column-size" href="/r?search=a&amp;columns=size%2Ckey%2Cvalue">"#), "{links}");
        assert_eq!(Column::chosen(&Params::parse(b"columns=unknown")), Column::DEFAULT);
    }
}
