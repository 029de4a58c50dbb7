//! Generates the gRPC code from the files in `/proto`. The compiler is a Rust library, so that no `protoc` has
//! to be installed.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;

use prost::Message as _;

fn main() -> Result<(), Box<dyn Error>> {
    // A symbolic link to the root's `proto/`. `cargo package` follows it, so the package contains the files.
    // Git for Windows checks the link out as a text file.
    let package = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?);
    let root = package.join(if package.join("proto").is_dir() { "proto" } else { "../../proto" });
    let client = [
        "common",
        "data",
        "metadata",
        "admin",
        "coordinator",
        "queue",
        "insight",
        "records",
        "backup",
        "cluster_configs",
        "mirror",
    ]
    .map(|f| format!("highwater/v1/{f}.proto"));
    let internal =
        ["replication", "controller", "raft", "transaction", "share", "report", "group_backup", "upload", "mirror"]
            .map(|f| format!("highwater/internal/v1/{f}.proto"));
    println!("cargo:rerun-if-changed={}", root.display());

    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let public = protox::compile(&client, [&root])?;
    std::fs::write(out.join("highwater_descriptors.bin"), public.encode_to_vec())?;
    let services = public.file.iter().flat_map(|file| &file.service);
    let methods: BTreeSet<&str> = services.flat_map(|service| &service.method).map(|method| method.name()).collect();
    std::fs::write(out.join("client_methods.rs"), format!("&{:?}", Vec::from_iter(methods)))?;

    let collector = "opentelemetry/traces.proto".to_owned();
    let all = protox::compile(client.iter().chain(&internal).chain([&collector]), [&root])?;
    // The fields of type `bytes` become `Bytes`: slices of the receive buffer instead of copies.
    // `src/access.rs` implements `Debug` for credentials, without their keys.
    let secrets = [".highwater.v1.ScramCredential", ".highwater.v1.CredentialChange"];
    tonic_prost_build::configure().bytes(".").skip_debug(secrets).compile_fds(all)?;
    for file in ["highwater.v1.rs", "highwater.internal.v1.rs"].map(|name| out.join(name)) {
        std::fs::write(&file, share_unary_code(&std::fs::read_to_string(&file)?))?;
    }
    Ok(())
}

/// Makes unary calls use `src/unary.rs`. tonic has no option for that. If a new version generates other text, the calls
/// still work, and the compiler reports that module as unused.
fn share_unary_code(generated: &str) -> String {
    // Each call creates its codec first.
    const CODEC: &str = "tonic_prost::ProstCodec::default()";
    let mut calls = generated.split(CODEC);
    let mut code = calls.next().unwrap_or_default().to_owned();
    for call in calls {
        let shared = call
            .replace("self.inner.unary(", "crate::unary::call(&mut self.inner, ")
            .replace("grpc.unary(method,", "grpc.unary(crate::unary::AnyMethod::new(method),");
        code += if shared == call { CODEC } else { "crate::unary::AnyCodec" };
        code += &shared;
    }
    code
}
