//! The settings of a cluster. They are the last rows of the table.

use super::{INT_MAX, PORT_MAX};
use crate::Effect::{Real, Secret};
use crate::Group::Cluster;
use crate::Reload::{Live, Shared, Start};
use crate::choices::SWITCH;
use crate::kind::Kind;
use crate::{Setting, special};

/// What most settings of a cluster have in common.
pub(super) const CLUSTER: Setting = Setting {
    name: "",
    also: &[],
    kind: Kind::Text,
    default: "",
    reload: Start,
    effect: Real,
    group: Cluster,
    summary: "",
};

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "cluster-port",
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        summary: "TCP port for traffic between cluster nodes. Setting it on a single node forms a cluster; with 0, a single node stays single. A member keeps its port",
        ..CLUSTER
    },
    Setting {
        name: "cluster-peers",
        summary: "Comma-separated addresses of the first nodes of a cluster, as host or host:port; the same on every node. If all of them are empty, they form a cluster; otherwise an empty node joins it",
        ..CLUSTER
    },
    Setting {
        name: "join",
        summary: "Address of a node in the cluster to join, as host or host:port; the data directory must be empty",
        ..CLUSTER
    },
    Setting {
        name: "keep-blobs",
        summary: "Cluster ID that `larder cluster rescue` has printed on another node; this node sets its data aside, and joins that cluster with its blob files",
        ..CLUSTER
    },
    Setting {
        name: "cluster-secret",
        effect: Secret,
        summary: "Shared secret that authenticates the nodes of a cluster; if empty, one is generated and stored in the data directory",
        ..CLUSTER
    },
    Setting {
        name: "cluster-previous-secret",
        effect: Secret,
        summary: "Former `cluster-secret`, which this node still accepts and tries while the secret is being rotated",
        ..CLUSTER
    },
    Setting {
        name: "cluster-host",
        summary: "Host name or IP address that this node advertises to other nodes and to clients; detected if empty",
        ..CLUSTER
    },
    Setting {
        name: "cluster-announce-port",
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        summary: "Port that Redis Cluster and Sentinel clients are told for this node, if a container maps its port to another one; 0 announces `tls-port` to TLS clients, and `port` to others",
        ..CLUSTER
    },
    Setting {
        name: "cluster-tls",
        kind: Kind::Flag,
        default: "no",
        summary: "Use TLS between nodes, with the same certificate files as `tls-port`. Each certificate must name the host of its node",
        ..CLUSTER
    },
    Setting {
        name: "cluster-enabled",
        kind: Kind::Flag,
        default: "no",
        summary: "Redirect clients to the leader with MOVED, as Redis Cluster does, instead of forwarding their commands",
        ..CLUSTER
    },
    Setting {
        name: "cluster-verify-interval",
        kind: Kind::Integer { min: 0, max: INT_MAX },
        default: "21600",
        reload: Shared,
        summary: "Seconds between background comparisons of the members' data; 0 disables them",
        ..CLUSTER
    },
    Setting {
        name: "cluster-election-timeout",
        kind: Kind::Integer { min: 300, max: 10_000 },
        default: "1000",
        reload: Shared,
        summary: "Milliseconds without a leader's heartbeat after which a voter may start an election",
        ..CLUSTER
    },
    Setting {
        name: "cluster-zone",
        reload: Live,
        summary: "Name of this node's failure domain, such as a rack; the copies of a blob file are put in different zones",
        ..CLUSTER
    },
    Setting {
        name: "cluster-weight",
        kind: Kind::Integer { min: 0, max: 100 },
        default: "0",
        reload: Live,
        summary: "This node's relative share of the blob files; 0 means one unit for each 500 GB of its disk",
        ..CLUSTER
    },
    Setting {
        name: "shard-copies",
        kind: Kind::Integer { min: 1, max: 7 },
        default: "3",
        reload: Shared,
        summary: "Number of members that store the keys and vote",
        ..CLUSTER
    },
    Setting {
        name: "spread",
        summary: "Comma-separated numbers of databases that a cluster spreads over many shards while they are still empty",
        ..CLUSTER
    },
    Setting {
        name: "cross-slot-copy-bytes",
        kind: Kind::Bytes { min: 0, max: 256 << 20 },
        default: "64mb",
        reload: Live,
        summary: "Most bytes of values that a command or script over several slots of a spread database may copy",
        ..CLUSTER
    },
    Setting {
        name: "cluster-balance",
        kind: Kind::Choice(SWITCH),
        default: "yes",
        reload: Shared,
        summary: "Whether blob files, replicas and leaders move to balance the members (`on` and `off` are accepted, too); repairs continue regardless",
        ..CLUSTER
    },
    Setting {
        name: "move-rate",
        kind: Kind::Bytes { min: 0, max: i64::MAX },
        default: "50mb",
        reload: Live,
        summary: "Most bytes per second that this node receives for rebalancing and repair; 0 means no limit",
        ..CLUSTER
    },
    Setting {
        name: "cluster-repair-delay",
        kind: Kind::Integer { min: 0, max: INT_MAX },
        default: "600",
        reload: Shared,
        summary: "Seconds for which the leader waits for a dead member before it restores that member's keys and blob files elsewhere",
        ..CLUSTER
    },
    Setting {
        name: "sentinel-master-names",
        kind: Kind::Words(special::master_names),
        default: "larder mymaster",
        reload: Shared,
        summary: "Names under which SENTINEL MASTERS lists the leader",
        ..CLUSTER
    },
];
