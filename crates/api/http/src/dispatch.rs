//! Dispatches each request to an API. `lib.rs` describes how to add one.
//!
//! ```text
//! cross-site check ─► /v1 ─► reset ─► management API ─► the extension's APIs ─► status page, console ─► 404
//! ```
//!
//! Invariant: no API imports this file. What they share is in `context.rs`.

use crate::context::{Admission, RequestContext, has_v1, is_v1};
use crate::cross_site::{self, NonBrowser};
use crate::extension::{Extension, Handler};
use crate::incoming::Incoming;
use crate::options::{self, HeaderOption};
use crate::problem::{refuse, refuse_error};
use crate::request::Method;
use crate::{console, rabbitmq, reset, v1};
use config::Port;
use service::executor::{CallError, OrEnded};
use service::socket::End;
use std::pin::pin;
use std::sync::Arc;

/// The API that handles a request.
#[derive(Clone, Copy, Debug)]
pub enum Api {
    /// The native API, and the route that it has found.
    V1(v1::RouteMatch),
    /// RabbitMQ's management API.
    Management,
    /// An API of the [`Extension`].
    Extension,
}

impl Api {
    /// Whether the body is JSON that is converted to arguments.
    pub fn parses_json(self) -> bool {
        match self {
            Api::V1(found) => found.route().body == Some("application/json"),
            Api::Management => true,
            Api::Extension => false,
        }
    }
}

/// Passes the requests of one connection to their APIs.
pub struct Dispatcher {
    extension: Arc<dyn Extension>,
    /// `None` until a request needs it.
    handler: Option<Box<dyn Handler>>,
    /// What is known about the headers of the previous request.
    non_browser: NonBrowser,
}

impl Dispatcher {
    /// The dispatcher of a new connection.
    pub fn new(extension: Arc<dyn Extension>) -> Dispatcher {
        Dispatcher { extension, handler: None, non_browser: NonBrowser::default() }
    }

    /// The APIs outside this crate.
    pub fn extension(&self) -> &dyn Extension {
        &*self.extension
    }

    fn handler(&mut self) -> &mut dyn Handler {
        &mut **self.handler.get_or_insert_with(|| self.extension.handler())
    }

    /// Decides whether to accept a request, before its body is received.
    ///
    /// # Errors
    /// The connection must end.
    #[inline]
    pub async fn admit(&mut self, ctx: &mut RequestContext<'_>) -> Result<Admission<Api>, End> {
        let admitted = pin!(self.choose(ctx)).await.or_ended()?;
        Ok(admitted.unwrap_or_else(|error| {
            refuse_error(ctx.response, &error);
            Admission::No
        }))
    }

    #[inline]
    async fn choose(&mut self, ctx: &mut RequestContext<'_>) -> Result<Admission<Api>, CallError> {
        if cross_site::refuses(ctx, &mut self.non_browser, &*self.extension) {
            return Ok(Admission::No);
        }
        if is_v1(ctx.port, ctx.request.path) {
            return Ok(v1::admit(ctx).await?.map(Api::V1));
        }
        if refuses_options(ctx, &*self.extension) {
            return Ok(Admission::No);
        }
        if reset::is_requested(ctx) {
            return Box::pin(reset::serve(ctx)).await.map(|()| Admission::No);
        }
        if ctx.port == Port::AmqpHttp {
            return Ok(Box::pin(rabbitmq::admit(ctx)).await?.map(|()| Api::Management));
        }
        if let Some(admission) = self.handler().admit(ctx).await? {
            return Ok(admission.map(|()| Api::Extension));
        }
        serve_page(ctx);
        Ok(Admission::No)
    }

    /// Handles a request whose body has arrived.
    ///
    /// # Errors
    /// The connection must end.
    #[inline]
    pub async fn handle(&mut self, api: Api, ctx: &mut RequestContext<'_>) -> Result<(), End> {
        let handled = match api {
            // Pinned in place, because `await` alone would move the future twice.
            Api::V1(found) => pin!(v1::handle(found, ctx)).await,
            Api::Management => Box::pin(rabbitmq::handle(ctx)).await,
            Api::Extension => self.handler().handle(ctx).await,
        };
        if let Err(error) = handled.or_ended()? {
            refuse_error(ctx.response, &error);
        }
        Ok(())
    }

    /// Handles a request that receives its body in parts.
    ///
    /// # Errors
    /// The connection must end.
    pub async fn receive(&mut self, ctx: &mut RequestContext<'_>, incoming: &mut Incoming) -> Result<(), End> {
        let received = if is_v1(ctx.port, ctx.request.path) {
            v1::receive(ctx, incoming).await
        } else {
            self.handler().receive(ctx, incoming).await
        };
        if let Err(error) = received.or_ended()? {
            refuse_error(ctx.response, &error);
        }
        Ok(())
    }
}

/// Refuses a conditional or partial write outside `/v1`. The other APIs have neither, and would replace or delete the
/// whole value. Returns whether the request was refused.
fn refuses_options(ctx: &mut RequestContext<'_>, extension: &dyn Extension) -> bool {
    let request = ctx.request;
    let is_write =
        || !matches!(request.method, Method::Get | Method::Head) || cross_site::changes_by_get(ctx, extension);
    let is_unsupported = |(option, _, value): &(HeaderOption, &[u8], &[u8])| match option {
        HeaderOption::IfNoneMatch if *value == b"*" && extension.only_creates(ctx.port, request) => false,
        HeaderOption::IfMatch
        | HeaderOption::IfNoneMatch
        | HeaderOption::IfUnmodifiedSince
        | HeaderOption::ContentRange => is_write(),
        _ => false,
    };
    let Some((_, name, _)) = options::of(request).find(is_unsupported) else { return false };
    refuse(ctx.response, 400, &format!("this API does not support {}", String::from_utf8_lossy(name)));
    true
}

/// Responds to a request that no API has taken: with the status page, a file of the console, a redirect or 404.
fn serve_page(ctx: &mut RequestContext<'_>) {
    let path = ctx.request.path;
    if path == "/status.html" {
        ctx.response.header("Content-Type", "text/plain").body().extend_from_slice(b"ok\n");
        return;
    }
    if has_v1(ctx.port) && console::try_serve(ctx) {
        return;
    }
    if path == "/" && has_v1(ctx.port) {
        ctx.response.status(307).header("Location", "/v1/docs").header("Content-Type", "text/plain");
        ctx.response.body().extend_from_slice(b"Larder. /v1/docs describes the HTTP API.\n");
        return;
    }
    // Any path can be a key of the JSON store.
    let hint = match ctx.executor.server().settings.number(Port::Json.setting()) {
        _ if !has_v1(ctx.port) => String::new(),
        0 => ". The JSON store needs a port of its own: start the server with --json-port".to_owned(),
        port => format!(". The JSON store is on port {port} (--json-port)"),
    };
    refuse(ctx.response, 404, &format!("nothing is here; the API begins with /v1/{hint}"));
}
