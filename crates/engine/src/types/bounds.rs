//! Limits of commands that routing and the protocols need, too.

/// Longest name of a worker, and longest error that is kept: each of many jobs may have a copy.
pub const NOTE_BYTES_MAX: usize = 1024;
/// Once a page of a hustdb listing has this many bytes, it takes no further item.
pub const PAGE_BYTES_MAX: usize = 64 << 20;
/// Most tables of hustdb that are listed one by one.
pub const TABLES_MAX: usize = 8192;
/// Prefixes that MEMORY PREFIXES shows when no number is given.
pub const PREFIXES_SHOWN: usize = 20;
