//! Generates `crates/proto/src/generated` from the files in `/proto`: `just generate`. The result is committed, so that
//! users of the client compile no Protobuf compiler.

mod request_fields;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

use prost::Message as _;

const PROTO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto");
const GENERATED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/proto/src/generated");

fn main() -> Result<(), Box<dyn Error>> {
    generate(Path::new(GENERATED))
}

fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    let client = [
        "common",
        "data",
        "metadata",
        "admin",
        "coordinator",
        "queue",
        "insight",
        "records",
        "groups",
        "backup",
        "cluster_configs",
        "mirror",
    ]
    .map(|f| format!("highwater/v1/{f}.proto"));
    let internal =
        ["replication", "controller", "raft", "transaction", "share", "report", "group_backup", "upload", "mirror"]
            .map(|f| format!("highwater/internal/v1/{f}.proto"));
    let public = protox::compile(&client, [PROTO])?;
    std::fs::write(out.join("highwater_descriptors.bin"), public.encode_to_vec())?;
    let services = public.file.iter().flat_map(|file| &file.service);
    let methods: BTreeSet<&str> = services.flat_map(|service| &service.method).map(|method| method.name()).collect();
    std::fs::write(out.join("client_methods.rs"), format!("&{:?}", Vec::from_iter(methods)))?;

    let collector = "opentelemetry/traces.proto".to_owned();
    let all = protox::compile(client.iter().chain(&internal).chain([&collector]), [PROTO])?;
    let pool = protox::prost_reflect::DescriptorPool::from_file_descriptor_set(all.clone())?;
    std::fs::write(out.join("request_fields.rs"), request_fields::implementations(&pool))?;
    // The fields of type `bytes` become `Bytes`: slices of the receive buffer instead of copies.
    // `access.rs` of `crates/proto` implements `Debug` for credentials, without their keys.
    let secrets = [".highwater.v1.ScramCredential", ".highwater.v1.CredentialChange"];
    tonic_prost_build::configure()
        .bytes(".")
        .skip_debug(secrets)
        .out_dir(out)
        .emit_rerun_if_changed(false)
        .compile_fds(all)?;
    for file in ["highwater.v1.rs", "highwater.internal.v1.rs"].map(|name| out.join(name)) {
        std::fs::write(&file, replace_codecs(&std::fs::read_to_string(&file)?))?;
    }
    Ok(())
}

/// Makes unary calls use `unary.rs` of `crates/proto`, and the other calls of servers its `RequestCodec`. tonic has no
/// option for that. If a new version generates other text, the compiler reports `unary.rs` as unused.
fn replace_codecs(generated: &str) -> String {
    // Each call creates its codec first.
    const CODEC: &str = "tonic_prost::ProstCodec::default()";
    let mut calls = generated.split(CODEC);
    let mut code = calls.next().unwrap_or_default().to_owned();
    for call in calls {
        let shared = call
            .replace("self.inner.unary(", "crate::unary::call(&mut self.inner, ")
            .replace("grpc.unary(method,", "grpc.unary(crate::unary::AnyMethod::new(method),");
        code += if shared != call {
            "crate::unary::AnyCodec"
        } else if call.contains("tonic::server::Grpc::new(codec)") {
            "crate::RequestCodec::default()"
        } else {
            CODEC
        };
        code += &shared;
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_code_is_up_to_date() {
        let fresh = tempfile::tempdir().unwrap();
        generate(fresh.path()).unwrap();
        for entry in std::fs::read_dir(fresh.path()).unwrap().map(Result::unwrap) {
            let committed = std::fs::read(Path::new(GENERATED).join(entry.file_name())).ok();
            assert!(committed == std::fs::read(entry.path()).ok(), "run `just generate`: {:?}", entry.file_name());
        }
    }
}
