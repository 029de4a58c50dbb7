//! The ids of a stream's deliveries.

/// Returns the number before the first delivery of a member's stream.
///
/// Each stream begins at another number. So a commit or an acknowledgement that a client sends on the wrong stream is
/// rejected, and does not cover unprocessed records. The numbers stay below 2^53, which JavaScript can represent.
pub(crate) fn base_of(member_id: &str) -> u64 {
    u64::from(crc32c::crc32c(member_id.as_bytes())) << 20
}
