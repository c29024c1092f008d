//! The description of the native API: an OpenAPI 3.1 document, computed from the tables of routes and commands.
//!
//! ```text
//! routes ──┐
//!          ├─► document ─► /v1/openapi.json
//! commands ┘          └──► page.rs ─► /v1/docs
//! ```
//!
//! Deliberately not here: facts about single routes. They are in the route's row, or follow from its action: which
//! bodies it takes, which statuses it returns, and what a request looks like.
//!
//! Invariant: the document is computed once and is the same for all clients. Only the server's name in examples is that
//! of the current request.
//!
//! Source: OpenAPI Specification 3.1.1.

use super::conditions;
use super::page;
use super::routes::{
    Action, ArgSource, COMMON_PARAMETERS, COMMON_STATUSES, Location, Parameter, ROUTES, ReplyFormat, Route,
};
use crate::context::RequestContext;
use crate::request::Method;
use base::checksum::crc32c;
use engine::Spec;
use engine::table;
use serde_json::{Map, Value as Json, json};
use service::browser::Sandbox;
use std::sync::LazyLock;

/// Placeholder for the server's name in examples.
const EXAMPLE_ORIGIN: &str = "http://localhost:8080";

/// A document that is sent as it is, except for [`EXAMPLE_ORIGIN`].
struct StaticPage {
    content_type: &'static str,
    body: String,
}

impl StaticPage {
    fn handle(&self, ctx: &mut RequestContext<'_>) {
        let body = self.body.replace(EXAMPLE_ORIGIN, &request_origin(ctx));
        let etag = format!("\"{:08x}-{}\"", crc32c(body.as_bytes()), body.len());
        const NO_CACHE: &str = "cache-control: no-cache\r\n";
        if !conditions::hold(ctx.request, ctx.response, &etag, NO_CACHE) {
            return;
        }
        ctx.response.header("content-type", self.content_type).header("etag", &etag).sandbox(Sandbox::Off);
        *ctx.response.lines(NO_CACHE).body() = body.into_bytes();
    }
}

/// Scheme, name and port that the client used; the configured port if the request does not say.
fn request_origin(ctx: &RequestContext<'_>) -> String {
    let scheme = if ctx.port.is_tls() { "https" } else { "http" };
    let port = || ctx.executor.server().settings.number(ctx.port.setting());
    let host = ctx.request.header_text("host").filter(|host| is_host(host));
    host.map_or_else(|| format!("{scheme}://localhost:{}", port()), |host| format!("{scheme}://{host}"))
}

/// Whether the value of `Host` is safe inside a page and a shell command.
pub(super) fn is_host(host: &str) -> bool {
    const HOST_BYTES_MAX: usize = 255;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_plain)
}

/// GET /v1/openapi.json
pub fn document(ctx: &mut RequestContext<'_>) {
    static DOCUMENT: LazyLock<StaticPage> =
        LazyLock::new(|| StaticPage { content_type: "application/json", body: describe().to_string() });
    DOCUMENT.handle(ctx);
}

/// GET /v1/docs
pub fn reference(ctx: &mut RequestContext<'_>) {
    static REFERENCE: LazyLock<StaticPage> =
        LazyLock::new(|| StaticPage { content_type: "text/html; charset=utf-8", body: page::write(&describe()) });
    REFERENCE.handle(ctx);
}

/// The whole document.
pub fn describe() -> Json {
    let mut paths = Map::new();
    for route in ROUTES {
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        methods[method_name(route)] = operation(route);
        if matches!(route.action, Action::KvGet) {
            methods["head"] = head_operation(route);
        }
    }
    json!({
        "openapi": "3.1.1",
        "info": {
            "title": "Larder",
            "version": env!("CARGO_PKG_VERSION"),
            "summary": "A durable key-value database over HTTP.",
            "description": INTRODUCTION,
            "license": { "name": "Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
        "security": [{}, { "basic": [] }, { "bearer": [] }],
        "tags": tags(),
        "paths": paths,
        "components": {
            "schemas": schemas(),
            "headers": headers(),
            "securitySchemes": {
                "basic": { "type": "http", "scheme": "basic", "description": "A user name and a password, as for AUTH." },
                "bearer": { "type": "http", "scheme": "bearer", "description": "`user:password`, or a password of the user `default`." },
            },
        },
    })
}

const INTRODUCTION: &str = "The API exposes keys and their values as resources, and runs any command that is sent as a JSON array. \
    Every GET route also supports HEAD. Keys, fields and members can contain any bytes; percent-encode them in paths (a slash is %2F). \
    In JSON, bytes that are not UTF-8 are `{\"base64\": …}`, in requests and in responses.";

/// The tags of routes: the first segments of their paths, in order.
fn tags() -> Vec<Json> {
    let mut tags: Vec<&str> = Vec::new();
    for route in ROUTES {
        if !tags.contains(&tag_of(route)) {
            tags.push(tag_of(route));
        }
    }
    tags.into_iter().map(|tag| json!({ "name": tag })).collect()
}

fn tag_of(route: &Route) -> &'static str {
    match route.path.split('/').nth(2).unwrap_or_default() {
        "" | "command" | "pipeline" | "multi-exec" | "batch" | "{words}" => "commands",
        "subscribe" | "psubscribe" | "changes" => "events",
        "topology" | "messages" => "amqp",
        "share" => "blobs",
        "openapi.json" | "docs" => "reference",
        resource => resource,
    }
}

/// The name of a route's method in the document.
pub fn method_name(route: &Route) -> &'static str {
    match route.method {
        Method::Get => "get",
        Method::Head => "head",
        Method::Put => "put",
        Method::Post => "post",
        Method::Delete => "delete",
        Method::Patch => "patch",
        Method::Options | Method::Unlink | Method::Rebalance | Method::Other => "options",
    }
}

fn operation_id(route: &Route) -> String {
    let parts = route.path.split(['/', '{', '}', '-', '.']).filter(|part| !part.is_empty());
    parts.fold(method_name(route).to_owned(), |id, part| format!("{id}_{part}"))
}

fn operation(route: &Route) -> Json {
    let parameters: Vec<Json> = parameters(route).map(|parameter| describe_parameter(route, parameter)).collect();
    let mut operation = json!({
        "operationId": operation_id(route),
        "tags": [tag_of(route)],
        "summary": route.summary,
        "parameters": parameters,
        "responses": responses(route),
        "x-codeSamples": [{ "lang": "Shell", "label": "curl", "source": curl(route) }],
    });
    if let Some(content_type) = route.body {
        let (schema, example) = body_of(route);
        operation["requestBody"] = json!({
            "required": content_type != "application/octet-stream",
            "content": { content_type: { "schema": schema, "example": example } },
        });
    }
    operation
}

/// HEAD responds as GET does, without bodies and ranges.
fn head_operation(route: &Route) -> Json {
    let mut operation = operation(route);
    operation["operationId"] = json!(operation_id(route).replace("get_", "head_"));
    operation["summary"] = json!("Checks whether a key exists and returns its version as the ETag, without the value.");
    operation["x-codeSamples"][0]["source"] = json!(format!("curl -I {EXAMPLE_ORIGIN}{}", example_path(route)));
    if let Some(parameters) = operation["parameters"].as_array_mut() {
        parameters.retain(|parameter| parameter["name"] != "Range" && parameter["name"] != "If-Range");
    }
    if let Some(responses) = operation["responses"].as_object_mut() {
        responses.retain(|status, _| status != "206" && status != "416");
        responses.values_mut().filter_map(Json::as_object_mut).for_each(|response| _ = response.remove("content"));
    }
    operation
}

fn parameters(route: &Route) -> impl Iterator<Item = &Parameter> {
    route.parameters.iter().chain(COMMON_PARAMETERS)
}

fn describe_parameter(route: &Route, parameter: &Parameter) -> Json {
    let place = match parameter.place {
        Location::Path => "path",
        Location::Query => "query",
        Location::Header => "header",
    };
    let mut described = json!({
        "name": parameter.name,
        "in": place,
        "required": parameter.place == Location::Path,
        "description": parameter.summary,
        "schema": parameter_schema(parameter, route.method),
    });
    if parameter.place == Location::Path {
        described["example"] = json!(example_of(route, parameter.name));
    }
    described
}

/// The schema of a parameter: its row's type, and more for some names.
fn parameter_schema(parameter: &Parameter, method: Method) -> Json {
    match (parameter.name, parameter.kind) {
        ("db", _) => json!({ "type": "integer", "minimum": 0, "maximum": base::DB_COUNT - 1, "default": 0 }),
        ("count", _) if method == Method::Post => json!({ "type": "integer", "minimum": 1, "maximum": i64::MAX }),
        ("prefetch", _) => json!({ "type": "integer", "minimum": 1, "maximum": 100, "default": 1 }),
        ("priority", _) => json!({ "type": "integer", "minimum": 0, "maximum": 255, "default": 0 }),
        ("attempts", _) => json!({ "type": "integer", "minimum": 0, "maximum": i64::MAX }),
        ("count", _) => json!({ "type": "integer", "minimum": 1, "maximum": i64::MAX, "default": 100 }),
        ("cursor", _) => json!({ "type": "string", "pattern": "^(0|[1-9][0-9]{0,17})$", "default": "0" }),
        ("limit", "integer") => json!({ "type": "integer", "minimum": 0, "maximum": i64::MAX }),
        ("dialect", _) => json!({ "type": "integer", "minimum": 1, "maximum": 4 }),
        ("order", _) => json!({ "type": "string", "enum": ["asc", "desc"] }),
        ("side", _) => json!({ "type": "string", "enum": ["left", "right"] }),
        ("Larder-Sync", _) => json!({ "type": "string", "enum": ["os", "disk"], "default": "os" }),
        ("Larder-Level", _) => {
            json!({ "type": "string", "enum": ["one", "quorum", "all", "strong"], "default": "quorum" })
        }
        ("If-None-Match", _) if method == Method::Put => json!({ "type": "string", "const": "*" }),
        ("If-Match", _) => json!({ "type": "string", "pattern": "^(\\*|(W/)?\"[!#-~]*\")$" }),
        ("ttl", _) => json!({ "type": "string", "pattern": "^[1-9][0-9]{0,8}(ms|s|m|h|d)?$" }),
        ("wait" | "delay" | "retry" | "result" | "lease" | "for", _) => {
            json!({ "type": "string", "pattern": "^(0|[1-9][0-9]{0,8})(ms|s|m|h|d)?$" })
        }
        ("channel" | "pattern", "array") => json!({ "type": "array", "items": { "type": "string" } }),
        (_, "integer") => json!({ "type": "integer", "minimum": i64::MIN, "maximum": i64::MAX }),
        (_, kind) if parameter.place == Location::Path => json!({ "type": kind, "minLength": 1 }),
        (_, kind) => json!({ "type": kind }),
    }
}

/// Every status that a route can return, with its meaning.
fn responses(route: &Route) -> Json {
    let mut responses = Map::new();
    for (status, meaning) in route.statuses {
        responses.insert(status.to_string(), response(route, *status, meaning));
    }
    for (status, meaning) in COMMON_STATUSES {
        if can_return(route, *status) && !responses.contains_key(&status.to_string()) {
            responses.insert(status.to_string(), response(route, *status, meaning));
        }
    }
    Json::Object(responses)
}

/// Whether a route can return one of [`COMMON_STATUSES`].
fn can_return(route: &Route, status: u16) -> bool {
    let runs_command = !matches!(route.action, Action::Document | Action::Reference | Action::Allowed);
    let runs_any = matches!(
        route.action,
        Action::Command | Action::PathCommand | Action::Pipeline | Action::MultiExec | Action::Batch
    );
    let subscribes = matches!(route.action, Action::Subscribe | Action::SubscribeHosted);
    match status {
        404 => {
            let always_is = matches!(route.action, Action::Keys | Action::Changes | Action::JobStream);
            runs_any || !subscribes && !always_is && runs_command
        }
        408 | 413 | 415 => route.body.is_some(),
        409 => runs_command && !subscribes && !matches!(route.action, Action::Keys),
        503 => runs_command,
        507 => runs_any || route.method != Method::Get,
        _ => true,
    }
}

fn response(route: &Route, status: u16, meaning: &str) -> Json {
    let mut response = json!({ "description": meaning });
    let content = match status {
        204 | 304 => None,
        200..=299 => Some(content(route)),
        _ => Some(problem(route)),
    };
    if let Some(content) = content {
        response["content"] = content;
    }
    let named: Vec<&str> = response_headers(route, status).collect();
    if !named.is_empty() {
        let references =
            named.into_iter().map(|name| (name.to_owned(), json!({ "$ref": reference_to("headers", name) })));
        response["headers"] = Json::Object(references.collect());
    }
    response
}

fn reference_to(kind: &str, name: &str) -> String {
    format!("#/components/{kind}/{name}")
}

fn response_headers(route: &Route, status: u16) -> impl Iterator<Item = &'static str> {
    let is_done = (200..300).contains(&status);
    let has_tag = match route.action {
        Action::KvGet | Action::JsonGet => is_done || status == 304,
        Action::KvPut | Action::JsonWrite => is_done,
        Action::BlobGet => matches!(status, 200 | 206 | 304),
        Action::Document | Action::Reference => is_done || status == 304,
        _ => false,
    };
    let writes = route.parameters.iter().any(|parameter| parameter.name == "Larder-Sync");
    let named = [
        ("ETag", has_tag),
        ("Vary", has_tag && matches!(route.action, Action::KvGet)),
        ("Content-Range", matches!(route.action, Action::KvGet | Action::BlobGet) && matches!(status, 206 | 416)),
        ("Larder-Durability", is_done && writes),
        ("WWW-Authenticate", status == 401),
    ];
    named.into_iter().filter(|(_, exists)| *exists).map(|(name, _)| name)
}

/// Bodies of successful responses.
fn content(route: &Route) -> Json {
    let value = json!({ "$ref": "#/components/schemas/Value" });
    let is_bytes =
        matches!(route.action, Action::KvGet | Action::BlobGet | Action::ListPop | Action::Run(_, ReplyFormat::Bytes));
    if is_bytes {
        let mut content = json!({
            "application/octet-stream": { "schema": { "type": "string", "format": "binary" } },
            "application/json": { "schema": { "$ref": "#/components/schemas/Text" } },
        });
        if matches!(route.action, Action::KvGet | Action::BlobGet) {
            // The content type of the PUT. If that was JSON, any.
            content["*/*"] = json!({});
            content["application/json"] = json!({ "schema": {} });
        }
        return content;
    }
    let results = json!({ "type": "array", "items": { "$ref": "#/components/schemas/Result" } });
    let schema = match route.action {
        Action::Keys => json!({
            "type": "object",
            "required": ["cursor", "keys"],
            "properties": {
                "cursor": { "type": "string" },
                "keys": { "type": "array", "items": { "$ref": "#/components/schemas/Text" } },
            },
        }),
        Action::Command | Action::PathCommand => {
            json!({ "type": "object", "required": ["result"], "properties": { "result": value } })
        }
        Action::JsonGet => json!({}),
        Action::Search => super::search::schema(),
        Action::Cluster => super::cluster::schema(),
        Action::Pipeline | Action::MultiExec => results,
        Action::Batch => json!({ "type": "object", "required": ["results"], "properties": { "results": results } }),
        Action::Allowed => json!({ "type": "array", "items": { "type": "boolean" } }),
        Action::Document => json!({ "type": "object", "required": ["openapi", "info", "paths"] }),
        Action::Reference => return json!({ "text/html": { "schema": { "type": "string" } } }),
        Action::Subscribe | Action::SubscribeHosted | Action::Changes | Action::JobStream => {
            return json!({ "text/event-stream": { "schema": { "type": "string" } } });
        }
        _ => value,
    };
    json!({ "application/json": { "schema": schema } })
}

/// Bodies of errors. Routes for clients of hosted Redis services have the format that those expect, unless the request
/// is refused before it reaches a command.
fn problem(route: &Route) -> Json {
    let problem = json!({ "schema": { "$ref": "#/components/schemas/Problem" } });
    match route.action {
        Action::Command | Action::PathCommand | Action::Pipeline | Action::MultiExec | Action::Allowed => json!({
            "application/problem+json": problem,
            "application/json": { "schema": { "$ref": "#/components/schemas/Error" } },
        }),
        _ => json!({ "application/problem+json": problem }),
    }
}

/// The schema of a request's body, and an example.
fn body_of(route: &Route) -> (Json, Json) {
    let argument = json!({ "$ref": "#/components/schemas/Word" });
    let command = json!({ "$ref": "#/components/schemas/Command" });
    let commands = json!({ "type": "array", "items": command });
    match route.action {
        Action::Command => (command, json!(["SET", "greeting", "hello"])),
        Action::Allowed => (commands, json!([["GET", "visits"], ["FLUSHALL"]])),
        Action::Pipeline | Action::MultiExec => (commands, json!([["INCR", "visits"], ["GET", "visits"]])),
        Action::Batch => (
            json!({
                "type": "object",
                "required": ["commands"],
                "properties": {
                    "commands": commands,
                    "atomic": {
                        "type": "boolean",
                        "description": "Runs the commands as one transaction. If one fails, the others still apply.",
                    },
                    "rollback": {
                        "type": "boolean",
                        "default": false,
                        "description": "Runs the commands as one transaction that any error undoes. Implies `atomic`.",
                    },
                },
                "additionalProperties": false,
            }),
            json!({ "commands": [["INCR", "visits"], ["GET", "visits"]], "rollback": true }),
        ),
        Action::MessagePublish => (
            json!({ "type": "object", "required": ["routing_key", "payload", "payload_encoding"] }),
            json!({ "routing_key": "mail", "payload": "hello", "payload_encoding": "string" }),
        ),
        Action::JsonWrite => (json!({}), json!({ "name": "Ada" })),
        Action::ListPush => elements(&argument),
        Action::Run(..) if route.body == Some("text/plain") => (json!({ "type": "number" }), json!(2.5)),
        Action::Run(args, _) => args.iter().find_map(|part| body_of_arg(*part, &argument)).unwrap_or_else(bytes),
        _ => bytes(),
    }
}

/// A body of raw bytes.
fn bytes() -> (Json, Json) {
    (json!({ "type": "string", "format": "binary" }), json!("hello"))
}

fn elements(argument: &Json) -> (Json, Json) {
    (json!({ "type": "array", "minItems": 1, "items": argument }), json!(["apples", "pears"]))
}

fn body_of_arg(part: ArgSource, argument: &Json) -> Option<(Json, Json)> {
    match part {
        ArgSource::Elements => Some(elements(argument)),
        ArgSource::Pairs => Some((
            json!({ "type": "object", "minProperties": 1, "additionalProperties": argument }),
            json!({ "name": "Ada", "born": 1815 }),
        )),
        ArgSource::PairsReversed => Some((
            json!({ "type": "object", "minProperties": 1, "additionalProperties": { "type": "number" } }),
            json!({ "ada": 3, "grace": 2.5 }),
        )),
        ArgSource::Body => Some(bytes()),
        ArgSource::Is(_) | ArgSource::Path(_) | ArgSource::Query(..) => None,
    }
}

fn schemas() -> Json {
    let names: Vec<String> = table().all().iter().map(|spec| spec.name.to_uppercase()).collect();
    json!({
        "Problem": {
            "description": "A problem document (RFC 9457).",
            "type": "object",
            "required": ["type", "title", "status", "detail", "error"],
            "properties": {
                "type": { "type": "string" },
                "title": { "type": "string" },
                "status": { "type": "integer", "minimum": 400, "maximum": 599 },
                "code": { "type": "string", "description": "The error code of a failed command: WRONGTYPE, OOM, …" },
                "detail": { "type": "string", "description": "A description of the error." },
                "error": { "type": "string", "description": "The code and the detail in Redis's error format. The default code is `ERR`." },
            },
        },
        "Error": {
            "description": "The error of a command.",
            "type": "object",
            "required": ["error"],
            "properties": { "error": { "type": "string" } },
        },
        "Result": {
            "description": "The result or the error of one command.",
            "anyOf": [
                { "type": "object", "required": ["result"], "properties": { "result": { "$ref": "#/components/schemas/Value" } } },
                { "$ref": "#/components/schemas/Error" },
            ],
        },
        "Value": { "description": "Any JSON; bytes that are not UTF-8 are `{\"base64\": …}`." },
        "Base64": {
            "description": "Bytes that are not UTF-8.",
            "type": "object",
            "required": ["base64"],
            "properties": { "base64": { "type": "string", "contentEncoding": "base64", "pattern": BASE64 } },
            "additionalProperties": false,
        },
        "Text": {
            "description": "Bytes.",
            "anyOf": [{ "type": "string" }, { "$ref": "#/components/schemas/Base64" }],
        },
        "Word": {
            "description": "A command argument.",
            "anyOf": [{ "type": ["string", "number", "boolean"] }, { "$ref": "#/components/schemas/Base64" }],
        },
        "Command": {
            "description": "A command: its name and its arguments.",
            "type": "array",
            "minItems": 1,
            "prefixItems": [{ "$ref": "#/components/schemas/CommandName" }],
            "items": { "$ref": "#/components/schemas/Word" },
        },
        "CommandName": {
            "description": "The name of a command, in any case. `x-commands` lists the syntax and a summary of each command. \
                Commands that change the connection's state (SUBSCRIBE, MULTI, SELECT, AUTH and the like) are refused.",
            "anyOf": [{ "enum": names }, { "type": "string" }],
            "x-commands": commands_described(),
        },
    })
}

const BASE64: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=|[A-Za-z0-9+/][AQgw]==)?$";

fn commands_described() -> Json {
    Json::Object(table().all().iter().map(|spec| (spec.name.to_uppercase(), command_described(spec))).collect())
}

fn command_described(spec: &Spec) -> Json {
    let mut described = json!({ "syntax": spec.syntax, "summary": spec.summary, "group": spec.group.name() });
    if !spec.subcommands.is_empty() {
        let subcommands = spec.subcommands.iter().map(|spec| (spec.name.to_uppercase(), command_described(spec)));
        described["subcommands"] = Json::Object(subcommands.collect());
    }
    described
}

fn headers() -> Json {
    json!({
        "ETag": { "description": "The version of the value. The raw and the JSON representation have different ETags.", "schema": { "type": "string" } },
        "Vary": { "description": "Indicates that `Accept` selects raw bytes or JSON.", "schema": { "type": "string" } },
        "Content-Range": { "description": "The byte range in the response, and the total size.", "schema": { "type": "string" } },
        "Larder-Durability": {
            "description": "The durability of the write: `os` survives a process crash, and `disk` survives a power failure. In a cluster, `majority` and `all` mean that it is on the disks of that many voting members. Absent if nothing was written.",
            "schema": { "type": "string", "enum": ["os", "disk", "majority", "all"] },
        },
        "WWW-Authenticate": { "description": "The authentication scheme that the server requires.", "schema": { "type": "string" } },
    })
}

/// The example for a `{name}` in a path. Keys of different types have different names, so that the examples work one
/// after the other.
fn example_of(route: &Route, name: &str) -> Json {
    match (name, tag_of(route)) {
        ("index", _) => json!(0),
        ("field", _) => json!("name"),
        ("member", "sets") => json!("apples"),
        ("member", _) => json!("ada"),
        ("channel", _) => json!("news"),
        ("pattern", _) => json!("news.*"),
        ("words", _) if route.body.is_some() => json!("set/greeting"),
        ("words", _) => json!("get/greeting"),
        ("id", _) => json!("D-0000000002000-mail"),
        (_, "queues") => json!("mail"),
        ("bucket", _) => json!("photos"),
        (_, "blobs") => json!("2026/cat.txt"),
        (_, "search") => json!("people"),
        (_, "json") => json!("profile"),
        (_, "hashes") => json!("person"),
        (_, "sets") => json!("fruit"),
        (_, "zsets") => json!("scores"),
        (_, "lists") => json!("basket"),
        _ => json!("greeting"),
    }
}

fn example_path(route: &Route) -> String {
    let mut path = route.path.to_owned();
    for parameter in route.parameters.iter().filter(|parameter| parameter.place == Location::Path) {
        let example = example_of(route, parameter.name);
        let text = example.as_str().map_or_else(|| example.to_string(), str::to_owned);
        path = path.replace(&format!("{{{}}}", parameter.name), &text);
    }
    path
}

/// A curl command for the route, to paste into a shell.
fn curl(route: &Route) -> String {
    let query = match route.action {
        Action::Keys => "?prefix=greet",
        Action::Search => "?query=ada",
        Action::Changes => "?prefix=user:",
        Action::Subscribe if !route.path.contains('{') => "?pattern=news.*",
        Action::JobStream => "?worker=w1",
        Action::ListPop | Action::JobTake | Action::JobResult => "?wait=5s",
        _ => "",
    };
    let url = format!("{EXAMPLE_ORIGIN}{}{query}", example_path(route));
    // These characters have a meaning in shells.
    let url = if url.contains(['?', '*']) { format!("'{url}'") } else { url };
    let flags = match (route.method, route.action) {
        (_, Action::Subscribe | Action::Changes | Action::JobStream) => "-N ".to_owned(),
        (_, Action::SubscribeHosted) => "-N -X POST ".to_owned(),
        (Method::Get, _) => String::new(),
        (Method::Post, _) if route.body.is_some() => String::new(),
        (method, _) => format!("-X {} ", method.name()),
    };
    let body = match route.body {
        None => String::new(),
        Some("application/json") => format!(" -d '{}'", body_of(route).1),
        Some(_) => match body_of(route).1 {
            Json::String(text) => format!(" --data-binary '{text}'"),
            other => format!(" --data-binary '{other}'"),
        },
    };
    format!("curl {flags}{url}{body}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every `$ref` in a part of the document.
    fn references<'d>(part: &'d Json, found: &mut Vec<&'d str>) {
        match part {
            Json::Object(fields) => {
                found.extend(fields.get("$ref").and_then(Json::as_str));
                fields.values().for_each(|field| references(field, found));
            }
            Json::Array(items) => items.iter().for_each(|item| references(item, found)),
            _ => {}
        }
    }

    #[test]
    fn every_route_is_described_with_a_body_where_it_takes_one() {
        let document = describe();
        let mut ids = Vec::new();
        for route in ROUTES {
            let operation = &document["paths"][route.path][method_name(route)];
            assert_eq!(operation["summary"], route.summary, "{}", route.path);
            assert_eq!(operation.get("requestBody").is_some(), route.body.is_some(), "{}", route.path);
            assert!(operation["responses"].get("401").is_some(), "{}", route.path);
            ids.push(operation["operationId"].as_str().expect("it has one"));
        }
        let count = ids.len();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), count, "names of operations are unique");
    }

    #[test]
    fn references_lead_somewhere() {
        let document = describe();
        let mut found = Vec::new();
        references(&document, &mut found);
        assert!(found.len() > ROUTES.len());
        for reference in found {
            let pointer = reference.strip_prefix('#').expect("it is of this document");
            assert!(document.pointer(pointer).is_some(), "{reference}");
        }
    }

    #[test]
    fn only_names_of_hosts_stand_in_the_page() {
        for host in ["localhost", "a.example:8080", "[::1]:8080", "under_score"] {
            assert!(is_host(host), "{host}");
        }
        for other in ["", "a b", "<b>", "a/b", "a'b", "a$(b)", &"a".repeat(256)] {
            assert!(!is_host(other), "{other}");
        }
    }

    #[test]
    fn examples_are_requests_of_their_routes() {
        for route in ROUTES {
            let path = example_path(route);
            let super::super::routing::Match::Found(found) = super::super::routing::find(route.method, &path) else {
                panic!("{path} is not found")
            };
            assert_eq!(found.route().path, route.path);
            assert!(curl(route).contains(&path));
        }
    }
}
