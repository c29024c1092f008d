//! Access keys of the S3 API: an id and a secret with which a program acts as a user.
//!
//! ```text
//! stored under the id    user:bytes secret:bytes created_ms:varint, then its options (`key_options.rs`)
//! ```
//!
//! A stored id needs an uppercase letter, which distinguishes it from a bucket. Other ids get [`LOWERCASE_PREFIX`].
//!
//! A signature of S3 is computed from the secret itself. So the secret is stored as it is, unlike a password.
//!
//! Invariant: a key whose user was deleted is revoked ([`Deletions`](engine::acl::Deletions)). Until PURGE removes it,
//! every command treats it as absent. A key whose user went missing is only suspended: GET does not return it while
//! a new user has that name.
//!
//! Deliberately not here: what the user may do.

use super::key_options::KeyOptions;
use base::codec::{put_bytes, put_varint};
use base::{Reader, TimeMs, Truncated};
use engine::acl::ROOT_KEY_USER;
use engine::audit::Audit;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::help::{HELP, help};
use engine::host::Host;
use engine::route::{Data, Route};
use engine::spec::{ADMIN, Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{Secrets, Touches};
use keyspace::record::names::is_access_key;

const SECRET_BYTES: std::ops::RangeInclusive<usize> = 8..=128;
/// Precedes a stored id that has no uppercase letter. Its CRC16 is 0, so the id keeps the slot that GET locks.
const LOWERCASE_PREFIX: &[u8] = b"LOWERCASE-TAJT-";

const ROW: Spec = Spec {
    name: "",
    arity: Arity::Exactly(2),
    flags: ADMIN,
    keys: Keys::None,
    scope: Scope::Whole,
    group: Group::Server,
    since: "larder 0.1",
    complexity: "O(1)",
    summary: "",
    syntax: "",
    handler: help,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::data(Data::Main),
    elements: Elements::Unknown,
};

pub(super) static COMMANDS: &[Spec] = &[Spec {
    name: "accesskey",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    scope: Scope::Nothing,
    summary: "Manages S3 access keys.",
    subcommands: &[
        Spec {
            name: "add",
            arity: Arity::AtLeast(3),
            flags: ADMIN.and(Flags::WRITE).and(Flags::DENYOOM),
            summary: "Creates an access key for a user; returns its ID and secret. An existing ID and secret can be imported. With REPLACE, a key of the same user gets the new secret. UPDATE changes only an existing key.",
            syntax: "user [key-id secret [REPLACE | UPDATE] [STATUS <ON | OFF>] [EXPIRES unix-ms] [POLICY document] [NAME name] [DESCRIPTION description]]",
            handler: add,
            touches: Touches::secrets(Secrets::From(4)).audited(Audit::Args(2)),
            ..ROW
        },
        Spec {
            name: "del",
            arity: Arity::Exactly(3),
            flags: ADMIN.and(Flags::WRITE),
            summary: "Deletes an access key; returns the number of keys deleted.",
            syntax: "key-id",
            handler: delete,
            touches: Touches::audit(Audit::AllArgs),
            ..ROW
        },
        Spec {
            name: "get",
            arity: Arity::Exactly(3),
            flags: ADMIN.and(Flags::READONLY).and(Flags::FAST),
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            scope: Scope::Keys,
            summary: "Returns the user, the secret and any options of an access key.",
            syntax: "key-id",
            handler: get,
            ..ROW
        },
        HELP,
        Spec {
            name: "list",
            flags: ADMIN.and(Flags::READONLY),
            complexity: "O(N) for N access keys",
            summary: "Returns the ID, user and creation time of every access key.",
            handler: list,
            ..ROW
        },
        Spec {
            name: "purge",
            flags: ADMIN.and(Flags::WRITE),
            complexity: "O(N) for N access keys",
            summary: "Removes the revoked access keys of deleted users; returns their number. The server also does this automatically.",
            handler: purge,
            ..ROW
        },
    ],
    ..ROW
}];

/// The name under which an id is stored. `None` if the id is invalid.
fn stored_name(id: &[u8]) -> Option<Vec<u8>> {
    let prefix = if id.iter().any(u8::is_ascii_uppercase) { b"" } else { LOWERCASE_PREFIX };
    Some([prefix, id].concat()).filter(|name| 3 <= id.len() && is_access_key(name) && id_of(name) == id)
}

/// Refuses an id or a secret that cannot be imported.
pub fn validate_access_key(id: &[u8], secret: &[u8]) -> Result<(), Error> {
    let is_secret = SECRET_BYTES.contains(&secret.len()) && secret.iter().all(u8::is_ascii_graphic);
    if is_secret && stored_name(id).is_some() {
        return Ok(());
    }
    Err(Error::text(
        "ERR an id has 3 to 128 letters, digits and -_.@+, or at most 113 without an uppercase letter; a secret has 8 to 128 characters",
    ))
}

/// The id that is stored under a name.
fn id_of(name: &[u8]) -> &[u8] {
    name.strip_prefix(LOWERCASE_PREFIX).unwrap_or(name)
}

struct AccessKey {
    user: Vec<u8>,
    secret: Vec<u8>,
    created: TimeMs,
    options: KeyOptions,
}

impl AccessKey {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, &self.user);
        put_bytes(&mut out, &self.secret);
        put_varint(&mut out, self.created.0.max(0) as u64);
        self.options.encode(&mut out);
        out
    }

    fn is_revoked(&self, call: &Call<'_>) -> bool {
        call.host.users().deletions().revokes(&self.user, self.created)
    }

    fn is_suspended(&self, call: &Call<'_>) -> bool {
        let users = call.host.users();
        users.find(&self.user).is_some() && users.deletions().is_of_earlier_user(&self.user, self.created)
    }

    /// The key with this stored name, unless it is revoked.
    fn find(call: &mut Call<'_>, name: &[u8]) -> Result<Option<AccessKey>, Error> {
        Ok(AccessKey::read(call, name)?.filter(|key| !key.is_revoked(call)))
    }

    fn read(call: &mut Call<'_>, name: &[u8]) -> Result<Option<AccessKey>, Error> {
        let stored = if is_access_key(name) { call.tx.access_key(name)? } else { None };
        let read = |reader: &mut Reader<'_>| -> Result<AccessKey, Truncated> {
            let (user, secret) = (reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
            Ok(AccessKey {
                user,
                secret,
                created: TimeMs(reader.varint()? as i64),
                options: KeyOptions::decode(reader)?,
            })
        };
        Ok(stored.map(|stored| read(&mut Reader::new(&stored)).expect("only commands write access keys")))
    }
}

/// Random letters and digits, 5 bits in each.
fn random_text(host: &dyn Host, count: usize) -> Vec<u8> {
    const LETTERS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    let mut bytes = vec![0; count];
    host.fill_secret(&mut bytes);
    bytes.iter().map(|byte| LETTERS[usize::from(byte & 31)]).collect()
}

/// Returns a random id and a random secret.
pub fn generate_access_key(host: &dyn Host) -> (Vec<u8>, Vec<u8>) {
    ([b"LARDER", &random_text(host, 14)[..]].concat(), random_text(host, 40))
}

fn add(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (user, count) = (call.arg(2).to_vec(), call.arg_count());
    let is_for_root = user == ROOT_KEY_USER.as_bytes() && !call.session.user.is_limited();
    if !is_for_root && call.host.users().find(&user).is_none() {
        return Err(Error::text("ERR there is no such user"));
    }
    let updates = 5 < count && call.is_word(5, "UPDATE");
    let replaces = updates || (5 < count && call.is_word(5, "REPLACE"));
    let options_from = 5 + usize::from(replaces);
    let (id, mut secret) = match count {
        3 => generate_access_key(call.host),
        5.. if (count - options_from).is_multiple_of(2) => (call.arg(3).to_vec(), call.arg(4).to_vec()),
        _ => return Err(Error::Syntax),
    };
    let before = AccessKey::find(call, &stored_name(&id).unwrap_or_default())?;
    if updates {
        let own = before.as_ref().filter(|key| key.user == user && !key.is_suspended(call));
        let own = own.ok_or(Error::text("ERR the user has no access key with this id"))?;
        if secret.is_empty() {
            secret.clone_from(&own.secret);
        }
    }
    validate_access_key(&id, &secret)?;
    if id.iter().any(|byte| b".@+".contains(byte)) {
        super::policy::ensure_available(call)?;
    }
    let name = stored_name(&id).expect("the id is valid");
    if before.as_ref().is_some_and(|key| !replaces || key.user != user) {
        return Err(Error::text("ERR there is an access key with this id"));
    }
    let created = match &before {
        Some(key) if updates => key.created,
        _ => call.host.users().deletions().creation_time(&user, call.now()),
    };
    // A new secret must not lift the restrictions of a key.
    let mut options = before.map_or_default(|key| key.options);
    for at in (options_from..count).step_by(2) {
        options.set(call.arg(at), call.arg(at + 1))?;
    }
    if is_for_root || !options.words().is_empty() {
        super::policy::ensure_service_accounts(call)?;
    }
    call.tx.put_access_key(&name, &AccessKey { user, secret: secret.clone(), created, options }.encode());
    call.reply.array(2);
    call.reply.bulk(&id);
    call.reply.bulk(&secret);
    Ok(Flow::Done)
}

fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let name = stored_name(call.arg(2)).unwrap_or_default();
    let is_there = AccessKey::find(call, &name)?.is_some();
    if is_there {
        call.tx.put_access_key(&name, b"");
    }
    call.reply.integer(i64::from(is_there));
    Ok(Flow::Done)
}

fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    let name = stored_name(call.arg(2)).unwrap_or_default();
    match AccessKey::find(call, &name)?.filter(|key| !key.is_suspended(call)) {
        Some(key) => {
            let options = key.options.words();
            call.reply.array(2 + options.len());
            for word in [&key.user[..], &key.secret[..]].into_iter().chain(options) {
                call.reply.bulk(word);
            }
        }
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

fn purge(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut revoked = Vec::new();
    for id in call.tx.access_key_names() {
        if AccessKey::find(call, &id)?.is_none() {
            revoked.push(id);
        }
    }
    for id in &revoked {
        call.tx.put_access_key(id, b"");
    }
    call.reply.count(revoked.len());
    Ok(Flow::Done)
}

fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut keys = Vec::new();
    for name in call.tx.access_key_names() {
        keys.extend(AccessKey::find(call, &name)?.map(|key| (id_of(&name).to_vec(), key)));
    }
    keys.sort_by(|(one, _), (other, _)| one.cmp(other));
    call.reply.array(keys.len());
    for (id, key) in &keys {
        call.reply.array(3);
        call.reply.bulk(id);
        call.reply.bulk(&key.user);
        call.reply.integer(key.created.0);
    }
    Ok(Flow::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::slot::slot_of;

    #[test]
    fn a_lowercase_id_keeps_its_slot() {
        for id in [&b"minioadmin"[..], b"123", b"MixedCase", &[b'a'; 113]] {
            let name = stored_name(id).expect("a valid id");
            assert_eq!((slot_of(&name), id_of(&name)), (slot_of(id), id));
        }
        for id in [&b"ab"[..], b"a b", b"LOWERCASE-TAJT-abc", &[b'a'; 114]] {
            assert_eq!(stored_name(id), None);
        }
    }
}
