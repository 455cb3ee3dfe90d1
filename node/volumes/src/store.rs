//! One copy of a volume on one disk.
//!
//! | File | Content |
//! |---|---|
//! | `data` | the volume's blocks at their own offsets, sparse; it can be mounted without skein |
//! | `map` | a [`Header`], then a *stamp* of eight bytes for each extent |
//! | `name` | which claim or snapshot it belongs to |
//! | `redo`, `redo.map` | what arrives while it catches up, see [`crate::redo`] |
//!
//! A stamp is 0 if the extent was never written, [`OPEN`] while it is being written, and otherwise a random number drawn by a primary. Equal
//! stamps mean equal content on any two copies, whatever their histories, so this holds after a fork too. `OPEN` is on disk before the
//! write, and a number only after the content.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};

use serde::{Deserialize, Serialize};

use crate::blocks::{self, PIECE_BYTES, by_extent, span};
use crate::primary::is_disk_full;
use crate::{EXTENT_BYTES, MAX_BYTES, files, invalid, lock, redo};

pub(crate) const DATA: &str = "data";
pub(crate) const MAP: &str = "map";
pub(crate) const NAME: &str = "name";
/// The stamp of an extent whose content no number names.
pub(crate) const OPEN: u64 = u64::MAX;
/// The bytes of hash for each [`PIECE_BYTES`] of an extent.
pub(crate) const HASH_BYTES: usize = 16;

/// How the map begins; the digit is the version of the format.
const MAGIC: &[u8; 12] = b"skein copy 1";
/// The header with its checksum fits one sector, which a disk writes atomically.
const HEADER_BYTES: usize = 512;
const STAMPS_AT: u64 = 4096;
/// How many extents a sequential writer opens at once, with one sync.
const OPEN_AHEAD: usize = 8;
const STRIPES: usize = 64;
/// A small write across a multiple of this fills a hole up to the next one. It divides an extent.
const FILL_BYTES: u64 = 256 << 10;

/// What a copy is good for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// Nothing: it has never been complete.
    Partial,
    /// It is a state that the volume once had.
    Complete,
    /// The same, but its disk has since failed a write.
    Damaged,
}

/// What a copy knows of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// What it is good for.
    pub state: State,
    /// Drawn when the volume's first copy was made.
    pub origin: u64,
    /// The latest epoch of a primary that it has seen.
    pub epoch: u64,
    /// The size, a multiple of [`EXTENT_BYTES`].
    pub bytes: u64,
}

impl Header {
    /// Reads the header of the copy in a directory, without its lock.
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        let mut raw = [0; HEADER_BYTES];
        File::open(dir.join(MAP))?.read_exact_at(&mut raw, 0)?;
        let (content, sum) = raw.split_at(HEADER_BYTES - blake3::OUT_LEN);
        if blake3::hash(content) != *sum {
            return Err(invalid(format!("{} is damaged", dir.join(MAP).display())));
        }
        let header = content.strip_prefix(MAGIC).and_then(|fields| postcard::from_bytes::<Header>(fields).ok());
        header.filter(|header| header.bytes <= MAX_BYTES).ok_or_else(|| {
            io::Error::new(io::ErrorKind::Unsupported, "a later version of skein wrote this copy; upgrade skein")
        })
    }

    fn write(&self, map: &File) -> io::Result<()> {
        let mut raw = postcard::to_extend(self, MAGIC.to_vec()).map_err(io::Error::other)?;
        raw.resize(HEADER_BYTES - blake3::OUT_LEN, 0);
        raw.extend(blake3::hash(&raw).as_bytes());
        map.write_all_at(&raw, 0)?;
        map.sync_data()
    }
}

/// Writes a new copy's map.
pub(crate) fn write_map(dir: &Path, header: &Header, stamps: &[u64]) -> io::Result<()> {
    let map = files::open(&dir.join(MAP))?;
    map.write_all_at(&encode(stamps), STAMPS_AT)?;
    header.write(&map)
}

pub(crate) fn encode(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

pub(crate) fn decode(raw: &[u8]) -> Vec<u64> {
    raw.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

/// An open copy. No other process can open it meanwhile.
#[derive(Debug)]
pub(crate) struct Store {
    dir: PathBuf,
    data: File,
    map: File,
    stamps: Vec<AtomicU64>,
    /// Also held while stamps change.
    header: Mutex<Header>,
    /// A block is never read half written.
    stripes: Vec<RwLock<()>>,
}

impl Store {
    /// Opens a copy, makes it at least `bytes` large, and finishes or discards an interrupted catch-up.
    pub(crate) fn open(dir: &Path, bytes: u64) -> io::Result<Self> {
        let open = |name| OpenOptions::new().read(true).write(true).open(dir.join(name));
        let (data, map) = (open(DATA)?, open(MAP)?);
        files::lock(&map)?;
        let mut header = Header::read(dir)?;
        let stamps_bytes = |bytes: u64| bytes / EXTENT_BYTES * 8;
        if bytes > header.bytes {
            let added = vec![0; (stamps_bytes(bytes) - stamps_bytes(header.bytes)) as usize];
            map.write_all_at(&added, STAMPS_AT + stamps_bytes(header.bytes)).and_then(|()| map.sync_data())?;
            data.set_len(bytes).and_then(|()| data.sync_all())?;
            header.bytes = bytes;
            header.write(&map)?;
        }
        let mut raw = vec![0; stamps_bytes(header.bytes) as usize];
        map.read_exact_at(&mut raw, STAMPS_AT)?;
        // A predecessor may have been killed before its `OPEN` was on disk.
        map.sync_data()?;
        let stamps = decode(&raw).into_iter().map(AtomicU64::new).collect();
        let stripes = (0..STRIPES).map(|_| RwLock::default()).collect();
        let store = Store { dir: dir.to_owned(), data, map, stamps, header: Mutex::new(header), stripes };
        redo::recover(&store)?;
        if header.state == State::Damaged {
            store.set_stamps((0..store.stamps.len() as u32).map(|extent| (extent, OPEN)))?;
            store.map.sync_data()?;
        }
        Ok(store)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.stamps.len() as u64 * EXTENT_BYTES
    }

    pub(crate) fn header(&self) -> Header {
        *lock(&self.header)
    }

    /// Changes the header durably.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Header)) -> io::Result<()> {
        let mut header = lock(&self.header);
        let mut next = *header;
        change(&mut next);
        if next != *header {
            next.write(&self.map)?;
        }
        *header = next;
        Ok(())
    }

    pub(crate) fn stamp(&self, extent: u32) -> u64 {
        self.stamps[extent as usize].load(Ordering::Acquire)
    }

    pub(crate) fn stamps(&self) -> Vec<u64> {
        self.stamps.iter().map(|stamp| stamp.load(Ordering::Acquire)).collect()
    }

    /// Names the content of extents. It must be flushed, and nothing may write meanwhile. A stamp that is lost costs only a comparison.
    pub(crate) fn set_stamps(&self, stamps: impl IntoIterator<Item = (u32, u64)>) -> io::Result<()> {
        let _header = lock(&self.header);
        for (extent, stamp) in stamps {
            self.check(&span(extent))?;
            self.stamps[extent as usize].store(stamp, Ordering::Release);
            self.map.write_all_at(&stamp.to_le_bytes(), STAMPS_AT + u64::from(extent) * 8)?;
        }
        Ok(())
    }

    pub(crate) fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let range = offset..offset.saturating_add(bytes.len() as u64);
        self.check(&range)?;
        by_extent(&range).try_for_each(|(extent, part)| {
            let _stripe = self.stripes[extent as usize % STRIPES].read().unwrap_or_else(PoisonError::into_inner);
            self.data.read_exact_at(&mut bytes[(part.start - offset) as usize..][..blocks::len(&part)], part.start)
        })
    }

    pub(crate) fn read_extent(&self, extent: u32) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; EXTENT_BYTES as usize];
        self.read(span(extent).start, &mut bytes).map(|()| bytes)
    }

    /// The hashes of an extent's pieces.
    pub(crate) fn hashes(&self, extent: u32) -> io::Result<Vec<u8>> {
        let (mut piece, mut hashes) = (vec![0; PIECE_BYTES], Vec::new());
        for at in span(extent).step_by(PIECE_BYTES) {
            self.read(at, &mut piece)?;
            hashes.extend(&blake3::hash(&piece).as_bytes()[..HASH_BYTES]);
        }
        Ok(hashes)
    }

    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = offset..offset.saturating_add(bytes.len() as u64);
        self.check(&range)?;
        by_extent(&range).try_for_each(|(extent, part)| {
            self.open_extent(extent as usize)?;
            let _stripe = self.stripes[extent as usize % STRIPES].write().unwrap_or_else(PoisonError::into_inner);
            self.data.write_all_at(&bytes[(part.start - offset) as usize..][..blocks::len(&part)], part.start)?;
            if bytes.len() <= PIECE_BYTES { self.fill_after(&part) } else { Ok(()) }
        })?;
        // Otherwise the next flush would find all of a large file still to be written.
        if bytes.len() > PIECE_BYTES {
            skein_kernel::start_writeback(&self.data, offset, bytes.len() as u64);
        }
        Ok(())
    }

    /// Gives blocks to the hole after a write, which is likely to go on there, as a journal does. A flush that has to allocate also
    /// commits the host's journal; now only one in many does. The caller holds the extent's stripe.
    fn fill_after(&self, written: &Range<u64>) -> io::Result<()> {
        let ahead = written.end..written.end.next_multiple_of(FILL_BYTES);
        if ahead.is_empty() || written.start.next_multiple_of(FILL_BYTES) >= written.end {
            return Ok(());
        }
        if !files::is_hole(&self.data, &ahead) {
            return Ok(());
        }
        // What is read is written back, so a file system that is wrong about its holes loses nothing.
        let mut bytes = vec![0; blocks::len(&ahead)];
        self.data.read_exact_at(&mut bytes, ahead.start)?;
        match self.data.write_all_at(&bytes, ahead.start) {
            Err(error) if is_disk_full(&error) => Ok(()),
            other => other,
        }
    }

    pub(crate) fn zero(&self, range: &Range<u64>) -> io::Result<()> {
        self.check(range)?;
        by_extent(range).filter(|(extent, _)| self.stamp(*extent) != 0).try_for_each(|(extent, part)| {
            self.open_extent(extent as usize)?;
            let _stripe = self.stripes[extent as usize % STRIPES].write().unwrap_or_else(PoisonError::into_inner);
            files::zero(&self.data, &part)
        })
    }

    /// Makes all earlier writes durable. After a failure the kernel has dropped them, so the copy is marked as damaged, and the caller
    /// must not try again.
    pub(crate) fn flush(&self) -> io::Result<()> {
        self.data.sync_data().inspect_err(|_| {
            // The disk may refuse this too.
            let _ = self.update(|header| {
                if header.state == State::Complete {
                    header.state = State::Damaged;
                }
            });
        })
    }

    /// Fails unless a range lies within the volume.
    pub(crate) fn check(&self, range: &Range<u64>) -> io::Result<()> {
        let fits = range.start <= range.end && range.end <= self.bytes();
        if fits { Ok(()) } else { Err(invalid(format!("bytes {range:?} are outside the volume"))) }
    }

    fn open_extent(&self, extent: usize) -> io::Result<()> {
        let is_open = |extent: usize| self.stamps[extent].load(Ordering::Acquire) == OPEN;
        if is_open(extent) {
            return Ok(());
        }
        let _header = lock(&self.header);
        if is_open(extent) {
            return Ok(());
        }
        let is_sequential = extent >= 2 && is_open(extent - 1) && is_open(extent - 2);
        let stamps = &self.stamps[extent..self.stamps.len().min(extent + if is_sequential { OPEN_AHEAD } else { 1 })];
        self.map.write_all_at(&encode(&vec![OPEN; stamps.len()]), STAMPS_AT + extent as u64 * 8)?;
        self.map.sync_data()?;
        stamps.iter().for_each(|stamp| stamp.store(OPEN, Ordering::Release));
        Ok(())
    }
}
