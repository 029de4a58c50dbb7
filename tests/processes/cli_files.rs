//! The command line with files: CSV in and out, ranges of records, copies of topics, and saved offsets.

use crate::cli::{fails, succeeds};
use crate::common::Fixture;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spreadsheet_goes_in_and_comes_out_without_a_formula() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    succeeds(&at, "topic create orders -p 1", "");
    let csv = "\u{feff}id,at,note\r\n007,2026-01-31T14:00:00+02:00,=1+1\r\n1.10,2026-02-01,\"a,b\"\r\n\r\n";
    succeeds(&at, "produce orders --format csv --key-field id --timestamp-field at", csv);
    let consumed = |options: &str| succeeds(&at, &format!("consume orders {options}"), "");
    assert_eq!(consumed("--until-end --format %k"), "007\n1.10\n");
    assert_eq!(consumed("--until 2026-01-31T12:00:00.001Z --format %k"), "007\n");
    assert_eq!(consumed("--until 2026-01-31T12:00:00Z --format %k"), "");
    assert_eq!(consumed("--from offset:1 --until offset:99 --format %k"), "1.10\n");
    let csv = consumed("--until-end --format csv --columns note");
    let rows: Vec<&str> = csv.lines().collect();
    assert!(
        rows[0].ends_with(r#""note""#) && rows[1].ends_with(r#""'=1+1""#) && rows[2].ends_with(r#""a,b""#),
        "{csv}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_has_each_record_once_however_often_it_runs() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    let record = |n: u32| format!(r#"{{"key":"{}","value":"{n}","timestamp_ms":{}}}"#, n % 5, 4_000 + n) + "\n";
    let write = |numbers: std::ops::Range<u32>| {
        succeeds(&at, "produce orders --format json", &String::from_iter(numbers.map(record)));
    };
    // A stable sort keeps the order of each key.
    let by_key = |topic: &str| {
        let consumed = succeeds(&at, &format!("consume {topic} --until-end --format %k/%v/%T"), "");
        let mut lines = Vec::from_iter(consumed.lines().map(str::to_owned));
        lines.sort_by_key(|line| line.as_bytes()[0]);
        lines
    };
    succeeds(&at, "topic create orders -p 3 --config retention.ms=-1", "");
    write(0..40);
    assert!(succeeds(&at, "topic copy orders wider --partitions 5", "").starts_with("40 record(s) copied"));
    write(40..50);
    assert!(succeeds(&at, "topic copy orders wider", "").starts_with("10 record(s) copied"));
    assert!(succeeds(&at, "topic copy orders wider", "").starts_with("0 record(s) copied"));
    assert_eq!((by_key("wider").len(), by_key("wider")), (50, by_key("orders")));
    assert!(fails(&at, "topic copy wider orders", "", 1).contains("--append"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saved_offsets_are_restored_whole_or_not_at_all() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    let directory = tempfile::tempdir().expect("a directory can be created");
    let file = directory.path().join("offsets.csv");
    let restore = format!("group restore-offsets audit {} --yes", file.display());
    succeeds(&at, "topic create orders -p 2", "");
    succeeds(&at, "produce orders --partition 1", "a\nb\nc\n");
    succeeds(&at, "group reset-offsets billing orders --to offset:2 --yes", "");
    let saved = succeeds(&at, "group save-offsets billing", "");
    assert_eq!(saved, "orders,0,0\norders,1,2\n");
    std::fs::write(&file, saved.replace('\n', "\r\n")).expect("the file can be written");
    succeeds(&at, &restore, "");
    assert_eq!(succeeds(&at, "group save-offsets audit", ""), saved);
    std::fs::write(&file, "orders,1,1\norders,0,9\n").expect("the file can be written");
    assert!(fails(&at, &restore, "", 1).contains('9'));
    assert_eq!(succeeds(&at, "group save-offsets audit", ""), saved);
}
