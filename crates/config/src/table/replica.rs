//! The settings for following a Redis or Valkey primary.

use super::INT_MAX;
use super::cluster::CLUSTER;
use crate::Effect::Secret;
use crate::Group::Replication;
use crate::Reload::{Live, Start};
use crate::kind::Kind;
use crate::{Setting, special};

const REPLICATION: Setting = Setting { group: Replication, reload: Live, ..CLUSTER };

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "replicaof",
        also: &["slaveof"],
        kind: Kind::Words(special::primary),
        reload: Start,
        summary: "Redis or Valkey server to follow, as `host port` or `host:port`. Each value takes effect once, and only if the data directory has no keys or is a replica already",
        ..REPLICATION
    },
    Setting {
        name: "masteruser",
        also: &["primaryuser"],
        summary: "User with which a replica authenticates to its primary; empty means the default user",
        ..REPLICATION
    },
    Setting {
        name: "masterauth",
        also: &["primaryauth"],
        effect: Secret,
        summary: "Password with which a replica authenticates to its primary",
        ..REPLICATION
    },
    Setting {
        name: "tls-replication",
        kind: Kind::Flag,
        default: "no",
        summary: "Connect to the primary with TLS. Its certificate must name its host, and is verified with `tls-ca-cert-file` or else the system's CAs; `tls-cert-file` is the client certificate",
        ..REPLICATION
    },
    Setting {
        name: "repl-timeout",
        kind: Kind::Integer { min: 1, max: INT_MAX },
        default: "60",
        summary: "Seconds without data from the primary after which a replica reconnects",
        ..REPLICATION
    },
];
