//! The settings of compression and pages.

use super::MONITORING;
use crate::Group::Storage;
use crate::Reload::Live;
use crate::Setting;
use crate::choices::CODECS;
use crate::kind::Kind;

const ROW: Setting = Setting { reload: Live, group: Storage, ..MONITORING };

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "compression",
        kind: Kind::Choice(CODECS),
        default: "lz4",
        summary: "Compression of the values and pages that spilling and compaction write to disk",
        ..ROW
    },
    Setting {
        name: "compression-write-threshold",
        kind: Kind::Bytes { min: 0, max: 16 << 20 },
        default: "0",
        summary: "Size from which a write is compressed at once; 0 means never",
        ..ROW
    },
    Setting {
        name: "collection-page-bytes",
        kind: Kind::Bytes { min: 32, max: 1 << 20 },
        default: "6kb",
        summary: "Size at which a page of a large collection is split; lower it only to test paging",
        ..ROW
    },
];
