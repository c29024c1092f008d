//! Tells the errors that are about stored bytes from those that are about the state of the process.
//!
//! Deliberately not here: failed writes (`write_fault.rs`).

use std::io;

use rustix::io::Errno;

use crate::descriptors::is_out_of_descriptors;

/// Whether opening or reading a file failed because the device or the file system cannot deliver the stored bytes.
pub fn is_unreadable(error: &io::Error) -> bool {
    // ext4 and XFS report a wrong checksum of their own with the second number, and an invalid structure with the third.
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}

/// Whether a call lacked a file descriptor or memory. That says nothing about the file, and a later attempt can succeed.
pub fn is_out_of_resources(error: &io::Error) -> bool {
    is_out_of_descriptors(error) || Errno::from_io_error(error) == Some(Errno::NOMEM)
}
