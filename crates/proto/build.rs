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
    Ok(())
}
