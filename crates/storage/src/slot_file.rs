//! A small file whose content is replaced in place. It has two slots in separate sectors, which are written in turn.
//!
//! A file that is replaced by a rename needs new disk space each time, and so fails on a full disk. This one takes its
//! space when it is created.
//!
//! **Invariant**: after a crash the file has the content that was last replaced, or the one that was being written.
//! Example: slot 0 has content 7 and slot 1 has content 8. Content 9 goes to slot 0. If that write tears, content 8
//! still counts.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, OpenMode, is_failed_read, write_file};

const MAGIC: u32 = 0x4857_534c;
const SLOT_POSITIONS: [u64; 2] = [0, 4096];
const SLOT_BYTES: usize = 4096;
/// The bytes before the content: magic number, sequence number and length. A CRC ends the slot.
const HEADER_BYTES: usize = 14;
/// The length of the longest content, in bytes.
const CONTENT_BYTES_MAX: usize = SLOT_BYTES - HEADER_BYTES - 4;

/// A small file that can be replaced on a full disk. The module describes how.
pub struct SlotFile {
    file: Arc<dyn DiskFile>,
    /// The sequence number of the newest content. An even one is in slot 0, an odd one in slot 1.
    sequence: u64,
}

impl SlotFile {
    /// Opens the file, and returns the newest content that is whole and readable. If there is no file, or neither slot
    /// can be read, creates one durably and without content.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<(Self, Option<Vec<u8>>)> {
        if !disk.exists(path) {
            return Ok((Self::create(disk, path)?, None));
        }
        let file = disk.open(path, OpenMode::ReadWrite)?;
        let slots = match SLOT_POSITIONS.map(|position| file.read_at(position, SLOT_BYTES)) {
            [Err(error), Err(_)] if is_failed_read(&error) => return Ok((Self::create(disk, path)?, None)),
            [Err(error), Err(_)] => return Err(error),
            slots => slots.into_iter().flatten(),
        };
        let newest = slots.filter_map(|slot| decode(&slot)).max_by_key(|(sequence, _)| *sequence);
        let sequence = newest.as_ref().map_or(0, |(sequence, _)| *sequence);
        Ok((Self { file, sequence }, newest.map(|(_, content)| content)))
    }

    /// Keeps an existing file if the new one can't be read either. The device has then failed as a whole, and may
    /// return.
    fn create(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let temporary = path.with_extension("tmp");
        let file = write_file(disk, &temporary, &[0; 2 * SLOT_BYTES])?;
        file.sync_blocking()?;
        file.read_at(0, SLOT_BYTES)?;
        disk.rename(&temporary, path)?;
        path.parent().map_or(Ok(()), |directory| disk.sync_dir_blocking(directory))?;
        Ok(Self { file, sequence: 0 })
    }

    /// Replaces the content by another one of at most 4,000 bytes. It is durable when this returns. Blocks on a sync.
    pub fn replace(&mut self, content: &[u8]) -> io::Result<()> {
        let slot = encode(self.sequence + 1, content)?;
        self.file.write_at(SLOT_POSITIONS[((self.sequence + 1) % 2) as usize], &[IoSlice::new(&slot)])?;
        self.file.sync_blocking()?;
        self.sequence += 1;
        Ok(())
    }
}

fn encode(sequence: u64, content: &[u8]) -> io::Result<[u8; SLOT_BYTES]> {
    let too_long =
        || io::Error::new(io::ErrorKind::InvalidInput, format!("{} bytes do not fit into a slot", content.len()));
    let len = u16::try_from(content.len()).ok().filter(|len| usize::from(*len) <= CONTENT_BYTES_MAX);
    let len = len.ok_or_else(too_long)?;
    let mut slot = [0; SLOT_BYTES];
    slot[..4].copy_from_slice(&MAGIC.to_be_bytes());
    slot[4..12].copy_from_slice(&sequence.to_be_bytes());
    slot[12..HEADER_BYTES].copy_from_slice(&len.to_be_bytes());
    slot[HEADER_BYTES..HEADER_BYTES + content.len()].copy_from_slice(content);
    let crc = crc32c::crc32c(&slot[..SLOT_BYTES - 4]);
    slot[SLOT_BYTES - 4..].copy_from_slice(&crc.to_be_bytes());
    Ok(slot)
}

fn decode(slot: &[u8]) -> Option<(u64, Vec<u8>)> {
    let (body, crc) = slot.get(..SLOT_BYTES)?.split_at(SLOT_BYTES - 4);
    if crc != crc32c::crc32c(body).to_be_bytes() || body[..4] != MAGIC.to_be_bytes() {
        return None;
    }
    let sequence = u64::from_be_bytes(body[4..12].try_into().ok()?);
    let len = usize::from(u16::from_be_bytes(body[12..HEADER_BYTES].try_into().ok()?));
    Some((sequence, body.get(HEADER_BYTES..HEADER_BYTES + len)?.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::{Crash, SimDisk};

    #[test]
    fn after_a_power_loss_the_file_has_the_last_content_or_the_one_being_written() {
        for seed in 0..200 {
            let hardware = SimDisk::new(seed);
            let path = Path::new("/slots");
            let mut replaced = 0;
            hardware.end_run_after(4 + seed % 24);
            if let Ok((mut file, None)) = SlotFile::open(&*hardware.mount(), path) {
                while file.replace(&[replaced + 1]).is_ok() {
                    replaced += 1;
                }
            }
            hardware.crash(Crash::Power);
            let (_, found) = SlotFile::open(&*hardware.mount(), path).unwrap();
            let found = found.map_or(0, |content| content[0]);
            assert!(found == replaced || found == replaced + 1, "seed {seed}: {found} after {replaced}");
        }
    }

    #[test]
    fn a_file_without_a_readable_slot_is_replaced_unless_the_whole_device_fails() {
        let hardware = SimDisk::new(1);
        let path = Path::new("/slots");
        let open = || SlotFile::open(&*hardware.mount(), path);
        open().unwrap().0.replace(b"a").unwrap();
        hardware.fail_reads(Some("/"));
        assert!(open().is_err());
        hardware.fail_reads(None);
        assert_eq!(open().unwrap().1, Some(b"a".to_vec()));

        SLOT_POSITIONS.into_iter().for_each(|position| hardware.make_unreadable(path, position).unwrap());
        let (mut file, content) = open().unwrap();
        assert_eq!(content, None);
        file.replace(b"b").unwrap();
        assert_eq!(open().unwrap().1, Some(b"b".to_vec()));
    }

    #[test]
    fn the_content_can_be_replaced_on_a_full_disk() {
        let hardware = SimDisk::new(1);
        let path = Path::new("/slots");
        let (mut file, _) = SlotFile::open(&*hardware.mount(), path).unwrap();
        hardware.set_capacity(hardware.used_bytes());
        file.replace(b"a").unwrap();
        file.replace(&[7; CONTENT_BYTES_MAX]).unwrap();
        assert_eq!(file.replace(&[7; CONTENT_BYTES_MAX + 1]).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        hardware.crash(Crash::PowerLosingAll);
        assert_eq!(SlotFile::open(&*hardware.mount(), path).unwrap().1, Some(vec![7; CONTENT_BYTES_MAX]));
    }
}
