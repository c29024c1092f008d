//! Share links: presigned S3 URLs that download one blob, signed with an access key of the user that asks.
//!
//! The S3 API checks the user's permissions again at each download. So a link stops working when the user loses them, or
//! when the access key is deleted.
//!
//! Invariant: the secret of the access key never leaves the server.
//!
//! Source: "Authenticating Requests: Using Query Parameters (AWS Signature Version 4)" in the S3 API reference.

use super::body::{BadRequest, milliseconds};
use super::parameters::{BLOB, BUCKET};
use super::route::{self, Action, Location, Route};
use super::routes::ROW;
use super::routing::RouteMatch;
use super::run::{INVALID_ESCAPE, parameter};
use crate::context::RequestContext;
use crate::problem::refuse;
use crate::request::Method;
use base::DbId;
use config::Port;
use percent_encoding::{percent_encode, utf8_percent_encode};
use ring::{digest, hmac};
use serde_json::json;
use service::executor::{CallError, Executor};
use service::socket::End;
use std::fmt::Write;
use wire::http::{ESCAPED, percent_decode};
use wire::value::Value;

const SECONDS_DEFAULT: u64 = 3600;
/// The longest validity that the S3 API accepts.
const SECONDS_MAX: u64 = 7 * 24 * 3600;
/// The parts of a credential's scope after its date.
const SCOPE: [&str; 3] = ["us-east-1", "s3", "aws4_request"];

pub(super) const SHARE: Route = Route {
    method: Method::Post,
    path: "/v1/share/{bucket}/{name}",
    action: Action::BlobShare,
    summary: "Returns a presigned S3 URL that downloads a blob. It is signed with the user's oldest access key.",
    parameters: &[
        BUCKET,
        BLOB,
        route::parameter("expires", Location::Query, "string", "The validity, from `1s` to `7d`; by default `1h`."),
        route::parameter(
            "endpoint",
            Location::Query,
            "string",
            "The S3 API as the recipient reaches it: scheme, host and port. By default, this request's host with the S3 port.",
        ),
    ],
    statuses: &[
        (
            200,
            "`{\"url\": …, \"key\": …, \"expires\": …}`: the URL, the access key's ID, and a Unix time in milliseconds.",
        ),
        (409, "The user has no access key, or the server has no S3 port."),
    ],
    ..ROW
};

/// The presigned URL that a request asks for.
struct ShareRequest {
    bucket: String,
    name: String,
    seconds: u64,
    endpoint: Option<Endpoint>,
}

/// The address of the S3 API.
struct Endpoint {
    scheme: &'static str,
    /// As clients send it in `Host`: in lowercase, and without a default port.
    host: String,
}

/// POST /v1/share/{bucket}/{name}
pub async fn create(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let share = match ShareRequest::of(found, ctx) {
        Ok(share) => share,
        Err(message) => {
            refuse(ctx.response, 400, &message);
            return Ok(());
        }
    };
    // A download runs the same command.
    ctx.arguments.begin(b"BLOB").add(b"OPEN").add(share.bucket.as_bytes()).add(share.name.as_bytes());
    ctx.execute().await?;
    let Some(own_endpoint) = Endpoint::of_server(ctx) else {
        refuse(ctx.response, 409, "share links need the S3 API; set s3-port or s3-tls-port");
        return Ok(());
    };
    let Some((id, secret)) = access_key(ctx).await? else {
        refuse(ctx.response, 409, "share links need an access key of this user; `larder keys add USER` creates one");
        return Ok(());
    };
    let now = jiff::Timestamp::from_microsecond(clients::wall_us()).unwrap_or_default();
    let url = share.presign(share.endpoint.as_ref().unwrap_or(&own_endpoint), (&id, &secret), now);
    let expires = (now.as_second().unsigned_abs() + share.seconds) * 1000;
    let body = json!({"url": url, "key": String::from_utf8_lossy(&id), "expires": expires});
    ctx.response.header("content-type", "application/json").body().extend_from_slice(body.to_string().as_bytes());
    Ok(())
}

/// The ID and the secret of the user's oldest access key that is not suspended.
async fn access_key(ctx: &mut RequestContext<'_>) -> Result<Option<(Vec<u8>, Vec<u8>)>, CallError> {
    let mut executor = Executor::privileged(ctx.executor.server(), DbId(0));
    executor.set_resident(ctx.executor.is_resident());
    let user = Value::Bulk(ctx.executor.session().user.name().into());
    let listed = executor.query(&[b"ACCESSKEY", b"LIST"]).await?;
    let own = listed.elements().iter().filter_map(|key| match key.elements() {
        [id, owner, created] if *owner == user => Some((created.integer(), id.as_bytes()?)),
        _ => None,
    });
    let mut own: Vec<(i64, &[u8])> = own.collect();
    own.sort_unstable();
    for (_, id) in own {
        if let [owner, secret] = executor.query(&[b"ACCESSKEY", b"GET", id]).await?.elements()
            && *owner == user
        {
            executor.wait_committed().await.map_err(|_| End::Io)?;
            return Ok(secret.as_bytes().map(|secret| (id.to_vec(), secret.to_vec())));
        }
    }
    Ok(None)
}

impl Endpoint {
    /// Parses a URL without a path.
    fn parse(url: &str) -> Option<Endpoint> {
        let url = url.trim_end_matches('/').to_ascii_lowercase();
        let (scheme, host) = url.split_once("://")?;
        let (scheme, default_port) =
            [("http", ":80"), ("https", ":443")].into_iter().find(|known| known.0 == scheme)?;
        let host = host.strip_suffix(default_port).unwrap_or(host);
        super::openapi::is_host(host).then(|| Endpoint { scheme, host: host.to_owned() })
    }

    /// The host of the request with this node's S3 port, preferably that for TLS. `None` if there is no such port.
    fn of_server(ctx: &RequestContext<'_>) -> Option<Endpoint> {
        [("https", Port::S3Tls), ("http", Port::S3)].into_iter().find_map(|(scheme, port)| {
            let port = Some(ctx.executor.server().settings.number(port.setting())).filter(|port| *port != 0)?;
            let with_host = |host| Endpoint::parse(&format!("{scheme}://{host}:{port}"));
            with_host(ctx.request.host_name()).or_else(|| with_host("localhost"))
        })
    }
}

impl ShareRequest {
    fn of(found: RouteMatch, ctx: &RequestContext<'_>) -> Result<ShareRequest, BadRequest> {
        let part = |index| -> Result<String, BadRequest> {
            let mut decoded = Vec::new();
            percent_decode(found.capture(ctx.request.path, index), &mut decoded)
                .ok_or_else(|| format!("the path {INVALID_ESCAPE}"))?;
            String::from_utf8(decoded).map_err(|_| "the S3 API needs a name in UTF-8".to_owned())
        };
        let seconds =
            parameter(ctx, "expires")?.map_or(Some(SECONDS_DEFAULT), |text| Some(milliseconds(&text)? / 1000));
        let seconds = seconds.filter(|seconds| (1..=SECONDS_MAX).contains(seconds));
        let endpoint = parameter(ctx, "endpoint")?.map(|url| {
            let endpoint = str::from_utf8(&url).ok().and_then(Endpoint::parse);
            endpoint.ok_or("endpoint is a URL without a path, such as https://s3.example.com")
        });
        Ok(ShareRequest {
            bucket: part(0)?,
            name: part(1)?,
            seconds: seconds.ok_or("expires is a time from 1s to 7d")?,
            endpoint: endpoint.transpose()?,
        })
    }

    fn presign(
        &self,
        Endpoint { scheme, host }: &Endpoint,
        (id, secret): (&[u8], &[u8]),
        now: jiff::Timestamp,
    ) -> String {
        let segments: Vec<String> =
            self.name.split('/').map(|one| utf8_percent_encode(one, ESCAPED).to_string()).collect();
        let path = format!("/{}/{}", self.bucket, segments.join("/"));
        let (date, time) = (now.strftime("%Y%m%d").to_string(), now.strftime("%Y%m%dT%H%M%SZ").to_string());
        let scope = format!("{date}/{}", SCOPE.join("/"));
        let query = format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}%2F{}&X-Amz-Date={time}&X-Amz-Expires={}&X-Amz-SignedHeaders=host",
            percent_encode(id, ESCAPED),
            utf8_percent_encode(&scope, ESCAPED),
            self.seconds,
        );
        let request = format!("GET\n{path}\n{query}\nhost:{host}\n\nhost\nUNSIGNED-PAYLOAD");
        let hash = hex(digest::digest(&digest::SHA256, request.as_bytes()).as_ref());
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}");
        // Each HMAC is the key of the next one.
        let texts = [date.as_str()].into_iter().chain(SCOPE).chain([signed.as_str()]);
        let signature = texts.fold([b"AWS4", secret].concat(), |key, text| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        });
        // Browsers resolve dot segments. They leave escaped slashes alone, and the signature covers the decoded path.
        let has_dots = segments.iter().any(|segment| segment == "." || segment == "..");
        let path = if has_dots { format!("/{}%2F{}", self.bucket, segments.join("%2F")) } else { path };
        format!("{scheme}://{host}{path}?{query}&X-Amz-Signature={}", hex(&signature))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to memory cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}
