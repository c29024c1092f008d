//! How long a string may be, and from which length on it is shared instead of copied.

/// Longest key accepted, and longest string value: as Redis's default `proto-max-bulk-len`.
pub const STRING_BYTES_MAX: usize = 512 << 20;
/// Strings of at least this length are held in memory only once: the key, its journal record and replies share one
/// buffer. Their records bypass the journal's tail buffer.
pub const SHARED_BYTES_MIN: usize = 256 << 10;

const _: () = assert!(journal::RECORD_BUFFERED_BYTES_MAX as usize <= SHARED_BYTES_MIN);
