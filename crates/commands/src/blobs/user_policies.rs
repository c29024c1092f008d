//! USERPOLICY: stores the policies that ACL SETUSER attaches to users.
//!
//! Deliberately not here: what they allow (`policy/users.rs`).

use super::config::ConfigKind;
use super::policy::{self, Policy};
use engine::acl::catalog::Edit;
use engine::acl::{is_policy_name, submit};
use engine::audit::Audit;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::help::{HELP, help};
use engine::route::Route;
use engine::spec::{ADMIN, Arity, ROW, Scope, Spec};
use engine::touches::Touches;

const READ: Spec = Spec { flags: ADMIN, since: "larder 0.4", route: Route::NODE_REPORT, ..ROW };
const WRITE: Spec =
    Spec { flags: ADMIN, since: "larder 0.4", complexity: "O(N) for N users and policies", scope: Scope::Each, ..ROW };

pub(super) static COMMANDS: &[Spec] = &[Spec {
    name: "userpolicy",
    arity: Arity::AtLeast(2),
    since: "larder 0.4",
    complexity: "Depends on subcommand.",
    summary: "Manages the policies that give users permissions in the S3 API.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: &[
        Spec {
            name: "del",
            arity: Arity::Exactly(3),
            summary: "Removes a policy that no user has. A built-in policy gets its original document back.",
            syntax: "name",
            handler: delete,
            touches: Touches::audit(Audit::AllArgs),
            ..WRITE
        },
        Spec {
            name: "get",
            arity: Arity::Exactly(3),
            summary: "Returns the document of a policy.",
            syntax: "name",
            handler: get,
            ..READ
        },
        Spec { route: Route::NODE_REPORT, ..HELP },
        Spec {
            name: "list",
            arity: Arity::Exactly(2),
            complexity: "O(N) for N policies",
            summary: "Returns the names of all policies, including the built-in ones.",
            handler: list,
            ..READ
        },
        Spec {
            name: "set",
            arity: Arity::Exactly(4),
            summary: "Creates or replaces a policy on all nodes.",
            syntax: "name document",
            handler: set,
            touches: Touches::audit(Audit::Args(1)),
            ..WRITE
        },
    ],
    ..ROW
}];

fn store(call: &mut Call<'_>, text: Option<&[u8]>) -> Result<Flow, Error> {
    let name = call.arg(2).to_vec();
    if !is_policy_name(&name) {
        return Err(Error::text(
            "ERR the name of a policy has 1 to 128 ASCII characters, but no space, comma, quote, backslash or parenthesis",
        ));
    }
    policy::ensure_available(call)?;
    if !call.host.has_catalog() {
        return Err(policy::LATER);
    }
    submit(call, Edit::Policy { name, text: text.map(<[u8]>::to_vec) })
}

fn set(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (text, kind) = (call.arg(3), ConfigKind::Policy);
    if kind.bytes_max() < text.len() {
        return Err(kind.error(&format!("it has more than {} bytes", kind.bytes_max())));
    }
    Policy::parse_for_users(text).map_err(|reason| kind.error(&reason))?.ensure_readable(call)?;
    store(call, Some(text))
}

fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    store(call, None)
}

fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    match policy::find_document(call.host.users(), call.arg(2)) {
        Some(text) => call.reply.bulk(&text),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let names = policy::document_names(call.host.users());
    call.reply.array(names.len());
    for name in &names {
        call.reply.bulk(name);
    }
    Ok(Flow::Done)
}
