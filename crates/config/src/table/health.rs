//! The thresholds of the health checks.

use super::{INT_MAX, MONITORING};
use crate::Reload::Shared;
use crate::Setting;
use crate::kind::Kind;

const THRESHOLD: Setting = Setting { kind: Kind::Integer { min: 0, max: INT_MAX }, reload: Shared, ..MONITORING };

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "health-disk-free",
        kind: Kind::BytesOrPercent,
        default: "10%",
        summary: "Free disk space, in bytes or as a percentage of the disk, below which the health checks warn; 0 disables the warning",
        ..MONITORING
    },
    Setting {
        name: "health-member-lag",
        kind: Kind::Integer { min: 1, max: 3600 },
        default: "10",
        summary: "Seconds that a member may be behind the leader before the health checks warn",
        ..THRESHOLD
    },
    Setting {
        name: "health-backup-age",
        default: "0",
        summary: "Age of the newest scheduled backup, in seconds, at which the health checks warn; with 0, they warn an hour after the second missed backup was due",
        ..THRESHOLD
    },
    Setting {
        name: "health-certificate-days",
        default: "14",
        summary: "Days before a TLS certificate expires at which the health checks warn; 0 disables the warning",
        ..THRESHOLD
    },
    Setting {
        name: "health-queue-wait",
        default: "60",
        summary: "Seconds without a delivery or acknowledgement after which a queue with waiting jobs counts as stuck, or ten times as long if workers hold jobs; 0 disables the check",
        ..THRESHOLD
    },
];
