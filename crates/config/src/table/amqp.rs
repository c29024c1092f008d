//! The settings for the behaviour of AMQP.
//!
//! Deliberately not here: its ports, and the users and definitions that it creates at startup (`../table.rs`).

use super::cluster::CLUSTER;
use crate::Group::{Network, Security, Storage};
use crate::Reload::{Live, Shared};
use crate::Setting;
use crate::kind::Kind;

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "amqp-consumer-timeout",
        also: &["consumer-timeout"],
        kind: Kind::Integer { min: 0, max: i64::MAX },
        default: "0",
        reload: Shared,
        group: Network,
        summary: "Milliseconds after which an unacknowledged AMQP delivery closes its channel, unless its queue has its own limit; 0 disables it",
        ..CLUSTER
    },
    Setting {
        name: "amqp-rabbitmq-version",
        kind: Kind::Integer { min: 3, max: 4 },
        default: "3",
        reload: Shared,
        group: Network,
        summary: "With 4, quorum queues have a default delivery limit of 20 and two priorities, and requeue at the back without a limit, as in RabbitMQ 4. All queues then record the sizes of their messages",
        ..CLUSTER
    },
    Setting {
        name: "amqp-strict-permissions",
        kind: Kind::Flag,
        default: "no",
        reload: Shared,
        group: Security,
        summary: "Over AMQP and the management API, a user with RabbitMQ's tags and permissions gets only what RabbitMQ allows, and not also what its ACL rules allow",
        ..CLUSTER
    },
    Setting {
        name: "amqp-sync-confirms",
        kind: Kind::Flag,
        default: "yes",
        reload: Live,
        group: Storage,
        summary: "A single node syncs before it confirms or commits a persistent AMQP message in a durable queue. With `no`, only `sync` decides",
        ..CLUSTER
    },
];
