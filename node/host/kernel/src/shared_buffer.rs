//! Memory that outlives its process.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::ptr::NonNull;
use std::sync::atomic::{Ordering, compiler_fence};

/// The smallest page size.
const PAGE_BYTES: usize = 4096;

/// A file in memory, mapped and locked against other mappings of this kind. What a killed process leaves in it, its successor finds.
#[derive(Debug)]
pub struct SharedBuffer {
    start: NonNull<u8>,
    len: usize,
    _file: File,
}

// SAFETY: it owns its mapping, which belongs to no thread.
unsafe impl Send for SharedBuffer {}

impl SharedBuffer {
    /// Maps the first `len` bytes of a file that nothing else writes or shortens, and lengthens it if necessary. All pages are made
    /// present: a copy into a missing page fails in a process that is being killed.
    ///
    /// # Errors
    /// When it is mapped already, or memory is short.
    pub fn map(file: File, len: usize) -> io::Result<Self> {
        file.try_lock()?;
        file.set_len(file.metadata()?.len().max(len as u64))?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses the address, so no existing memory is replaced.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), len, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        let mapped = NonNull::new(start.cast()).filter(|_| start != libc::MAP_FAILED);
        let mut buffer = SharedBuffer { start: mapped.ok_or_else(io::Error::last_os_error)?, len, _file: file };
        // SAFETY: the range is the mapping. If it cannot be locked, its pages are still made present below.
        unsafe { libc::mlock(start, len) };
        for at in (0..len).step_by(PAGE_BYTES) {
            let byte = buffer.bytes()[at];
            buffer.publish(at, byte);
        }
        Ok(buffer)
    }

    /// Its content.
    pub fn bytes(&mut self) -> &mut [u8] {
        // SAFETY: the mapping has this length until it is dropped, and the file's lock keeps other processes out.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }

    /// Writes one byte after all earlier writes and before all later ones, as a successor sees it.
    ///
    /// # Panics
    /// When `at` is outside the buffer.
    pub fn publish(&mut self, at: usize, value: u8) {
        compiler_fence(Ordering::SeqCst);
        // SAFETY: the pointer comes from a mutable reference.
        unsafe { std::ptr::from_mut(&mut self.bytes()[at]).write_volatile(value) };
        compiler_fence(Ordering::SeqCst);
    }
}

impl Drop for SharedBuffer {
    fn drop(&mut self) {
        // SAFETY: it is this value's mapping, and no borrow of it is left.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.len) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_finds_what_was_left_and_two_cannot_map_it_at_once() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let mut first = SharedBuffer::map(file.reopen()?, 10_000)?;
        first.publish(9_999, 7);
        assert!(SharedBuffer::map(file.reopen()?, 10_000).is_err());
        drop(first);
        assert_eq!(SharedBuffer::map(file.reopen()?, 10_000)?.bytes()[9_999], 7);
        Ok(())
    }
}
