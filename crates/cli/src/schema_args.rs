//! The arguments that say where schemas are.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use highwater_env::TcpNet;
use highwater_schema::{DataFormat, RegistryConfig, RegistryUrl, SchemaSources, Schemas};

use crate::failure::{Failure, Outcome};

/// The longest key or value that commands decode.
const DECODED_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Schemas")]
pub struct SchemaArgs {
    /// URL of a Confluent-compatible schema registry, as in http://registry:8081.
    // An address that is rejected for its password must not appear in the help.
    #[allow(rustdoc::bare_urls, reason = "the comment is also a plain help text")]
    #[arg(long, env = "HIGHWATER_SCHEMA_REGISTRY", hide_env_values = true, value_name = "URL")]
    schema_registry: Option<String>,
    /// A file with NAME:PASSWORD for the schema registry.
    #[arg(long, env = "HIGHWATER_SCHEMA_REGISTRY_CREDENTIALS_FILE", value_name = "FILE")]
    schema_registry_credentials_file: Option<PathBuf>,
    /// CA (PEM) to trust for the schema registry, instead of the system's CAs.
    #[arg(long, env = "HIGHWATER_SCHEMA_REGISTRY_CA", value_name = "FILE")]
    schema_registry_ca: Option<PathBuf>,
    /// A .proto file, or a directory with such files, for protobuf:MESSAGE (repeatable).
    #[arg(long, value_name = "PATH")]
    proto: Vec<PathBuf>,
}

impl SchemaArgs {
    /// Compiles the `.proto` files, and reads the Avro files that `formats` name. The registry is asked only when a
    /// schema is needed.
    pub fn load(&self, formats: impl IntoIterator<Item = DataFormat>) -> Outcome<Arc<Schemas>> {
        let url = self.schema_registry.as_deref().map(str::parse::<RegistryUrl>).transpose();
        let registry =
            url.map_err(|why| Failure::usage(format!("--schema-registry {why}")))?.map(|url| RegistryConfig {
                url,
                credentials_file: self.schema_registry_credentials_file.clone(),
                ca: self.schema_registry_ca.clone(),
            });
        let avro_file = |format| if let DataFormat::AvroFile(file) = format { Some(file) } else { None };
        let avro_files = formats.into_iter().filter_map(avro_file).collect();
        let sources = SchemaSources { registry, proto_paths: self.proto.clone(), avro_files };
        Schemas::load(sources, Arc::new(TcpNet), DECODED_BYTES_MAX).map(Arc::new).map_err(Failure::usage)
    }
}
