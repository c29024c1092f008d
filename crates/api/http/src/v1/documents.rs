//! JSON documents: `/v1/json/{key}`. The key's version is the ETag of the document and of all its parts.

use super::body::BadRequest;
use super::conditions::{self, MALFORMED};
use super::kv::{Tag, tag};
use super::reply::{bulk_at, number_at};
use super::routing::RouteMatch;
use super::run::{parameter, put_path};
use crate::context::RequestContext;
use crate::problem::refuse;
use crate::request::Method;
use service::executor::CallError;

const NOT_FOUND: &str = "there is no such key or path";

/// Begins a command with the key and the path.
fn begin(found: RouteMatch, ctx: &mut RequestContext<'_>, name: &[u8]) -> Result<(), BadRequest> {
    let path = parameter(ctx, "path")?;
    ctx.arguments.begin(name);
    put_path(found, ctx, 0)?;
    ctx.arguments.add(path.as_deref().unwrap_or(b"$"));
    Ok(())
}

/// GET and HEAD.
pub async fn get(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if let Err(message) = begin(found, ctx, b"JSON.GETVER") {
        refuse(ctx.response, 400, &message);
        return Ok(());
    }
    let reply = ctx.execute().await?;
    let replies = ctx.executor.replies();
    let text = number_at(replies, reply.start, b'*').and_then(|(_, first)| bulk_at(replies, first));
    match text.and_then(|text| Some((number_at(replies, text.end + 2, b':')?.0, text))) {
        Some((version, text)) => {
            if conditions::hold(ctx.request, ctx.response, &format!("\"{version}\""), "") {
                ctx.response.etag(version).header("content-type", "application/json").body_is_reply(text);
            }
        }
        None => _ = refuse(ctx.response, 404, NOT_FOUND),
    }
    Ok(())
}

/// PUT and PATCH.
pub async fn write(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let is_patch = ctx.request.method == Method::Patch;
    // As a merge patch, the array of RFC 6902 would replace the document.
    let content_type = ctx.request.header("content-type").unwrap_or_default().to_ascii_lowercase();
    if is_patch && content_type.starts_with(b"application/json-patch") {
        refuse(ctx.response, 415, "send a JSON Merge Patch").header("accept-patch", "application/merge-patch+json");
        return Ok(());
    }
    if let Err(message) = put_write(found, ctx, is_patch) {
        refuse(ctx.response, 400, &message);
        return Ok(());
    }
    let reply = ctx.execute().await?;
    if ctx.executor.replies()[reply] == *b"+OK\r\n" {
        ctx.response.status(204).etag(ctx.executor.session().written_version.0);
    } else if conditions::are_given(ctx.request) {
        refuse(ctx.response, 412, "the precondition failed, or there is no such path");
    } else {
        refuse(ctx.response, 404, NOT_FOUND);
    }
    Ok(())
}

fn put_write(found: RouteMatch, ctx: &mut RequestContext<'_>, is_patch: bool) -> Result<(), BadRequest> {
    /// No key has this version.
    const NEVER: u64 = u64::MAX;
    begin(found, ctx, if is_patch { b"JSON.MERGE" } else { b"JSON.SET" })?;
    ctx.arguments.add_body();
    let [wanted, unwanted] = ["if-match", "if-none-match"].map(|name| ctx.request.header(name).map(tag));
    match (wanted, unwanted) {
        (Some(Tag::Malformed), _) => return Err(MALFORMED.to_owned()),
        (None | Some(Tag::Any), None) => {}
        (Some(Tag::Version(version)), None) => _ = ctx.arguments.add(b"IFVER").add_number(version),
        (None, Some(Tag::Any)) if !is_patch => _ = ctx.arguments.add(b"NX"),
        (Some(Tag::Other), None) | (_, Some(Tag::Any)) => _ = ctx.arguments.add(b"IFVER").add_number(NEVER),
        (_, Some(_)) => return Err("If-None-Match of a write is *".to_owned()),
    }
    if is_patch || wanted == Some(Tag::Any) {
        ctx.arguments.add(b"XX");
    }
    Ok(())
}
