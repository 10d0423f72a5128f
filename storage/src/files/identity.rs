//! The `STORE` file, which holds the store's identity and the salt for its rows.
//!
//! ```text
//!  0  [8]  "PrimerSt"
//!  8  u8   format, 6
//!  9  [7]  zero
//! 16  u64  salt
//! 24  u32  CRC-32C of bytes 0..24
//! ```
//!
//! A second copy at byte 512 protects against one corrupt sector. The file is written under a temporary name when the
//! store is created or migrated, and then renamed. Every segment also contains the salt, so a lost `STORE` can be
//! rebuilt from the segments.

use std::io;

use super::segment::FORMATS;
use crate::disk::Disk;

pub(crate) const NAME: &str = "STORE";

const UNFINISHED: &str = "STORE.new";
const MAGIC: &[u8; 8] = b"PrimerSt";
const BYTES: usize = 28;
const COPIES_AT: [usize; 2] = [0, 512];
const _: () = assert!(COPIES_AT[0] + BYTES <= COPIES_AT[1], "the copies must not overlap");

/// The file's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreIdentity {
    Known {
        format: u8,
        salt: u64,
    },
    /// The file has this unsupported format.
    UnknownFormat(u8),
    /// The file does not exist or has no intact copy.
    Missing,
}

pub(crate) fn read(disk: &dyn Disk) -> io::Result<StoreIdentity> {
    let file = match disk.open(NAME, false) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(StoreIdentity::Missing),
        Err(error) => return Err(error),
    };
    let copies = COPIES_AT.iter().filter_map(|at| {
        let mut bytes = [0; BYTES];
        file.read(*at as u64, &mut bytes).ok()?;
        decode(&bytes)
    });
    let found = copies.into_iter().next().unwrap_or(StoreIdentity::Missing);
    file.close()?;
    Ok(found)
}

pub(crate) fn write(disk: &dyn Disk, format: u8, salt: u64) -> io::Result<()> {
    let mut bytes = vec![0; COPIES_AT[1] + BYTES];
    for at in COPIES_AT {
        bytes[at..at + BYTES].copy_from_slice(&encode(format, salt));
    }
    let file = disk.open(UNFINISHED, true)?;
    file.set_len(bytes.len() as u64)?;
    file.write(0, &bytes)?;
    file.sync_data()?;
    file.close()?;
    disk.rename(UNFINISHED, NAME)?;
    disk.sync()
}

fn encode(format: u8, salt: u64) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8] = format;
    bytes[16..24].copy_from_slice(&salt.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[..24]);
    bytes[24..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8; BYTES]) -> Option<StoreIdentity> {
    let (head, crc) = bytes.split_last_chunk::<4>()?;
    if !head.starts_with(MAGIC) || crc32c::crc32c(head).to_le_bytes() != *crc {
        return None;
    }
    if !FORMATS.contains(&head[8]) {
        return Some(StoreIdentity::UnknownFormat(head[8]));
    }
    head.last_chunk::<8>().map(|salt| StoreIdentity::Known { format: head[8], salt: u64::from_le_bytes(*salt) })
}
