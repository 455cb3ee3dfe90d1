//! The kernel calls that have no safe wrapper. This is the only crate with `unsafe`.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::time::Duration;

pub mod gate;
pub mod loop_device;
pub mod mount;
pub mod priority;
mod shared_buffer;

pub use shared_buffer::SharedBuffer;

/// Missing from `libc` for Linux.
const PR_SET_IO_FLUSHER: libc::c_int = 57;

/// Tells the kernel that writeback waits for this process, so that its allocations never wait for writeback. Call it before starting
/// threads.
///
/// # Errors
/// Without `CAP_SYS_RESOURCE`, or before Linux 5.6.
pub fn set_io_flusher() -> io::Result<()> {
    let (on, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: this option takes only numbers.
    checked(unsafe { libc::prctl(PR_SET_IO_FLUSHER, on, unused, unused, unused) }).map(drop)
}

/// How long the machine has been up, its sleep included. All processes of the machine agree on this clock.
pub fn since_boot() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the kernel writes one `timespec`, which lives across the call.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    assert_eq!(result, 0, "Linux has had this clock since 2.6.39");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Starts writing a range of a file to its disk, without waiting. A failure shows at the next sync.
pub fn start_writeback(file: &File, offset: u64, bytes: u64) {
    let (offset, bytes) = (offset.cast_signed(), bytes.cast_signed());
    // SAFETY: the call takes only numbers, and the descriptor is open while it is borrowed.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Ends all access to the ext4 file system that holds `file`, without flushing its journal, as xfstests simulate a power cut. The
/// caller must know that nothing else needs that file system.
///
/// # Errors
/// Without `CAP_SYS_ADMIN`, or on a file system that cannot do that.
pub fn shut_down_file_system(file: &File) -> io::Result<()> {
    const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587D;
    let no_log_flush: u32 = 2;
    // SAFETY: the kernel reads one `u32`, which lives across the call.
    checked(unsafe { libc::ioctl(file.as_raw_fd(), EXT4_IOC_SHUTDOWN as libc::Ioctl, &raw const no_log_flush) })
        .map(drop)
}

/// The lowest round trip that a TCP connection has had in the last minutes. The kernel measures it, so a busy machine does not
/// lengthen it. `None`: nothing was acknowledged yet, or this is no TCP socket.
pub fn lowest_round_trip(socket: BorrowedFd<'_>) -> Option<Duration> {
    // `struct tcp_info` up to `tcpi_min_rtt`, which `libc` lacks.
    let mut info = [u32::MAX; 38];
    let mut length = libc::socklen_t::try_from(size_of_val(&info)).ok()?;
    let to = info.as_mut_ptr().cast();
    // SAFETY: the kernel writes at most `length` bytes, and any bytes are valid numbers.
    checked(unsafe { libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut length) })
        .ok()?;
    info.last().filter(|micros| **micros != u32::MAX).map(|micros| Duration::from_micros((*micros).into()))
}

fn checked(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
