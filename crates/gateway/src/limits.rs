//! Limits on what thin clients may take of a broker.

use std::time::Duration;

/// The limits of one gateway.
#[derive(Debug, Clone)]
pub struct GatewayLimits {
    /// Unary calls at a time. One client gets three quarters of those that others leave. Further ones fail with THROTTLED.
    pub calls_max: usize,
    /// Open streams at a time, which clients share in the same way. Streams of unauthorized clients do not count.
    pub streams_max: usize,
    /// The time in which a publish stream must send an authorized request, if its client may write to no topic when
    /// the stream opens.
    pub unauthorized_stream_timeout: Duration,
    /// The largest message that a client may send, in bytes.
    pub message_bytes_max: usize,
    /// Records in one publish request. Each header of a record counts as one more. This also keeps the answer below 4
    /// MiB, which is the most that gRPC clients accept by default.
    pub records_max: usize,
    /// Bytes of records that wait to be stored, for each level of `acks`. Above this, publishing waits.
    pub publish_bytes_max: usize,
    /// Requests of one publish stream that are not answered yet. Above this, no more are read from the stream.
    pub stream_requests_max: usize,
    /// Publishers with an id whose producers are kept open. A new publisher takes the place of the one that has been
    /// idle for longest.
    pub publishers_max: usize,
    /// Bytes of records that are read ahead for one reader. A single fetch may go beyond this.
    pub prefetch_bytes: usize,
    /// An answer gets no further records once it has this many bytes. It has at least one record.
    pub response_bytes: usize,
}

impl Default for GatewayLimits {
    fn default() -> Self {
        Self {
            calls_max: 1024,
            streams_max: 1024,
            unauthorized_stream_timeout: Duration::from_secs(10),
            message_bytes_max: 16 << 20,
            records_max: 100_000,
            publish_bytes_max: 32 << 20,
            stream_requests_max: 256,
            publishers_max: 1000,
            prefetch_bytes: 2 << 20,
            response_bytes: 256 << 10,
        }
    }
}
