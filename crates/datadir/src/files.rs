//! Links and copies files.

use env::{File, Pace, ReadMode};
use node::cluster::files::CopiedFile;
use node::key_files::is_key_file;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

const COPIED_BYTES: usize = 64 << 10;

/// The number of the segment at `path` in a data directory. `None` for other files.
pub fn segment_number(path: &str) -> Option<u32> {
    path.strip_prefix(journal::JOURNAL_DIR)?.strip_prefix('/')?.strip_suffix(".seg")?.parse().ok()
}

/// Gives a file a second name, or copies it if that is not possible.
pub fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        // A copy would truncate a file that may be linked to `from`.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => fs::copy(from, to).map(drop),
        linked => linked,
    }
}

/// Creates a hard link in `target` for each file below `source` that has none yet. Copies a file that cannot have more links.
pub(crate) fn link_files(source: &Path, target: &Path) -> io::Result<()> {
    if !source.exists() {
        return Ok(());
    }
    fs::create_dir_all(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let link = target.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            link_files(&entry.path(), &link)?;
        } else if !link.exists() {
            match fs::hard_link(entry.path(), &link) {
                Err(error) if error.kind() == io::ErrorKind::TooManyLinks => link_files_copy(&entry.path(), &link)?,
                linked => linked?,
            }
        }
    }
    env::sync_dir(target).map(drop)
}

/// The copy gets its name last, because the next call after a crash skips a file that exists.
fn link_files_copy(from: &Path, to: &Path) -> io::Result<()> {
    let draft = to.with_extension("tmp");
    fs::copy(from, &draft)?;
    fs::File::open(&draft)?.sync_all()?;
    fs::rename(draft, to)
}

/// Puts files of `data_dir` into `dir`, without syncing them. Sealed segments and key files are linked, if possible.
pub fn link_snapshot(files: &[CopiedFile], data_dir: &Path, dir: &Path) -> io::Result<()> {
    let active = files.iter().filter_map(|file| segment_number(&file.path)).max();
    for file in files {
        let (from, to) = (data_dir.join(&file.path), dir.join(&file.path));
        let is_sealed = segment_number(&file.path).is_some_and(|number| Some(number) != active);
        let is_immutable = is_sealed || is_key_file(&file.path);
        if !(is_immutable && has_bytes(&from, file.bytes) && fs::hard_link(&from, &to).is_ok()) {
            copy_prefix(&*file.file, file.bytes, &mut fs::File::create_new(&to)?)?;
        }
    }
    Ok(())
}

/// Whether a file has this length.
pub fn has_bytes(path: &Path, bytes: u64) -> bool {
    fs::metadata(path).is_ok_and(|found| found.len() == bytes)
}

/// Copies the first `bytes` of a file, and pauses so that clients keep their share of the disk.
pub fn copy_prefix(from: &dyn File, bytes: u64, to: &mut fs::File) -> io::Result<()> {
    let (mut buffer, pace) = (vec![0; COPIED_BYTES], Pace::default());
    let mut offset = 0;
    while offset < bytes {
        let wanted = buffer.len().min((bytes - offset) as usize);
        offset += pace.read(|| {
            let count = from.read_at(offset, &mut buffer[..wanted], ReadMode::Wait)?;
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
            to.write_all(&buffer[..count])?;
            Ok(count as u64)
        })?;
    }
    Ok(())
}
