//! The replies to the CLUSTER commands as types. No other file of the tool knows the names of their fields.
//!
//! An earlier release sends fewer fields, and a later one more. So a missing field has its default, and an unknown one is
//! ignored. States and roles stay texts, because a later release may add some.

use crate::remote::{Connection, Failure};
use wire::value::Value;

/// A part of a RESP2 reply.
pub(super) trait Decode: Default {
    fn decode(value: &Value) -> Self;
}

/// Sends `CLUSTER subcommand`, and decodes the reply.
pub(super) fn query<T: Decode>(connection: &mut Connection, subcommand: &str) -> Result<T, Failure> {
    connection.execute(&[b"CLUSTER", subcommand.as_bytes()]).map(|reply| T::decode(&reply))
}

/// As [`query`], but `None` if the node runs an old release, or the user lacks the permission.
pub(super) fn query_optional<T: Decode>(connection: &mut Connection, subcommand: &str) -> Result<Option<T>, Failure> {
    match query(connection, subcommand) {
        Err(Failure::Refused(_)) => Ok(None),
        decoded => decoded,
    }
}

/// A value for a table, or `-`.
pub(super) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

impl Decode for u64 {
    fn decode(value: &Value) -> u64 {
        value.integer().try_into().unwrap_or(0)
    }
}

impl Decode for bool {
    fn decode(value: &Value) -> bool {
        value.integer() == 1
    }
}

impl Decode for String {
    fn decode(value: &Value) -> String {
        String::from_utf8_lossy(value.as_bytes().unwrap_or_default()).into_owned()
    }
}

impl<T: Decode> Decode for Option<T> {
    fn decode(value: &Value) -> Option<T> {
        (!matches!(value, Value::Null | Value::NullArray)).then(|| T::decode(value))
    }
}

impl<T: Decode> Decode for Vec<T> {
    fn decode(value: &Value) -> Vec<T> {
        value.elements().iter().map(T::decode).collect()
    }
}

/// Decodes a field of a map, which RESP2 sends as an array.
fn field<T: Decode>(map: &Value, name: &str) -> T {
    let pair = map.elements().as_chunks::<2>().0.iter().find(|pair| pair[0].as_bytes() == Some(name.as_bytes()));
    pair.map_or_default(|pair| T::decode(&pair[1]))
}

/// Defines structs, and the name of each field in a reply.
macro_rules! replies {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty = $key:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Default)]
        pub(super) struct $name {
            $(pub(super) $field: $type,)*
        }

        impl Decode for $name {
            fn decode(map: &Value) -> $name {
                $name { $($field: field(map, $key),)* }
            }
        }
    )*};
}

replies! {
    /// A row of CLUSTER MEMBERS.
    Member {
        id: u64 = "member",
        role: String = "role",
        state: String = "state",
        host: String = "host",
        port: u64 = "port",
        entries_behind: Option<u64> = "entries-behind",
        lacks_blobs: bool = "lacks-blobs",
        has_old_catalog: bool = "old-catalog",
        silent_ms: Option<u64> = "silent-ms",
    }

    /// CLUSTER FEATURES.
    Features {
        pending: Vec<String> = "pending",
        blockers: Vec<String> = "blockers",
    }

    /// CONFIG GET of the settings that an upgrade decides.
    Copies {
        voter_count: Option<String> = "shard-copies",
    }

    /// CLUSTER VERIFY and CLUSTER LASTVERIFY.
    Comparison {
        compared_count: u64 = "keys-compared",
        skipped_count: u64 = "keys-skipped",
        members: Vec<Compared> = "members",
    }

    /// The result of a comparison for one member.
    Compared {
        result: String = "result",
        message: String = "message",
    }

    /// CLUSTER BLOBS.
    Blobs {
        state: String = "state",
        copies: String = "copies",
        file_count: Option<u64> = "files",
        under_replicated_count: u64 = "under-replicated",
        unavailable_count: u64 = "unavailable",
        misplaced_count: u64 = "misplaced",
        error: Option<String> = "error",
        disks: Vec<Disk> = "members",
        moves: Vec<FileMove> = "moves",
        replica_move: Option<ReplicaMove> = "replica-move",
    }

    /// The disk of a member.
    Disk {
        member: u64 = "member",
        state: String = "state",
        zone: Option<String> = "zone",
        weight: Option<u64> = "weight",
        used_bytes: Option<u64> = "used-bytes",
        capacity_bytes: Option<u64> = "capacity-bytes",
    }

    /// The blob files that a member is receiving.
    FileMove {
        to: u64 = "to",
        file_count: u64 = "files",
        done_count: u64 = "files-done",
        done_bytes: Option<u64> = "bytes-done",
        seconds_left: Option<u64> = "seconds-left",
    }

    /// The move of the keys of shard 0 to or from a member.
    ReplicaMove {
        description: String = "description",
        to: Option<u64> = "to",
        bytes: Option<u64> = "bytes",
        done_bytes: Option<u64> = "bytes-done",
        seconds_left: Option<u64> = "seconds-left",
    }

    /// CLUSTER GROUPS.
    Groups {
        is_settled: bool = "settled",
        tolerated_failure_count: Option<u64> = "tolerated-failures",
        replica_set_count: Option<u64> = "replica-sets",
        shards: Vec<Shard> = "shards",
        databases: Vec<Database> = "databases",
    }

    /// One shard. It has a parent while it is being split off.
    Shard {
        number: u64 = "shard",
        kind: String = "kind",
        databases: Vec<u64> = "databases",
        first_slot: u64 = "first-slot",
        last_slot: u64 = "last-slot",
        parent: Option<u64> = "splitting-from",
        leader: Option<u64> = "leader",
        replicas: Vec<Replica> = "replicas",
        key_count: Option<u64> = "keys",
        used_bytes: Option<u64> = "used-memory",
        activity: Option<String> = "activity",
    }

    /// One replica of a shard.
    Replica {
        member: u64 = "member",
        role: String = "role",
        is_running: bool = "running",
    }

    /// A database that is detached or spread, or has a trial.
    Database {
        number: u64 = "database",
        goal: Option<String> = "goal",
        trial: Option<String> = "trial",
        trial_seconds: u64 = "trial-seconds",
        refused_count: Option<u64> = "would-refuse",
        last_refusal: Option<String> = "last-refusal",
        reordered_count: Option<u64> = "would-reorder",
    }
}
