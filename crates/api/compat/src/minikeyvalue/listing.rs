//! Pages of keys: GET `/prefix?list` as JSON, GET `/bucket?list-type=2` as the XML that some S3 clients read.

use super::xml::put_text;
use super::{BUCKET, UNLINKED_BUCKET, is_permitted};
use api_http::blobs::{BlobRef, begin};
use api_http::context::RequestContext;
use api_http::problem::unless_absent;
use base::json::put_string;
use service::executor::CallError;
use wire::value::Value;

/// Most keys of a response. minikeyvalue refuses to list more.
const KEYS_MAX: usize = 1_000_000;

pub(super) async fn handle(path: &[u8], ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let parameter = |name| ctx.request.parameter(name).and_then(Result::ok).unwrap_or_default();
    if parameter("list-type") == b"2" {
        return respond_xml(&[path, b"/", &parameter("prefix")].concat(), ctx).await;
    }
    let bucket = match ctx.request.query.split('&').next() {
        Some("list") => BUCKET,
        Some("unlinked") => UNLINKED_BUCKET,
        _ => {
            ctx.response.status(403);
            return Ok(());
        }
    };
    let limit = parameter("limit");
    let start = parameter("start");
    if !is_permitted(ctx, b"LIST", bucket, path) {
        return Ok(());
    }
    let limit = if limit.is_empty() { Some(0) } else { base::number::parse_i64(&limit) };
    let Some(limit) = limit else {
        ctx.response.status(400);
        return Ok(());
    };
    let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0);
    let wanted = limit.unwrap_or(KEYS_MAX).min(KEYS_MAX) + 1;
    let mut keys = keys(ctx, bucket, path, &start, wanted).await?;
    let next = if keys.len() == wanted { keys.pop() } else { None };
    if next.is_some() && limit.is_none_or(|limit| KEYS_MAX < limit) {
        ctx.response.status(413);
        return Ok(());
    }
    let body = ctx.response.header("Content-Type", "application/json").body();
    body.extend_from_slice(b"{\"next\":");
    put_string(body, &String::from_utf8_lossy(&next.unwrap_or_default()));
    body.extend_from_slice(b",\"keys\":[");
    for (index, key) in keys.iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }
        put_string(body, &String::from_utf8_lossy(key));
    }
    body.extend_from_slice(b"]}");
    Ok(())
}

async fn respond_xml(prefix: &[u8], ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if !is_permitted(ctx, b"LIST", BUCKET, prefix) {
        return Ok(());
    }
    let keys = keys(ctx, BUCKET, prefix, b"", KEYS_MAX).await?;
    let body = ctx.response.header("Content-Type", "text/xml; charset=utf-8").body();
    body.extend_from_slice(b"<ListBucketResult>");
    for key in keys {
        body.extend_from_slice(b"<Contents><Key>");
        put_text(body, &key[prefix.len()..]);
        body.extend_from_slice(b"</Key></Contents>");
    }
    body.extend_from_slice(b"</ListBucketResult>");
    Ok(())
}

/// The first `count` keys with this prefix that are not before `start`. Without the bucket there are none.
async fn keys(
    ctx: &mut RequestContext<'_>,
    bucket: &[u8],
    prefix: &[u8],
    start: &[u8],
    count: usize,
) -> Result<Vec<Vec<u8>>, CallError> {
    let (mut keys, mut after) = (Vec::new(), start.to_vec());
    if start.starts_with(prefix) && !start.is_empty() {
        // A page begins after a name.
        begin(BlobRef::named(bucket, start), ctx, b"HEAD");
        if unless_absent(ctx.execute().await)?.is_some() {
            keys.push(start.to_vec());
        }
    }
    while keys.len() < count {
        ctx.executor.begin();
        ctx.arguments.begin(b"BLOB").add(b"LIST").add(bucket).add(prefix).add(b"AFTER").add(&after);
        ctx.arguments.add(b"COUNT").add_number(count - keys.len());
        let Some(reply) = unless_absent(ctx.execute().await)? else { break };
        let Value::Array(parts) = Value::of_reply(&ctx.executor.replies()[reply]) else { break };
        let [Value::Array(blobs), _, next] = &parts[..] else { break };
        keys.extend(blobs.iter().filter_map(|blob| match blob {
            Value::Array(facts) => Some(facts[0].as_bytes()?.to_vec()),
            _ => None,
        }));
        match next.as_bytes() {
            Some(next) => after = next.to_vec(),
            None => break,
        }
    }
    Ok(keys)
}
