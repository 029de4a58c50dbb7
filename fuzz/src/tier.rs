//! The footers of objects in a bucket.

use highwater_tier::Footer;
use serde_json::json;

/// A footer that is decoded is consistent. The input is also tried with a valid trailer, to get past the CRC.
pub fn check_footer(input: &[u8]) -> bool {
    let version = 1_u16.to_be_bytes();
    let crc = crc32c::crc32c_append(crc32c::crc32c(input), &version);
    let with_trailer = [input, &(input.len() as u32).to_be_bytes(), &crc.to_be_bytes(), &version, b"HWTO"].concat();
    let footers: Vec<Footer> = [input, &with_trailer].into_iter().flat_map(Footer::decode).collect();
    for footer in &footers {
        assert!(footer.start() <= footer.end());
        let _ = (footer.object(), footer.epochs(), footer.max_timestamp(), footer.batch_bytes());
    }
    !footers.is_empty()
}

pub fn samples() -> Vec<Vec<u8>> {
    let key = |end: u64| format!("cluster/topic/0/{end:020}-1-0-0123456789abcdef");
    let section = |position: u64, bytes: u64| json!({ "position": position, "bytes": bytes, "crc": 0 });
    let previous = json!({ "key": key(5), "bytes": 500 });
    let footer = json!({
        "key": key(9), "topic": "orders", "start": 5, "tier_start": 0, "uploaded_before": 100, "uploaded_at": 3,
        "blocks": [{ "end": 9, "max_timestamp": 2, "batch_bytes": 100, "section": section(0, 124) }],
        "producers": section(124, 10),
        "epochs": [[0, 0], [1, 5]],
        "earlier": [{ "last": previous, "level": 0, "max_timestamp": 1, "written_at": 1, "uploaded_bytes": 100 }],
    });
    vec![footer.to_string().into()]
}
