//! Enforces the policy of a bucket. Every command on a bucket calls [`authorize`] first, under the bucket's lock, so the
//! policy applies to every protocol.
//!
//! The ACL check runs before any lock is taken and cannot read a policy. If only a key pattern is missing, it leaves the
//! decision to this file.
//!
//! The S3 API evaluates the policy itself, because it also has anonymous requests, and operations that are finer than
//! commands. Its sessions have an [`S3Request`](engine::session::S3Request).

use super::bucket::Bucket;
use super::config::{ConfigKind, POLICY_SINCE_ROW};
use super::policy::{Decision, Peer, Policy, Principal};
use super::settings;
use super::versioning::Versioning;
use base::number::parse_i64;
use base::{DbId, TimeMs};
use engine::acl::{self, Account, Reason};
use engine::call::Call;
use engine::error::Error;
use engine::refuse;
use engine::run;
use engine::session::Session;
use std::sync::Arc;
use wire::args::Ranges;

/// The user on whose behalf the command runs. `None` for an anonymous request and for the server's own work.
pub(super) fn sender(session: &Session) -> Option<&Arc<Account>> {
    match &session.s3_request {
        Some(request) => request.user.as_ref(),
        None => Some(&session.user).filter(|user| !user.is_server()),
    }
}

/// Refuses a command that the bucket's policy denies, or that neither the policy nor a key pattern allows. `bucket` is
/// `None` if it does not exist.
pub(super) fn authorize(call: &mut Call<'_>, bucket: Option<&Bucket>) -> Result<(), Error> {
    if call.session.s3_request.is_some() || call.session.user.is_server() {
        return Ok(());
    }
    let is_granted = bucket.map_or(Ok(false), |bucket| is_granted(call, bucket, None))?;
    if is_granted { Ok(()) } else { acl::permit_keys(call) }
}

/// Refuses a command that does what another subcommand does, unless the user may also run that one on the blob. `rest` are its
/// arguments after the name.
pub(super) fn authorize_implied(call: &mut Call<'_>, subcommand: &[u8], rest: &[&[u8]]) -> Result<(), Error> {
    if call.session.s3_request.is_some() || call.session.user.is_server() {
        return Ok(());
    }
    let args = [&[b"blob", subcommand, call.arg(2), call.arg(3)], rest].concat();
    let bucket = Bucket::decode(&call.tx.bucket(args[2])?.ok_or(super::NO_BUCKET)?);
    match (is_granted(call, &bucket, Some(&args))?, refusal_of_sender(call, &args, call.session.db)) {
        (_, None) | (true, Some(Reason::Key)) => Ok(()),
        _ => Err(refuse!(
            "NOPERM this also needs the permission for 'blob|{}'",
            subcommand.to_ascii_lowercase().escape_ascii()
        )),
    }
}

/// As [`authorize_implied`], but only without versioning. A command about versions then reaches the blob itself, so it must not evade
/// the rules that were written for that.
pub(super) fn authorize_unversioned(call: &mut Call<'_>, subcommand: &[u8], rest: &[&[u8]]) -> Result<(), Error> {
    let is_versioned = Versioning::stored(&call.tx.bucket_settings(call.arg(2))?).is_some();
    if is_versioned { Ok(()) } else { authorize_implied(call, subcommand, rest) }
}

/// Whether the policy allows `args`, or else the command itself. Fails if the policy denies that.
fn is_granted(call: &mut Call<'_>, bucket: &Bucket, args: Option<&[&[u8]]>) -> Result<bool, Error> {
    let rows = call.tx.bucket_settings(call.arg(2))?;
    let Some(text) = settings::find(&rows, ConfigKind::Policy.row()) else { return Ok(false) };
    let time = |row| TimeMs(settings::find(&rows, row).and_then(parse_i64).unwrap_or(0));
    let (account, deletions) = (&*call.session.user, call.host.users().deletions());
    let is_owner = settings::find(&rows, "owner") == Some(account.name())
        && !deletions.is_of_earlier_user(account.name(), time("owner-since").max(bucket.created));
    let peer = Peer { address: call.session.client_ip(call.host), is_secure: call.session.is_secure, referer: None };
    let principal = Principal::new(Some(account), is_owner, time(POLICY_SINCE_ROW), deletions, peer);
    let decision = Policy::stored(text).decide(principal, args.unwrap_or(&call.args.iter().collect::<Vec<_>>()), "");
    if decision == Decision::Deny {
        acl::note_policy_denial(call.host, call.session, call.arg(2));
        return Err(Error::text("NOPERM the policy of the bucket denies this"));
    }
    Ok(decision == Decision::Allow)
}

/// Why the ACL rules of the sender refuse a command in a database, if they do.
pub(super) fn refusal_of_sender(call: &Call<'_>, args: &[&[u8]], db: DbId) -> Option<Reason> {
    let Some(account) = sender(call.session) else {
        return call.session.s3_request.is_some().then_some(Reason::Auth);
    };
    let mut ranges = Ranges::new();
    ranges.begin_own();
    for arg in args {
        ranges.add(arg);
    }
    let args = ranges.args(&[]);
    acl::refusal_of(
        account,
        run::resolve_internal(call.table, &args).expect("the caller composes a command"),
        &args,
        db,
    )
}

/// Refuses a configuration whose author may not run this subcommand of BLOB on the whole bucket.
pub(super) fn ensure_author_may(call: &mut Call<'_>, subcommand: &str, bucket: &[u8]) -> Result<(), Error> {
    // Without versioning, the only version of a blob is the one that DEL deletes.
    let is_only_version = subcommand == "delversion" && Versioning::stored(&call.tx.bucket_settings(bucket)?).is_none();
    ensure_sender_may(call, if is_only_version { "del" } else { subcommand }, bucket)
}

/// As [`ensure_author_may`], for exactly this subcommand.
pub(super) fn ensure_sender_may(call: &Call<'_>, subcommand: &str, bucket: &[u8]) -> Result<(), Error> {
    let blob = call.table.find(b"blob").expect("this is a BLOB command").spec;
    let arity = blob.subcommand(subcommand.as_bytes()).expect("the caller names a subcommand").arity;
    let mut args: Vec<&[u8]> = vec![b"blob", subcommand.as_bytes(), bucket];
    args.resize(arity.as_redis().unsigned_abs() as usize, acl::ANY_BLOB_NAME);
    match refusal_of_sender(call, &args, call.session.db) {
        None => Ok(()),
        // The S3 API runs the command as the server if the sender owns the bucket, which replaces a key pattern.
        Some(Reason::Key) if call.session.user.is_server() => Ok(()),
        Some(_) => Err(refuse!("NOPERM this configuration needs the permission for 'blob|{subcommand}' on the bucket")),
    }
}
