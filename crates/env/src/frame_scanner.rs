//! Finds the frames in the bytes of an HTTP/2 connection (RFC 9113, sections 3.4, 4.1 and 6).

pub(crate) const PREFACE_BYTES: usize = 24;
const HEADER_BYTES: usize = 9;
const TYPE_DATA: u8 = 0;
pub(crate) const TYPE_PING: u8 = 6;
pub(crate) const FLAG_ACK: u8 = 1;

/// The header of an HTTP/2 frame.
#[derive(Debug, Clone, Copy)]
pub struct FrameHeader {
    length: usize,
    kind: u8,
    flags: u8,
}

impl FrameHeader {
    /// Returns the bytes of the payload, if this is a DATA frame, and otherwise 0.
    pub fn data_bytes(self) -> usize {
        if self.kind == TYPE_DATA { self.length } else { 0 }
    }

    /// Returns whether this is a PING whose flag ACK equals `ack`.
    pub(crate) fn is_ping(self, ack: u8) -> bool {
        self.kind == TYPE_PING && self.flags & FLAG_ACK == ack
    }
}

/// Follows one direction of a connection. The default is the direction from the server to the client.
#[derive(Default)]
pub struct FrameScanner {
    /// The bytes until the next header.
    skip: usize,
    header: [u8; HEADER_BYTES],
    header_length: usize,
    /// The frame whose payload has not fully passed.
    incomplete: Option<FrameHeader>,
    /// The number of headers so far.
    frames: u64,
}

impl FrameScanner {
    /// Follows the direction from the client to the server, which begins with the preface.
    pub fn from_client() -> Self {
        Self { skip: PREFACE_BYTES, ..Self::default() }
    }

    /// Takes the next bytes, and calls `on_frame` for each frame that ends in them.
    pub fn scan(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(FrameHeader)) {
        loop {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            if let Some(frame) = self.incomplete.take_if(|_| self.skip == 0) {
                on_frame(frame);
            }
            let Some((byte, rest)) = bytes[skipped..].split_first() else { return };
            bytes = rest;
            self.header[self.header_length] = *byte;
            self.header_length = (self.header_length + 1) % HEADER_BYTES;
            if self.header_length == 0 {
                let [high, middle, low, kind, flags, ..] = self.header;
                self.skip = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.frames += 1;
                self.incomplete = Some(FrameHeader { length: self.skip, kind, flags });
            }
        }
    }

    /// Returns the number of the frame whose payload has not fully passed, counted from 1.
    pub(crate) fn partial_frame(&self) -> Option<u64> {
        self.incomplete.map(|_| self.frames)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_reported_with_its_last_byte_however_the_bytes_are_cut() {
        let frame = |kind, length| [&[0, 0, length, kind, 0, 0, 0, 0, 1][..], &vec![0; length.into()]].concat();
        let wire = [vec![7; PREFACE_BYTES], frame(TYPE_DATA, 20), frame(TYPE_PING, 8), frame(TYPE_DATA, 0)].concat();
        let ends = [24 + 29, 24 + 29 + 17, wire.len()];
        for cut in 0..=wire.len() {
            let (mut scanner, mut found) = (FrameScanner::from_client(), Vec::new());
            scanner.scan(&wire[..cut], |frame| found.push(frame.data_bytes()));
            assert_eq!(found.len(), ends.iter().filter(|end| **end <= cut).count(), "{cut}");
            scanner.scan(&wire[cut..], |frame| found.push(frame.data_bytes()));
            assert_eq!(found, [20, 0, 0], "{cut}");
        }
    }
}
