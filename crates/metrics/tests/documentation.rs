//! The tables of `docs/reference/metrics.md` are generated from the table of metrics.

use highwater_markdown::{assert_tables_up_to_date, table};
use highwater_metrics::Family;
use highwater_metrics::families::SECTIONS;

fn row(family: &Family) -> [String; 5] {
    let labels = if family.labels.is_empty() { String::new() } else { format!("{{{}}}", family.labels.join(", ")) };
    [
        format!("`{}{labels}`", family.name),
        family.kind.name().to_owned(),
        family.unit.unwrap_or("count").to_owned(),
        family.meaning.unwrap_or(family.help).to_owned(),
        family.alert.unwrap_or_default().to_owned(),
    ]
}

#[test]
fn the_documentation_has_all_metrics() {
    let header = ["metric", "type", "unit", "meaning", "alert on"];
    let tables =
        SECTIONS.iter().map(|(heading, families)| (*heading, table(header, families.iter().copied().map(row))));
    assert_tables_up_to_date("metrics.md", tables);
}
