//! Compares the table of APIs in docs/reference/kafka-compatibility.md with the APIs that are served.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use highwater_kafka_server::SUPPORTED;

#[test]
fn the_documented_apis_and_versions_are_those_that_are_served() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/kafka-compatibility.md");
    let text = std::fs::read_to_string(path).unwrap();
    // Parses a row of the table: key, oldest version, newest version.
    let row = |line: &str| -> Option<(i16, i16, i16)> {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        let key = cells.get(2)?.parse().ok()?;
        let versions = cells.get(3)?;
        let (first, last) = versions.split_once('-').unwrap_or((versions, versions));
        Some((key, first.parse().ok()?, last.parse().ok()?))
    };
    let section = text.split("\n## ").find(|section| section.starts_with("APIs\n")).unwrap();
    let documented: Vec<_> = section.lines().filter_map(row).collect();
    let served: Vec<_> = SUPPORTED.iter().map(|api| (api.key, api.first, api.last)).collect();
    assert_eq!(documented, served);
}
