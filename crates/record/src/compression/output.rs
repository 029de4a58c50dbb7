//! The buffer that decompression writes to.

/// The number of decompressed bytes that must stay in the buffer for lz4, whose blocks can refer to earlier
/// ones. The other codecs keep a window of their own.
pub(crate) const WINDOW_LEN: usize = 64 * 1024;

/// A buffer that is filled at its end, and whose beginning can be dropped.
#[derive(Default)]
pub(crate) struct Output {
    /// The bytes after `filled` are free. They were set to 0 once and are not cleared again.
    bytes: Vec<u8>,
    filled: usize,
}

impl Output {
    /// Creates an empty buffer that reuses the memory of `bytes`.
    pub fn reusing(bytes: Vec<u8>) -> Self {
        Self { bytes, filled: 0 }
    }

    pub fn into_vec(mut self) -> Vec<u8> {
        self.bytes.truncate(self.filled);
        self.bytes
    }

    pub fn filled(&self) -> &[u8] {
        &self.bytes[..self.filled]
    }

    /// Returns the filled part, and `length` free bytes after it to write to. [`Output::mark_filled`] then says how
    /// many were written.
    pub fn free_space(&mut self, length: usize) -> (&[u8], &mut [u8]) {
        super::make_room(&mut self.bytes, self.filled, length);
        let (filled, room) = self.bytes.split_at_mut(self.filled);
        (filled, &mut room[..length])
    }

    /// Marks the first `length` free bytes as filled.
    pub fn mark_filled(&mut self, length: usize) {
        self.filled += length;
    }

    /// Drops the first `length` bytes.
    pub fn drop_front(&mut self, length: usize) {
        self.bytes.copy_within(length..self.filled, 0);
        self.filled -= length;
    }
}
