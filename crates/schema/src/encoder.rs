//! Encodes keys and values with a schema.

use std::sync::Arc;

use bytes::Bytes;
use prost_reflect::MessageDescriptor;

use crate::avro::AvroSchema;
use crate::protobuf;
use crate::registry::Schema;
use crate::schemas::{MAGIC_BYTE, json_line};

/// The source of the types of the values in a JSON text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Typing {
    /// A number is a number, and a string is a string.
    Json,
    /// The text is a row of a table, with a string for each cell. The schema says what that means.
    Cells,
}

/// Encodes JSON with one schema.
pub struct Encoder {
    kind: EncoderKind,
    typing: Typing,
}

pub(crate) enum EncoderKind {
    Registered { id: u32, schema: Arc<Schema> },
    Message(MessageDescriptor),
    Avro(Arc<AvroSchema>),
}

impl Encoder {
    pub(crate) fn new(kind: EncoderKind) -> Self {
        Self { kind, typing: Typing::Json }
    }

    #[must_use]
    pub fn with_typing(self, typing: Typing) -> Self {
        Self { typing, ..self }
    }

    /// Encodes a JSON text. For a JSON Schema, it checks only that the text is JSON.
    pub fn encode(&self, json: &[u8]) -> Result<Bytes, String> {
        let mut out = Vec::new();
        match &self.kind {
            EncoderKind::Avro(schema) => schema
                .encode(json, self.typing, &mut out)
                .map_err(|why| format!("it does not fit the schema: {why}"))?,
            EncoderKind::Message(message) => protobuf::encode(message.clone(), json, self.typing, &mut out)
                .map_err(|why| format!("it does not fit the message {}: {why}", message.full_name()))?,
            EncoderKind::Registered { id, schema } => {
                out.push(MAGIC_BYTE);
                out.extend(id.to_be_bytes());
                let encoded = match &**schema {
                    Schema::Avro(schema) => schema.encode(json, self.typing, &mut out),
                    Schema::Protobuf(file) => {
                        out.push(protobuf::FIRST_MESSAGE);
                        protobuf::find_message(file, &[0])
                            .and_then(|first| protobuf::encode(first, json, self.typing, &mut out))
                    }
                    Schema::Json => json_line(json).map(|line| out.extend(line.into_bytes())),
                };
                encoded.map_err(|why| format!("it does not fit schema {id}: {why}"))?;
            }
        }
        Ok(out.into())
    }
}
