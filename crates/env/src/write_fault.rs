//! The reasons for which a disk refuses writes for a while.
//!
//! Deliberately not here: a failed sync or a failed device, after which the content of a file is unknown.

use std::{fmt, io};

use crate::descriptors::is_out_of_descriptors;
use crate::disk::Disk;

/// Why a write was refused. The same write can succeed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFault {
    /// The space, the quota or the file size limit (`ulimit -f`) is exhausted.
    Space,
    /// The file system cannot hold more files.
    Inodes,
    /// The process or the machine has too many open files.
    Descriptors,
    /// The directory is read-only or missing, or no file can be created in it for another reason.
    Unwritable {
        /// The system's error number.
        errno: Option<i32>,
    },
}

impl WriteFault {
    /// The fault that an error of any operation shows. `None` if the operation must not be repeated.
    pub fn of(error: &io::Error) -> Option<WriteFault> {
        use io::ErrorKind::{FileTooLarge, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        match error.kind() {
            StorageFull | QuotaExceeded | FileTooLarge => Some(WriteFault::Space),
            PermissionDenied | ReadOnlyFilesystem => Some(WriteFault::Unwritable { errno: error.raw_os_error() }),
            _ => is_out_of_descriptors(error).then_some(WriteFault::Descriptors),
        }
    }

    /// The fault that prevented a new file or an allocation. These put no data at risk, so every error may be retried.
    pub fn of_allocation(disk: &dyn Disk, error: &io::Error) -> WriteFault {
        match WriteFault::of(error) {
            Some(WriteFault::Space) if disk.lacks_inodes() => WriteFault::Inodes,
            fault => fault.unwrap_or(WriteFault::Unwritable { errno: error.raw_os_error() }),
        }
    }

    /// Whether deleting files ends it.
    pub fn is_disk_full(self) -> bool {
        matches!(self, WriteFault::Space | WriteFault::Inodes)
    }
}

impl fmt::Display for WriteFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            WriteFault::Space => f.write_str("the journal's device has no space left"),
            WriteFault::Inodes => f.write_str("the journal's device has no inodes left"),
            WriteFault::Descriptors => f.write_str("the process has no file descriptors left"),
            WriteFault::Unwritable { errno } => {
                f.write_str("the data directory is not writable")?;
                errno.map_or(Ok(()), |errno| write!(f, ": {}", io::Error::from_raw_os_error(errno)))
            }
        }
    }
}
