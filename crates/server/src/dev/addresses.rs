//! Prints the addresses and the credentials of the nodes: for people, as JSON, or as environment variables.
//!
//! Invariant: the output is written at once, when all nodes are ready. So a program that reads a line can connect.

use super::args::Format;
use super::directory::Directory;
use super::plan::{NodePlan, Plan};
use crate::serve::READY;
use config::Port;
use serde_json::{Map, Value as Json, json};
use std::fmt::Write as _;
use std::io::{self, Write};
use std::net::SocketAddr;

/// The ID and the secret of the access key that is printed.
const ACCESS_KEY: &str = "minioadmin";
const REGION: &str = "us-east-1";
/// With these variables, some AWS clients would prefer a profile to the printed key, send the token of another key, or ignore
/// the printed endpoint.
const OVERRIDING_VARIABLES: [&str; 6] = [
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_CREDENTIAL_EXPIRATION",
    "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
];

/// How a port is reported.
struct Service {
    port: Port,
    label: &'static str,
    /// Its name in JSON.
    name: &'static str,
    /// The part of its URL before the host.
    scheme: &'static str,
    variables: &'static [&'static str],
}

#[rustfmt::skip]
const SERVICES: [Service; 5] = [
    Service { port: Port::Resp, label: "Redis", name: "redis", scheme: "redis://", variables: &["REDIS_URL"] },
    Service { port: Port::Http, label: "Console, HTTP API", name: "http", scheme: "http://", variables: &["LARDER_HTTP_URL"] },
    Service { port: Port::Amqp, label: "AMQP", name: "amqp", scheme: "amqp://guest:guest@", variables: &["AMQP_URL"] },
    Service { port: Port::AmqpHttp, label: "AMQP management", name: "management", scheme: "http://guest:guest@", variables: &["AMQP_MANAGEMENT_URL"] },
    // Older clients read only the second variable, and newer ones prefer the first.
    Service { port: Port::S3, label: "S3", name: "s3", scheme: "http://", variables: &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"] },
];

pub(super) struct Addresses<'a> {
    plan: &'a Plan,
    directory: &'a Directory,
    process_ids: Vec<u32>,
}

impl<'a> Addresses<'a> {
    pub fn new(plan: &'a Plan, directory: &'a Directory, process_ids: Vec<u32>) -> Addresses<'a> {
        Addresses { plan, directory, process_ids }
    }

    /// The open services of a node, each with its port and its URL.
    fn services(&self, node: &NodePlan) -> Vec<(&'static Service, u16, String)> {
        let describe = |service: &'static Service| {
            let port = node.port(service.port)?;
            Some((service, port, format!("{}{}", service.scheme, SocketAddr::new(self.plan.host, port))))
        };
        SERVICES.iter().filter_map(describe).collect()
    }

    /// The variables with which clients find the first node.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = Vec::new();
        for (service, port, url) in self.services(&self.plan.nodes[0]) {
            variables.extend(service.variables.iter().map(|name| (*name, url.clone())));
            match service.port {
                Port::Resp => variables.push(("LARDER_PORT", port.to_string())),
                Port::S3 => variables.extend([
                    ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
                    ("AWS_SECRET_ACCESS_KEY", ACCESS_KEY.to_owned()),
                    ("AWS_REGION", REGION.to_owned()),
                    ("AWS_DEFAULT_REGION", REGION.to_owned()),
                ]),
                _ => {}
            }
        }
        variables
    }

    /// The variables that clients must not have, because they would override [`Self::variables`].
    pub fn unset_variables(&self) -> &'static [&'static str] {
        if self.plan.nodes[0].port(Port::S3).is_some() { &OVERRIDING_VARIABLES } else { &[] }
    }

    pub fn print(&self, format: Format, out: &mut dyn Write) -> io::Result<()> {
        let text = match format {
            Format::Text => self.text(),
            Format::Json => format!("{}\n", self.json()),
            Format::Env => {
                self.variables().iter().fold(String::new(), |text, (name, value)| text + name + "=" + value + "\n")
            }
        };
        out.write_all(text.as_bytes())?;
        out.flush()
    }

    fn json(&self) -> Json {
        let describe = |(node, process_id): (&NodePlan, &u32)| {
            let mut fields = json!({"pid": process_id});
            for (service, port, url) in self.services(node) {
                fields[format!("{}_port", service.name)] = port.into();
                fields[format!("{}_url", service.name)] = url.into();
            }
            fields
        };
        let nodes: Vec<Json> = self.plan.nodes.iter().zip(&self.process_ids).map(describe).collect();
        let variables: Map<String, Json> =
            self.variables().into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
        let mut all = nodes[0].clone();
        for (name, value) in [
            ("pid", json!(std::process::id())),
            ("host", json!(self.plan.host.to_string())),
            ("data_dir", json!(self.directory.path().to_string_lossy())),
            ("access_key", json!(ACCESS_KEY)),
            ("secret_key", json!(ACCESS_KEY)),
            ("region", json!(REGION)),
            ("env", variables.into()),
            ("unset_env", json!(self.unset_variables())),
            ("nodes", nodes.into()),
        ] {
            all[name] = value;
        }
        all
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for (node, process_id) in self.plan.nodes.iter().zip(&self.process_ids) {
            if 1 < self.plan.nodes.len() {
                _ = writeln!(text, "Node {}, process {process_id}", node.number());
            }
            for (service, port, url) in self.services(node) {
                let remark = match service.port {
                    Port::Resp => format!("larder cli -p {port}"),
                    Port::S3 => format!("access key and secret: {ACCESS_KEY}"),
                    _ => String::new(),
                };
                _ = writeln!(text, "{}", format!("  {:<19}{url:<25}  {remark}", service.label).trim_end());
            }
            text.push('\n');
        }
        let fate = if self.directory.is_temporary() { "is deleted at the end; --data-dir keeps it" } else { "is kept" };
        _ = writeln!(text, "The data in {} {fate}.\n{READY}. Ctrl-C stops.", self.directory.path().display());
        text
    }
}
