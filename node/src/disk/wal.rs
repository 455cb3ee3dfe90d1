//! The write-ahead log: a file of fixed size that makes a commit durable with one sequential write.
//!
//! An entry starts at a block boundary, so a torn write cannot damage an earlier one. It is a checksum, a length (u32, big endian) and
//! the payload. The checksum includes the log's *generation*, which the database stores: drawing a new one empties the log.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use sha2::{Digest, Sha256};

/// The size of the log. A commit that does not fit any more goes to the database, together with all that the log holds.
pub(super) const LOG_BYTES: usize = 1 << 20;
pub(super) const BLOCK_BYTES: usize = 4096;
const CHECKSUM_BYTES: usize = 16;

/// Tells the current entries from those of earlier passes through the file.
pub(super) type Generation = [u8; 16];

/// A log that is being written.
pub(super) struct Wal {
    file: File,
    generation: Generation,
    end: usize,
}

impl Wal {
    /// Begins a new generation. The previous one stays readable until the first append.
    pub(super) fn begin(path: &Path) -> io::Result<Self> {
        let file = super::open_private(path)?;
        let length = file.metadata()?.len();
        if length < LOG_BYTES as u64 {
            // Written, not just reserved: then flushing an entry needs no update of the file system's metadata.
            let mut blocks = (length..LOG_BYTES as u64).step_by(BLOCK_BYTES);
            blocks.try_for_each(|at| file.write_all_at(&[0; BLOCK_BYTES], at))?;
            file.sync_all()?;
            path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())?;
        }
        let mut generation = Generation::default();
        getrandom::fill(&mut generation).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Wal { file, generation, end: 0 })
    }

    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    /// Appends an entry and flushes it. `false`: it does not fit, and nothing was written.
    pub(super) fn append(&mut self, payload: &[u8]) -> io::Result<bool> {
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
        if self.end + entry_bytes(payload) > LOG_BYTES {
            return Ok(false);
        }
        let mut entry = [&checksum(&self.generation, self.end, payload)[..], &length, payload].concat();
        entry.resize(entry_bytes(payload), 0);
        self.file.write_all_at(&entry, self.end as u64)?;
        self.file.sync_data()?;
        self.end += entry.len();
        Ok(true)
    }
}

/// The payloads of a generation, in order. An incomplete last entry was never acknowledged and is skipped. An empty file has none: that
/// is how an operator gives a damaged log up.
///
/// # Errors
/// When the log is truncated, or an entry before the last is damaged.
pub(super) fn read<'a>(log: &'a [u8], generation: &Generation) -> io::Result<Vec<&'a [u8]>> {
    let payload_at = |at: usize| {
        let (stored, rest) = log.get(at..)?.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        rest.get(..u32::from_be_bytes(*length) as usize).filter(|payload| *stored == checksum(generation, at, payload))
    };
    let (mut payloads, mut end) = (Vec::new(), 0);
    while let Some(payload) = payload_at(end) {
        payloads.push(payload);
        end += entry_bytes(payload);
    }
    if (1..LOG_BYTES).contains(&log.len()) || (end..log.len()).step_by(BLOCK_BYTES).any(|at| payload_at(at).is_some()) {
        return Err(io::Error::other(format!("it is damaged from byte {end} on")));
    }
    Ok(payloads)
}

fn entry_bytes(payload: &[u8]) -> usize {
    (CHECKSUM_BYTES + size_of::<u32>() + payload.len()).next_multiple_of(BLOCK_BYTES)
}

fn checksum(generation: &Generation, at: usize, payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash =
        Sha256::new_with_prefix(generation).chain_update((at as u64).to_be_bytes()).chain_update(payload).finalize();
    std::array::from_fn(|index| hash[index])
}
