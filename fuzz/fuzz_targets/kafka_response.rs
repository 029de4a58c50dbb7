//! Decodes a response as `highwater-kafka-client` does. The first two bytes choose one of its APIs and versions.
#![no_main]

use bytes::Bytes;
use highwater_kafka_client::APIS;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let [api, version, response @ ..] = data else { return };
    let api = &APIS[usize::from(*api) % APIS.len()];
    let version = api.first + i16::from(*version) % (api.last - api.first + 1);
    api.can_decode(version, Bytes::copy_from_slice(response));
});
