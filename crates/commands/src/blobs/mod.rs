//! Commands on blobs: files of any size, each with a name in a bucket.
//!
//! | file         | what it does                                                     |
//! |--------------|------------------------------------------------------------------|
//! | `buckets.rs` | creating, listing and removing buckets                           |
//! | `settings.rs` | settings of buckets                                             |
//! | `write.rs`   | BLOB CHECK, PUT, COMMIT, DEL, FIELD                              |
//! | `place.rs`   | what a write or a deletion does to the versions of a name        |
//! | `history.rs` | where these versions are stored                                  |
//! | `versions.rs` | BLOB VERSIONS, DELVERSION                                       |
//! | `locks.rs`   | BLOB RETAIN, HOLD, BYPASS                                        |
//! | `versioning.rs` | the configuration of versioning and object lock               |
//! | `options.rs` | what these commands say about a blob beside its bytes            |
//! | `uploads.rs` | uploads that come in parts                                       |
//! | `read.rs`    | BLOB GET, HEAD, OPEN                                             |
//! | `list.rs`    | pages of blobs and uploads                                       |
//! | `files.rs`   | pages of the files that a bucket needs                           |
//! | `quota.rs`   | the quota of a bucket                                            |
//! | `bucket.rs`  | what is stored about a bucket                                    |
//! | `access_keys.rs` | access keys of the S3 API                                    |
//! | `key_options.rs` | the options of an access key                                 |
//! | `user_policies.rs` | USERPOLICY                                                 |
//! | `config.rs`, `document.rs` | BLOB GETCONFIG, SETCONFIG, DELCONFIG, and their JSON |
//! | `policy/`, `access.rs` | bucket policies, and where they are enforced           |
//! | `lifecycle.rs`, `expire.rs` | lifecycle rules, and BLOB EXPIRE                  |
//! | `notifications.rs`, `events.rs` | notifications, and the jobs that they add     |
//!
//! A small body is in the journal. A larger one is written to files first: for BLOB PUT by the executor, and for BLOB COMMIT
//! by an upload over HTTP. The commands never touch a file: they say which files have a name
//! ([`keyspace::Tx::change_blob_files`]), and the node moves them.
//!
//! Access control sees a blob as the key `bucket/name`.
//!
//! Only the HTTP API copies blobs, because that needs links to files.

mod access;
mod access_keys;
mod bucket;
mod buckets;
pub mod config;
mod document;
mod events;
mod expire;
pub mod files;
mod history;
mod key_options;
pub mod lifecycle;
mod list;
mod locks;
mod notifications;
mod options;
mod place;
pub mod policy;
pub mod quota;
mod read;
mod settings;
pub mod uploads;
mod user_policies;
pub mod versioning;
mod versions;
mod write;

use base::{BlobFileId, Reader};
use bucket::Bucket;
use engine::audit::Audit;
use engine::blob_record::{Body, Fields, Record, read_files};
use engine::blob_version::VersionId;
use engine::call::Call;
use engine::elements::Elements;
use engine::error::Error;
use engine::help::{HELP, help};
use engine::refuse;
use engine::route::{Data, Route};
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::record::names::{NAME_BYTES_MAX, is_bucket_name};
use wire::args::Args;

pub use access_keys::{generate_access_key, validate_access_key};
pub use key_options::KeyOptions;
pub use notifications::{NOTIFICATION_RULES_MAX, notified_databases, notifies_reads};

/// The rows of this folder.
pub(crate) static ROWS: &[&[Spec]] = &[access_keys::COMMANDS, COMMANDS, user_policies::COMMANDS];

const READ: Spec = Spec {
    name: "",
    arity: Arity::Exactly(4),
    flags: Flags::READONLY.and(Flags::FAST),
    keys: Keys::Range { first: 2, last: 2, step: 1 },
    scope: Scope::Keys,
    group: Group::Blob,
    since: "larder 0.1",
    complexity: "O(log(N)) for a bucket with N blobs",
    summary: "",
    syntax: "",
    handler: help,
    subcommands: &[],
    touches: Touches::keys(&[KeyUse::RO_ACCESS]),
    route: Route::data(Data::Main),
    elements: Elements::Unknown,
};

const WRITE: Spec = Spec {
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
    touches: Touches::keys(&[KeyUse::OW_UPDATE]),
    ..READ
};

static COMMANDS: &[Spec] = &[Spec {
    name: "blob",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    keys: Keys::None,
    scope: Scope::Nothing,
    summary: "Stores named objects (blobs) of any size in buckets.",
    touches: Touches { further_keys: Some(events::queues_of), ..Touches::BY_FLAGS },
    subcommands: &[
        Spec {
            name: "abort",
            arity: Arity::Exactly(5),
            flags: Flags::WRITE.and(Flags::FAST),
            complexity: "O(N) for an upload with N parts",
            summary: "Aborts a multipart upload and removes its parts; returns the number of uploads aborted.",
            syntax: "bucket name upload",
            handler: uploads::abort,
            ..WRITE
        },
        Spec {
            name: "accessed",
            summary: "Adds the event for a read of a blob to the queues that want it. The S3 API calls this.",
            syntax: "bucket name <GET | HEAD> [VERSION id]",
            handler: events::accessed,
            touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]),
            ..WRITE
        },
        Spec {
            name: "begin",
            arity: Arity::AtLeast(4),
            summary: "Starts a multipart upload; returns its ID.",
            syntax: "bucket name [TYPE media-type] [RETAIN <GOVERNANCE | COMPLIANCE> until] [HOLD <ON | OFF>] \
                     [META field value [META field value ...]]",
            handler: uploads::begin,
            ..WRITE
        },
        Spec {
            name: "buckets",
            arity: Arity::Exactly(2),
            flags: Flags::READONLY,
            keys: Keys::None,
            scope: Scope::Each,
            complexity: "O(N) for N buckets",
            summary: "Returns the names of the buckets in which the user may read blobs.",
            handler: buckets::buckets,
            touches: Touches::BY_FLAGS,
            ..READ
        },
        Spec {
            name: "bypass",
            arity: Arity::AtLeast(6),
            flags: Flags::WRITE.and(Flags::ADMIN),
            since: "larder 0.4",
            summary: "Runs DELVERSION or RETAIN with these arguments, even if the version is retained in governance mode.",
            syntax: "bucket name <DELVERSION | RETAIN> argument [argument ...]",
            handler: locks::bypass,
            touches: Touches::keys(&[KeyUse::RM_DELETE]).audited(Audit::AllArgs),
            ..WRITE
        },
        Spec {
            name: "check",
            arity: Arity::AtLeast(4),
            summary: "Checks the conditions of PUT and COMMIT without storing anything. OFFSET is where the body will end, for the quota.",
            syntax: "bucket name [TYPE media-type] [IFMATCH etag] [IFNONEMATCH etag] [OFFSET size] [META field value [META field value ...]]",
            handler: write::check,
            ..WRITE
        },
        Spec {
            name: "commit",
            complexity: "O(log(N)+M) for a bucket with N blobs and an upload with M parts",
            summary: "Completes an upload made over HTTP; returns the blob's ETag. Without PART, all uploaded parts are used. \
                      SIZE and CRC64 refuse other content.",
            syntax: "bucket name upload [TYPE media-type] [IFMATCH etag] [IFNONEMATCH etag] [ETAG etag] [SIZE bytes] [CRC64 checksum] \
                     [RETAIN <GOVERNANCE | COMPLIANCE> until] [HOLD <ON | OFF>] [WITHVERSION] \
                     [PART number etag [PART number etag ...]] [META field value [META field value ...]]",
            handler: write::commit,
            ..WRITE
        },
        Spec {
            name: "create",
            arity: Arity::AtLeast(3),
            summary: "Creates a bucket with the given settings. OBJECTLOCK enables versioning and object lock.",
            syntax: "bucket [OBJECTLOCK] [name value [name value ...]]",
            handler: buckets::create,
            touches: WRITE.touches.audited(Audit::AllArgs),
            ..WRITE
        },
        Spec {
            name: "del",
            arity: Arity::AtLeast(4),
            flags: Flags::WRITE.and(Flags::FAST),
            summary: "Deletes a blob; returns the number of blobs deleted. With versioning, it adds a delete marker.",
            syntax: "bucket name [IFMATCH etag] [WITHVERSION]",
            handler: write::delete,
            touches: Touches::keys(&[KeyUse::RM_DELETE]),
            ..WRITE
        },
        Spec {
            name: "delconfig",
            arity: Arity::Exactly(4),
            flags: Flags::WRITE.and(Flags::FAST),
            complexity: "O(N) for N bytes of settings",
            summary: "Deletes the policy, lifecycle rules or notifications of a bucket; returns the number of documents deleted.",
            syntax: "bucket <POLICY | LIFECYCLE | NOTIFICATION>",
            handler: config::delete,
            touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]).audited(Audit::AllArgs),
            ..WRITE
        },
        Spec {
            name: "delversion",
            flags: Flags::WRITE.and(Flags::FAST),
            since: "larder 0.4",
            summary: "Destroys a version; returns `blob`, `marker`, or null if there is none.",
            syntax: "bucket name id [IFMATCH etag]",
            handler: versions::delete,
            touches: Touches::keys(&[KeyUse::RM_DELETE]),
            ..WRITE
        },
        Spec {
            name: "drop",
            arity: Arity::Exactly(3),
            flags: Flags::WRITE.and(Flags::FAST),
            summary: "Deletes an empty bucket and its incomplete uploads; returns the number of buckets deleted.",
            syntax: "bucket",
            handler: buckets::drop_bucket,
            touches: Touches::keys(&[KeyUse::RM_DELETE]).audited(Audit::AllArgs),
            ..WRITE
        },
        Spec {
            name: "expire",
            arity: Arity::Exactly(4),
            flags: Flags::WRITE,
            complexity: "O(log(N)+M) for a bucket with N blobs and a step of at most M = 1000",
            summary: "Applies the lifecycle rules to a part of a bucket; returns the numbers examined and removed, and the next cursor.",
            syntax: "bucket cursor",
            handler: expire::expire,
            touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
            ..WRITE
        },
        Spec {
            name: "field",
            arity: Arity::AtLeast(6),
            summary: "Sets a metadata field of a blob. An empty value removes the field.",
            syntax: "bucket name field value [VERSION id]",
            handler: write::field,
            touches: Touches::varying(use_of_field),
            ..WRITE
        },
        Spec {
            name: "files",
            flags: Flags::READONLY,
            complexity: "O(log(N)+M) for a bucket with N blobs and a page of M",
            summary: "Returns a page of the files that the blobs and uploads of a bucket use, and a cursor for the next page.",
            syntax: "bucket after",
            handler: files::files,
            ..READ
        },
        Spec {
            name: "get",
            arity: Arity::AtLeast(4),
            summary: "Returns the contents of a small blob.",
            syntax: "bucket name [VERSION id]",
            handler: read::get,
            ..READ
        },
        Spec {
            name: "getconfig",
            complexity: "O(N) for N bytes of settings",
            summary: "Returns a configuration of a bucket as JSON, or null.",
            syntax: "bucket <POLICY | LIFECYCLE | NOTIFICATION | VERSIONING | OBJECTLOCK>",
            handler: config::get,
            ..READ
        },
        Spec {
            name: "head",
            arity: Arity::AtLeast(4),
            summary: "Returns the metadata of a blob: size, etag, time, type, its version and lock if it has them, and meta.",
            syntax: "bucket name [VERSION id]",
            handler: read::head,
            ..READ
        },
        HELP,
        Spec {
            name: "hold",
            since: "larder 0.4",
            summary: "Sets or releases the legal hold of a version.",
            syntax: "bucket name <ON | OFF> [VERSION id]",
            handler: locks::hold,
            touches: WRITE.touches.audited(Audit::AllArgs),
            ..WRITE
        },
        Spec {
            name: "list",
            arity: Arity::AtLeast(4),
            flags: Flags::READONLY,
            complexity: "O(log(N)+M) for a bucket with N blobs and a page of M",
            summary: "Lists the blobs with a prefix; returns blobs, common prefixes, and a cursor for the next page.",
            syntax: "bucket prefix [DELIMITER delimiter] [AFTER after] [COUNT count]",
            handler: list::list,
            ..READ
        },
        Spec {
            name: "open",
            arity: Arity::AtLeast(4),
            summary: "Returns what the HTTP API needs to send a blob: its record, and a small body or the files of a large one.",
            syntax: "bucket name [VERSION id]",
            handler: read::open,
            ..READ
        },
        Spec {
            name: "part",
            arity: Arity::AtLeast(7),
            summary: "Adds a part received over HTTP to an upload; returns its ETag and the upload's size. Number 0 means the next part.",
            syntax: "bucket name upload number file [OFFSET offset] [ETAG etag] [META field value [META field value ...]]",
            handler: uploads::part,
            ..WRITE
        },
        Spec {
            name: "parts",
            arity: Arity::AtLeast(5),
            complexity: "O(N) for an upload with N parts",
            summary: "Returns the metadata of a multipart upload, and a page of its parts.",
            syntax: "bucket name upload [after count]",
            handler: uploads::parts,
            ..READ
        },
        Spec {
            name: "put",
            summary: "Stores a blob; returns its ETag. In a script, the value has at most 48 KiB.",
            syntax: "bucket name value [TYPE media-type] [IFMATCH etag] [IFNONEMATCH etag] [ETAG etag] \
                     [RETAIN <GOVERNANCE | COMPLIANCE> until] [HOLD <ON | OFF>] [WITHVERSION] \
                     [META field value [META field value ...]]",
            handler: write::put,
            ..WRITE
        },
        Spec {
            name: "retain",
            since: "larder 0.4",
            summary: "Sets or extends the retention of a version, until a Unix time in milliseconds.",
            syntax: "bucket name <GOVERNANCE until | COMPLIANCE until | NONE> [VERSION id]",
            handler: locks::retain,
            touches: WRITE.touches.audited(Audit::AllArgs),
            ..WRITE
        },
        Spec {
            name: "set",
            summary: "Changes settings of a bucket. An empty value removes one.",
            syntax: "bucket name value [name value ...]",
            handler: settings::set,
            touches: Touches::varying(use_of_settings).audited(Audit::AllArgs),
            ..WRITE
        },
        Spec {
            name: "setconfig",
            arity: Arity::Exactly(5),
            flags: Flags::WRITE.and(Flags::DENYOOM),
            scope: Scope::Whole,
            complexity: "O(N) for N bytes of settings",
            summary: "Replaces a configuration of a bucket.",
            syntax: "bucket <POLICY | LIFECYCLE | NOTIFICATION | VERSIONING | OBJECTLOCK> json",
            handler: config::set,
            touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]).audited(Audit::Args(1)),
            ..WRITE
        },
        Spec {
            name: "settings",
            arity: Arity::Exactly(3),
            summary: "Returns the settings of a bucket.",
            syntax: "bucket",
            handler: settings::settings,
            ..READ
        },
        Spec {
            name: "stat",
            arity: Arity::Exactly(3),
            summary: "Returns the statistics of a bucket: blobs, bytes, time, and with versioning also versions and version-bytes.",
            syntax: "bucket",
            handler: buckets::stat,
            ..READ
        },
        Spec {
            name: "uploads",
            arity: Arity::AtLeast(4),
            flags: Flags::READONLY,
            complexity: "O(log(N)+M) for a bucket with N uploads and a page of M",
            summary: "Returns a page of the incomplete multipart uploads whose names have a prefix.",
            syntax: "bucket prefix [DELIMITER delimiter] [AFTER after] [UPLOAD upload] [COUNT count]",
            handler: uploads::uploads,
            ..READ
        },
        Spec {
            name: "versions",
            arity: Arity::AtLeast(4),
            flags: Flags::READONLY,
            since: "larder 0.4",
            complexity: "O(log(N)+M) for a bucket with N versions and a page of M",
            summary: "Lists the versions and delete markers of the names with a prefix, newest first.",
            syntax: "bucket prefix [DELIMITER delimiter] [AFTER after] [VERSION id] [COUNT count]",
            handler: versions::list,
            ..READ
        },
    ],
    ..READ
}];

/// A user who makes an existing blob public can read it afterwards. So that needs permission to read it.
fn use_of_field(args: &Args<'_>) -> KeyUse {
    let grants_access = args.nth(4).is_some_and(|name| name.eq_ignore_ascii_case(b":acl"));
    if grants_access { KeyUse::RW_ACCESS_UPDATE } else { KeyUse::OW_UPDATE }
}

/// As [`use_of_field`], for a user who makes a bucket public or changes its owner.
fn use_of_settings(args: &Args<'_>) -> KeyUse {
    let grants_access = |name: &[u8]| {
        ["acl", "owner", "owner-since", "ownership"].iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    };
    if args.iter().skip(3).step_by(2).any(grants_access) { KeyUse::RW_ACCESS_UPDATE } else { KeyUse::OW_UPDATE }
}

const NO_BUCKET: Error = Error::text("NOBUCKET there is no such bucket");
const NO_BLOB: Error = Error::text("NOBLOB there is no such blob");
const NO_VERSION: Error = Error::text("NOVERSION there is no such version");

/// The bucket in the second argument, which must exist.
///
/// Every command on a bucket calls this before it reads anything else, because it completes the permission check.
fn bucket_of<'c>(call: &mut Call<'c>) -> Result<(&'c [u8], Bucket), Error> {
    let name = call.arg(2);
    // Any other name is that of no bucket.
    let properties = if is_bucket_name(name) { call.tx.bucket(name)? } else { None };
    let bucket = properties.map(|properties| Bucket::decode(&properties));
    access::authorize(call, bucket.as_ref())?;
    Ok((name, bucket.ok_or(NO_BUCKET)?))
}

/// The name in the third argument, if a blob may have it.
fn name_of<'c>(call: &Call<'c>) -> Result<&'c [u8], Error> {
    let name = call.arg(3);
    if name.is_empty() || NAME_BYTES_MAX < name.len() {
        return Err(refuse!("ERR the name of a blob has 1 to {NAME_BYTES_MAX} bytes"));
    }
    Ok(name)
}

/// The bucket and the blob that a command names, as [`version_of`].
fn blob_of<'c>(call: &mut Call<'c>, at: usize) -> Result<(&'c [u8], Record), Error> {
    let (bucket, _) = bucket_of(call)?;
    Ok((bucket, version_of(call, bucket, at)?))
}

/// The blob that a command names, which must exist. From argument `at` on, it has `VERSION id` or nothing.
fn version_of(call: &mut Call<'_>, bucket: &[u8], at: usize) -> Result<Record, Error> {
    let name = name_of(call)?;
    if call.arg_count() == at {
        return history::current(&mut call.tx, bucket, name)?.ok_or(NO_BLOB);
    }
    if call.arg_count() != at + 2 || !call.is_word(at, "VERSION") {
        return Err(Error::Syntax);
    }
    access::authorize_unversioned(call, call.arg(1), &call.args.iter().take(at).skip(4).collect::<Vec<_>>())?;
    let id = VersionId::parse(call.arg(at + 1)).ok_or(NO_VERSION)?;
    let record = history::find(&mut call.tx, bucket, name, id)?.ok_or(NO_VERSION)?;
    if record.version.is_marker { Err(Error::text("MARKER the version is a delete marker")) } else { Ok(record) }
}

/// Files and their lengths, in order.
type Files = Vec<(BlobFileId, u64)>;

/// The files of a blob.
fn files_of(call: &mut Call<'_>, bucket: &[u8], record: &Record) -> Result<Files, Error> {
    Ok(match &record.body {
        Body::Small(_) => Files::new(),
        Body::Files(files) => files.clone(),
        Body::Listed(number) => {
            let list = call.tx.body(bucket, *number)?.expect("a list is there as long as its blob");
            read_files(&mut Reader::new(&list)).expect("only commands write lists")
        }
    })
}

fn put_fields(call: &mut Call<'_>, fields: &Fields) {
    call.reply.array(2 * fields.len());
    for (name, value) in fields {
        call.reply.bulk(name);
        call.reply.bulk(value);
    }
}
