//! The properties of the decoders of untrusted bytes. No input may cause a panic, or exceed a limit on memory (T47).
//!
//! Each property is a function of bytes, and a row of [`TARGETS`]. The test `hostile_bytes` calls it in every test run,
//! and `run.sh` lets libFuzzer call it for longer.

pub mod authentication;
mod certificates;
mod grpc;
pub mod kafka;
pub mod memory;
pub mod record;
pub mod schema;
mod tier;

/// A property, with inputs to start from.
pub struct Target {
    pub name: &'static str,
    /// Panics if the input violates the property. Returns whether the decoder found the input well-formed.
    pub check: fn(&[u8]) -> bool,
    /// Returns well-formed inputs. They seed the fuzzer's corpus, and the property tests mutate them.
    pub samples: fn() -> Vec<Vec<u8>>,
}

const fn target(name: &'static str, check: fn(&[u8]) -> bool, samples: fn() -> Vec<Vec<u8>>) -> Target {
    Target { name, check, samples }
}

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    target("batch_header", record::check_header, record::samples),
    target("split", record::check_split, record::samples),
    target("validate_produce", record::check_produce, record::samples),
    target("records", record::check_records, record::samples_with_marker),
    target("kafka_frames", kafka::check_frames, kafka::frame_samples),
    target("kafka_request", kafka::check_request, kafka::request_samples),
    target("kafka_request_body", kafka::check_request_body, kafka::request_body_samples),
    target("kafka_response", kafka::check_response, kafka::response_samples),
    target("grpc_stream", grpc::check_stream, grpc::samples),
    target("sasl_plain", authentication::check_plain, authentication::plain_samples),
    target("sasl_scram", authentication::check_scram, authentication::scram_samples),
    target("tokens", authentication::check_token, authentication::token_samples),
    target("principal_rules", authentication::check_subject, authentication::subject_samples),
    target("certificate", certificates::check_certificate, certificates::certificate_samples),
    target("revocation_list", certificates::check_revocation_list, certificates::revocation_list_samples),
    target("tier_footer", tier::check_footer, tier::samples),
    target("avro", schema::check_avro, schema::avro_samples),
    target("avro_schema", schema::check_avro_schema, schema::avro_schema_samples),
    target("protobuf", schema::check_protobuf, schema::protobuf_samples),
    target("protobuf_schema", schema::check_protobuf_schema, schema::protobuf_schema_samples),
];

/// Runs a future on the calling thread, where its memory is counted.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime starts");
    }
    RUNTIME.with(|runtime| runtime.block_on(future))
}
