//! The part of `larder check` that reads a bucket. It downloads every object, and stores only one blob file at a time.
//!
//! Deliberately not here: reading a backup as a data directory. The server did that before it wrote the file list.

use super::Bucket;
use crate::backup::error::{At, Error};
use crate::backup::file_list::{FileList, INCOMPLETE_PATH, LABEL_PATH, LIST_PATH};
use crate::backup::histories::Histories;
use crate::backup::inventory::describe_ranges;
use crate::backup::storage::Storage;
use crate::backup::time::second_of;
use crate::backup::verify::Report;
use crate::backup::{log, origin};

/// Verifies a backup, or all backups and archives below a prefix.
pub fn check(storage: &Storage, bucket: &Bucket) -> Result<Report, Error> {
    let (mut report, names) = (Report::default(), storage.list("")?);
    if names.iter().any(|name| name == LIST_PATH || name == LABEL_PATH) {
        check_backup(storage, bucket, "", &mut report)?;
        return Ok(report);
    }
    let inventory = log::restore::LogInventory::read(storage)?;
    inventory.check(&mut report)?;
    if inventory.backups.is_empty() && report.facts.is_empty() {
        return Err(Error::Refused(format!("{} has no backup of Larder", storage.root().display())));
    }
    for name in names.iter().filter(|name| second_of(name).is_some()) {
        if inventory.backups.iter().any(|backup| backup.name == *name) {
            check_backup(storage, bucket, &format!("{name}/"), &mut report)?;
        } else {
            let url = storage.locate(name);
            report.notices.push(format!("{}: no file list; its upload is running or was interrupted", url.display()));
        }
    }
    report.notices.extend(Histories::read(storage)?.notice(None));
    report.notices.extend(origin::notice(storage, &inventory.backups)?);
    report.facts.push(describe_ranges(inventory.ranges()));
    Ok(report)
}

/// Compares the objects whose paths begin with `prefix` with their file list.
fn check_backup(storage: &Storage, bucket: &Bucket, prefix: &str, report: &mut Report) -> Result<(), Error> {
    let list_path = format!("{prefix}{LIST_PATH}");
    let list = storage.read(&list_path).and_then(|bytes| FileList::decode(&bytes, &storage.locate(&list_path)));
    let Some(list) = report.note(list)? else { return Ok(()) };
    for (path, expected) in &list.files {
        let path = format!("{prefix}{path}");
        let url = storage.locate(&path);
        if report.note(bucket.checksum(&path).required_at(&url))?.is_some_and(|found| found != *expected) {
            report.note::<()>(Err(Error::damaged(&url, "checksum mismatch")))?;
        }
    }
    if list.files.contains_key(INCOMPLETE_PATH) {
        let url = storage.locate(&format!("{prefix}{INCOMPLETE_PATH}"));
        report.problems.push(format!("{}: the backup lacked data when it was written", url.display()));
    }
    report.facts.push(format!("{}: {} files listed", storage.locate(&list_path).display(), list.files.len()));
    Ok(())
}
