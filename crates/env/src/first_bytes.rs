//! Tells which protocol a new connection speaks, and responds to those that have come to the wrong port.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::Io;

/// The number of bytes that show which protocol a connection speaks.
pub const FIRST_BYTES: usize = 4;
/// Timeout for the response to an HTTP/1.1 client.
const HTTP1_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The protocol that a new connection speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    /// gRPC. The connection begins with `PRI * HTTP/2.0` (RFC 9113, section 3.4).
    Http2,
    /// Browsers, curl, and programs that look for metrics.
    Http1,
    /// TLS, which no port of Highwater supports.
    Tls,
    /// The connection begins with the length of its first request: at most 1 GiB, so its first byte is below every
    /// letter.
    Kafka,
}

impl ClientProtocol {
    pub fn detect(first: [u8; FIRST_BYTES]) -> Self {
        match &first {
            b"PRI " => Self::Http2,
            [b'A'..=b'Z', b'A'..=b'Z', b'A'..=b'Z', _] => Self::Http1,
            // A handshake record of TLS 1.0 or later.
            [0x16, 0x03, ..] => Self::Tls,
            _ => Self::Kafka,
        }
    }
}

/// Responds to an HTTP/1.1 request with an error and a line of text, and closes the connection.
pub async fn reject_http1(connection: impl Io, text: &str) {
    // An error means that the client has gone, and nobody reads the response.
    let _ = timeout(HTTP1_RESPONSE_TIMEOUT, send_rejection(connection, text)).await;
}

async fn send_rejection(mut connection: impl Io, text: &str) -> io::Result<()> {
    let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\nconnection: close";
    let response = format!("{head}\r\ncontent-length: {}\r\n\r\n{text}\n", text.len() + 1);
    connection.write_all(response.as_bytes()).await?;
    connection.shutdown().await?;
    // Reads the rest of the request. If a socket is closed with unread bytes, the connection is reset, and the response
    // may be lost.
    tokio::io::copy(&mut connection, &mut tokio::io::sink()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_protocol_is_detected_from_the_first_bytes() {
        let found = [*b"PRI ", *b"GET ", *b"POST", [0x16, 3, 1, 2], [0, 0, 0, 35], [0x40, 0, 0, 0]];
        use ClientProtocol as P;
        assert_eq!(found.map(P::detect), [P::Http2, P::Http1, P::Http1, P::Tls, P::Kafka, P::Kafka]);
    }
}
