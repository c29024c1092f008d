//! The settings with which a second site follows the archive, or an empty server is restored.

use super::BACKUP;
use crate::Setting;
use crate::kind::Kind;

pub(super) const ARCHIVE_FORMAT: Setting = Setting {
    name: "archive-format",
    kind: Kind::Choice(crate::choices::ARCHIVE_FORMATS),
    default: "segments",
    summary: "What a single node archives into a directory: `segments` are linked if possible, and a `log` can be followed by a standby. Clusters and buckets always have a log",
    ..BACKUP
};

pub(super) const STANDBY_OF: Setting = Setting {
    name: "standby-of",
    kind: Kind::Location,
    summary: "Directory or `s3://BUCKET/PREFIX` with the archive of a primary. An empty server loads the newest backup from there, applies the archive and serves reads, until `larder promote`",
    ..BACKUP
};

pub(super) const RESTORE_FROM: Setting = Setting {
    name: "restore-from",
    kind: Kind::Location,
    summary: "Directory or `s3://BUCKET/PREFIX` from which the latest state is restored if the server, or its whole cluster, starts empty",
    ..BACKUP
};
