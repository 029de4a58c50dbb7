//! The values of records: a stamp, a number, and bytes that can't be compressed.

use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};

/// Returns the value of a record. It begins with the stamp in nanoseconds and the record's number.
pub(crate) fn record_value(stamp: Duration, number: u64, size: usize) -> Bytes {
    thread_local! {
        static FILL: Bytes = incompressible_bytes(1 << 20);
    }
    let mut value = BytesMut::with_capacity(size.max(16));
    value.put_u64(u64::try_from(stamp.as_nanos()).unwrap_or(u64::MAX));
    value.put_u64(number);
    FILL.with(|fill| {
        while value.len() < size {
            let from = (number as usize).wrapping_mul(4099) % (fill.len() / 2);
            let take = (size - value.len()).min(fill.len() - from);
            value.put_slice(&fill[from..from + take]);
        }
    });
    value.freeze()
}

/// Returns the key of the record with this number, which is one of `keys` different ones.
pub(crate) fn record_key(number: u64, keys: u64) -> String {
    // Multiplying spreads consecutive records over the keys.
    format!("key-{}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % keys)
}

/// Returns the stamp of a record's value. Returns `None` if the value is too short to have one.
pub(crate) fn read_stamp(value: &[u8]) -> Option<Duration> {
    Some(Duration::from_nanos(u64::from_be_bytes(value.get(..8)?.try_into().ok()?)))
}

fn incompressible_bytes(size: usize) -> Bytes {
    let mut state = 0x2545_F491_4F6C_DD1D_u64;
    let mut bytes = BytesMut::with_capacity(size);
    while bytes.len() < size {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.put_u64(state);
    }
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_its_size_and_carries_its_stamp() {
        for size in [16, 17, 100, 1024, 3 << 20] {
            let value = record_value(Duration::from_nanos(77), 5, size);
            assert_eq!(value.len(), size);
            assert_eq!(read_stamp(&value), Some(Duration::from_nanos(77)));
        }
    }
}
