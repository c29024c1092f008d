//! JSON documents, Bloom filters and search are built in. Redis has them as modules, and clients look for those by name.

use crate::context::host::Host;
use crate::types::attributes::Group;
use crate::types::error::{Error, Limit};
use keyspace::Kind;
use wire::reply::Reply;

/// The name of each module, and its commands.
pub const MODULES: [(&str, Group); 3] = [("ReJSON", Group::Json), ("bf", Group::Bloom), ("search", Group::Search)];
/// The version of each in Redis 8.0.0.
pub const MODULE_VERSION: i64 = 80000;

/// Whether a key of this type may be created.
///
/// # Errors
/// Another member may run a release without the type.
pub fn ensure_enabled(host: &dyn Host, kind: Kind) -> Result<(), Error> {
    if matches!(kind, Kind::Json | Kind::Bloom) && !host.has_json_bloom() {
        return Err(Error::at(
            Limit::Feature,
            "ERR JSON documents and Bloom filters are available after `larder cluster upgrade`",
        ));
    }
    Ok(())
}

/// Writes the reply of MODULE LIST.
pub(crate) fn put_modules(reply: &mut Reply<'_>) {
    reply.array(MODULES.len());
    for (name, _) in MODULES {
        reply.map(4);
        for text in ["name", name, "ver"] {
            reply.bulk(text.as_bytes());
        }
        reply.integer(MODULE_VERSION);
        for text in ["path", "", "args"] {
            reply.bulk(text.as_bytes());
        }
        reply.array(0);
    }
}
