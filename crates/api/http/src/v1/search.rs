//! Searches an index: `/v1/search/{name}` runs FT.SEARCH.
//!
//! Deliberately not here: definitions, aggregations and vector queries. `/v1/command` runs those.

use super::body::BadRequest;
use super::reply::{Bytes, put_json};
use super::routing::RouteMatch;
use super::run::{parameter, put_path};
use crate::context::RequestContext;
use crate::problem::refuse;
use base::number::parse_u64;
use serde_json::{Value as Json, json};
use service::executor::CallError;
use wire::value::Value;

/// The results of a page by default, as in FT.SEARCH.
const LIMIT: u64 = 10;
/// The members of a result, with their names in the reply of FT.SEARCH.
const MEMBERS: [(&str, &str); 3] =
    [("{\"key\":", "id"), (",\"score\":", "score"), (",\"fields\":", "extra_attributes")];

/// GET /v1/search/{name}
pub async fn get(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if let Err(message) = put_search(found, ctx) {
        refuse(ctx.response, 400, &message);
        return Ok(());
    }
    let reply = match ctx.execute().await {
        Err(CallError::Reply(error)) if error.detail().starts_with(b"Unknown index name") => {
            refuse(ctx.response, 404, "there is no such index");
            return Ok(());
        }
        reply => reply?,
    };
    let reply = Value::of_reply(&ctx.executor.replies()[reply]);
    let body = ctx.response.header("content-type", "application/json").body();
    body.extend_from_slice(b"{\"total\":");
    put_json(body, reply.field("total_results").unwrap_or(&Value::Null), Bytes::Marked);
    body.extend_from_slice(b",\"results\":[");
    for (index, result) in reply.field("results").map_or(&[][..], Value::elements).iter().enumerate() {
        if 0 < index {
            body.push(b',');
        }
        for (start, name) in MEMBERS {
            if let Some(value) = result.field(name) {
                body.extend_from_slice(start.as_bytes());
                put_json(body, value, Bytes::Marked);
            }
        }
        body.push(b'}');
    }
    body.extend_from_slice(b"]}");
    Ok(())
}

fn put_search(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), BadRequest> {
    let query = parameter(ctx, "query")?;
    ctx.arguments.begin(b"FT.SEARCH");
    put_path(found, ctx, 0)?;
    ctx.arguments.add(query.as_deref().unwrap_or(b"*")).add(b"WITHSCORES");
    let offset = number(ctx, "offset")?.unwrap_or(0);
    let limit = number(ctx, "limit")?.unwrap_or(LIMIT);
    ctx.arguments.add(b"LIMIT").add_number(offset).add_number(limit);
    match (parameter(ctx, "sort")?, parameter(ctx, "order")?.as_deref()) {
        (None, None) => {}
        (Some(field), None | Some(b"asc")) => _ = ctx.arguments.add(b"SORTBY").add(&field).add(b"ASC"),
        (Some(field), Some(b"desc")) => _ = ctx.arguments.add(b"SORTBY").add(&field).add(b"DESC"),
        (Some(_), Some(_)) => return Err("order is asc or desc".to_owned()),
        (None, Some(_)) => return Err("order needs sort".to_owned()),
    }
    match parameter(ctx, "content")?.as_deref() {
        None | Some(b"true") => {}
        Some(b"false") => _ = ctx.arguments.add(b"NOCONTENT"),
        Some(_) => return Err("content is true or false".to_owned()),
    }
    if let Some(dialect) = number(ctx, "dialect")? {
        ctx.arguments.add(b"DIALECT").add_number(dialect);
    }
    Ok(())
}

fn number(ctx: &RequestContext<'_>, name: &str) -> Result<Option<u64>, BadRequest> {
    let parse = |text: Vec<u8>| parse_u64(&text).ok_or_else(|| format!("{name} is an integer from 0 on"));
    parameter(ctx, name)?.map(parse).transpose()
}

/// The schema of the response.
pub fn schema() -> Json {
    let result = json!({
        "type": "object",
        "required": ["key", "score"],
        "properties": {
            "key": { "$ref": "#/components/schemas/Text" },
            "score": { "type": ["number", "string"], "description": "Its relevance. Infinity is a string." },
            "fields": { "$ref": "#/components/schemas/Value" },
        },
    });
    json!({
        "type": "object",
        "required": ["total", "results"],
        "properties": { "total": { "type": "integer" }, "results": { "type": "array", "items": result } },
    })
}
