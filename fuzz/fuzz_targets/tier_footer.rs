//! Any bytes may come from a bucket. The second case gives them a valid trailer, so that the fuzzer gets past the CRC.
#![no_main]

use highwater_tier::Footer;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let version = 1_u16.to_be_bytes();
    let crc = crc32c::crc32c_append(crc32c::crc32c(data), &version);
    let with_trailer = [data, &(data.len() as u32).to_be_bytes(), &crc.to_be_bytes(), &version, b"HWTO"].concat();
    for footer in [data, &with_trailer].into_iter().flat_map(Footer::decode) {
        assert!(footer.start() <= footer.end());
        let _ = (footer.object(), footer.epochs());
    }
});
