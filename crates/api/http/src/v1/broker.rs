//! The routes for what only AMQP has: declarations, publishing to an exchange, and the properties of a message.
//!
//! Deliberately not here: virtual hosts, permissions and shards (`rabbitmq/native.rs`).

use super::parameters::JOB;
use super::route::{Action, Location, Route, parameter};
use super::routes::ROW;
use super::routing::RouteMatch;
use crate::context::RequestContext;
use crate::problem::refuse;
use crate::rabbitmq::describe_envelope;
use crate::request::Method;
use api_amqp::management::first_of_reply;
use service::executor::CallError;
use values::queue::parse_id;
use wire::http::percent_decode;

pub(super) const TOPOLOGY: Route = Route {
    path: "/v1/topology",
    action: Action::Topology,
    summary: "Returns the AMQP virtual hosts of a database, with the declarations and consumers that the user may see.",
    parameters: &[parameter(
        "lists",
        Location::Query,
        "string",
        "The lists to return, separated by commas; by default `queues,exchanges,bindings,consumers`.",
    )],
    statuses: &[(200, "A list of virtual hosts. Their lists have the field names of RabbitMQ's management API.")],
    ..ROW
};

pub(super) const PUBLISH: Route = Route {
    method: Method::Post,
    path: "/v1/messages",
    action: Action::MessagePublish,
    summary: "Publishes an AMQP message. The body is that of `publish` in RabbitMQ's management API.",
    parameters: &[
        parameter("vhost", Location::Query, "string", "A virtual host in the database; by default the numbered one."),
        parameter("exchange", Location::Query, "string", "The exchange; by default the default exchange."),
    ],
    body: Some("application/json"),
    statuses: &[(200, "`{\"routed\": true}`, or `false` if no queue has received the message.")],
    ..ROW
};

pub(super) const ENVELOPE: Route = Route {
    path: "/v1/jobs/{id}/properties",
    action: Action::JobProperties,
    summary: "Returns the exchange, routing key, properties and headers that an AMQP consumer would receive with a job.",
    parameters: &[JOB],
    statuses: &[(200, "`{\"exchange\": …, \"routing_key\": …, \"properties\": {…}}`. The job stays as it is.")],
    ..ROW
};

/// GET /v1/jobs/{id}/properties
pub async fn properties(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let mut id = Vec::new();
    let Some((_, queue)) = percent_decode(found.capture(ctx.request.path, 0), &mut id).and_then(|()| parse_id(&id))
    else {
        refuse(ctx.response, 400, "this is not a job ID");
        return Ok(());
    };
    ctx.arguments.begin(b"AMQP").add(b"READ").add(queue).add(&id);
    let reply = ctx.execute().await?;
    match first_of_reply(&ctx.executor.replies()[reply]) {
        Some(message) => {
            let body = ctx.response.header("content-type", "application/json").body();
            body.extend_from_slice(describe_envelope(&message).to_string().as_bytes());
        }
        None => _ = refuse(ctx.response, 404, "there is no such job"),
    }
    Ok(())
}
