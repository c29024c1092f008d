//! Imports `definitions.json`. It adds to what exists, and can be repeated.
//!
//! A file with the wrong structure changes nothing. An item that is refused is listed in the response and in the log, and
//! the others are imported. A failure of the server, such as a full disk, ends the import.

use super::file::{Report, SERVER, TOPOLOGY, items, validate};
use super::policies::Policies;
use super::{access_of, users};
use crate::rabbitmq::shards::{self, Place};
use crate::rabbitmq::vhosts::{database_of, metadata_of, set_default_queue_type, validate_options};
use crate::rabbitmq::write::{
    Body, Changed, bind, name_of, priority_of, put_exchange, put_queue, target_of, wrong_type,
};
use crate::rabbitmq::{Answer, Context};
use api_amqp::broker::Vhost;
use api_amqp::changes;
use api_amqp::refusal::{MethodError, Refusal};
use api_amqp::topology::Binding;
use api_amqp::topology::version::RabbitmqVersion;
use base::DbId;
use config::redact::UserData;
use serde_json::{Value as Json, json};
use service::executor::root;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const VERSION_NOTICE: &str = "the file is from RabbitMQ 4; set `amqp-rabbitmq-version 4`, or quorum queues have no default delivery limit and no priorities";

/// Counts an item, or lists it if it was refused.
fn record(
    report: &mut Report,
    section: &'static str,
    item: &Json,
    result: Result<(), MethodError>,
) -> Result<(), MethodError> {
    match result {
        Ok(()) => report.count(section),
        Err(MethodError::Refused(refusal)) => report.skip(section, item, refusal.text),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Logs what was skipped, because `rabbitmqadmin` does not show the response.
pub fn log_skipped(report: &Report) {
    for entry in &report.skipped {
        tracing::warn!("definitions: not imported: {}", UserData(entry));
    }
}

/// A field that must be a string.
pub fn required<'i>(item: &'i Json, field: &str) -> Result<&'i str, Refusal> {
    item[field].as_str().ok_or_else(|| wrong_type(field, "a string"))
}

/// The virtual hosts that the items of a file can name.
pub struct Hosts {
    /// Those of the file that could not be created as it describes them.
    refused: BTreeSet<String>,
    /// Those in other shards.
    remote: BTreeMap<String, Arc<Vhost>>,
}

impl Hosts {
    /// The virtual host in the field `vhost` of an item.
    pub fn of(&self, ctx: &Context<'_>, item: &Json) -> Result<Arc<Vhost>, Refusal> {
        let name = required(item, "vhost")?;
        let vhost = ctx.broker.vhost(name.as_bytes()).or_else(|| self.remote.get(name).cloned());
        let vhost = vhost.filter(|_| !self.refused.contains(name));
        vhost.ok_or_else(|| Refusal::not_found(format_args!("no vhost '{name}'")))
    }
}

/// Imports the request's body into one virtual host, or into those that its items name.
pub async fn import(ctx: &mut Context<'_>, only: Option<&str>) -> Result<Changed, MethodError> {
    let target = only.map(|name| ctx.broker.vhost(name.as_bytes()));
    if matches!(target, Some(None)) {
        return Ok(Changed::Missing);
    }
    let (target, mut file) = (target.flatten(), Body::read(ctx.body)?.json);
    let sections = validate(&file).map_err(Refusal::precondition_failed)?;
    let (mut report, mut hosts) = (Report::default(), Hosts { refused: BTreeSet::new(), remote: BTreeMap::new() });
    for section in sections.keys().filter(|section| !TOPOLOGY.contains(&section.as_str())) {
        let reason = match (SERVER.contains(&section.as_str()), &target) {
            (true, None) => continue,
            (true, Some(_)) => "it is not part of a virtual host",
            (false, _) => "Larder has no equivalent",
        };
        // Every file has this global parameter, and it describes nothing.
        for item in items(&file, section).iter().filter(|item| item["name"] != "internal_cluster_id") {
            report.skip(section, item, reason);
        }
    }
    let is_main = ctx.broker.server().shard() == 0;
    if target.is_none() {
        if is_main
            && ctx.broker.databases() != u16::MAX
            && let Err(answer) = import_detached(ctx, &mut file, &mut hosts, &mut report).await
        {
            return Ok(Changed::Responded(answer));
        }
        import_vhosts(ctx, &file, &mut hosts, &mut report).await?;
        list_aliases(ctx, &file, &hosts, &mut report);
    }
    let mut policies = Policies::new(&file);
    for section in TOPOLOGY {
        let mut ordered: Vec<&Json> = items(&file, section).iter().collect();
        if section == "policies" {
            ordered.sort_by_key(|item| Reverse(priority_of(item)));
        }
        for item in ordered {
            let result = match target.clone().map_or_else(|| hosts.of(ctx, item), Ok) {
                Ok(vhost) if section == "policies" => policies.import(ctx, &vhost, item, &mut report).await,
                Ok(vhost) => import_item(ctx, &vhost, section, item).await,
                Err(refusal) => Err(refusal.into()),
            };
            record(&mut report, section, item, result)?;
        }
    }
    let stored = if target.is_none() { users::import(ctx, &file, &hosts, &mut report).await? } else { Json::Null };
    log_skipped(&report);
    let mut answer = json!({"imported": report.imported, "skipped": report.skipped, "users": stored});
    let is_of_version_4 = file["rabbitmq_version"].as_str().is_some_and(|version| version.starts_with("4."));
    if is_of_version_4 && RabbitmqVersion::of(ctx.broker.server()) == RabbitmqVersion::Three {
        tracing::warn!("definitions: {VERSION_NOTICE}");
        answer["notice"] = VERSION_NOTICE.into();
    }
    if !is_main && target.is_none() {
        answer["refused"] = json!(hosts.refused);
    }
    Ok(Changed::Answered(answer))
}

/// The virtual host that an item of a section is or belongs to.
fn host_of<'i>(section: &str, item: &'i Json) -> Option<&'i str> {
    item[if section == "vhosts" { "name" } else { "vhost" }].as_str()
}

/// Has other shards import their virtual hosts, and removes these from the file. Their permissions stay, because shard 0 has
/// the users.
async fn import_detached(
    ctx: &mut Context<'_>,
    file: &mut Json,
    hosts: &mut Hosts,
    report: &mut Report,
) -> Result<(), Answer> {
    // Each name, with the database in which the file would create it.
    let mut names = BTreeMap::new();
    for section in SERVER.iter().chain(&TOPOLOGY) {
        for (item, name) in items(file, section).iter().filter_map(|item| Some((item, host_of(section, item)?))) {
            let new_in = (*section == "vhosts").then(|| database_of(item).ok().flatten().unwrap_or(DbId(0)));
            names.entry(name.to_owned()).or_insert(new_in);
        }
    }
    let mut places = BTreeMap::new();
    for (name, new_in) in names {
        places.insert(name.clone(), shards::place_of(ctx.broker, &name, new_in).await?);
    }
    let mut parts: BTreeMap<DbId, BTreeMap<&str, Vec<Json>>> = BTreeMap::new();
    for section in TOPOLOGY.into_iter().chain(["vhosts"]) {
        let Some(all) = file.get_mut(section).and_then(Json::as_array_mut) else { continue };
        for item in std::mem::take(all) {
            match host_of(section, &item).and_then(|name| places.get(name)) {
                Some(Place::Detached(db)) => parts.entry(*db).or_default().entry(section).or_default().push(item),
                Some(Place::Spread(reason)) => report.skip(section, &item, reason),
                Some(Place::Here) | None => all.push(item),
            }
        }
    }
    for (db, part) in parts {
        let answer = shards::ask(ctx, db, json!(part).to_string().as_bytes()).await;
        if answer.status != 200 {
            return Err(answer);
        }
        for section in part.into_keys() {
            if let Some(count) = answer.body["imported"][section].as_u64() {
                *report.imported.entry(section).or_default() += count;
            }
        }
        report.skipped.extend_from_slice(items(&answer.body, "skipped"));
        hosts.refused.extend(items(&answer.body, "refused").iter().filter_map(Json::as_str).map(str::to_owned));
    }
    for (name, place) in places {
        if let Place::Detached(db) = place {
            hosts.remote.insert(name.clone(), Vhost::remote(&name, db));
        }
    }
    Ok(())
}

async fn import_vhosts(
    ctx: &mut Context<'_>,
    file: &Json,
    hosts: &mut Hosts,
    report: &mut Report,
) -> Result<(), MethodError> {
    // In RabbitMQ, `3` and `/3` are two virtual hosts. They must not become one, and the usual name is preferred.
    let mut names_by_host = BTreeMap::new();
    for name in items(file, "vhosts").iter().filter_map(|item| item["name"].as_str()) {
        let numbered = ctx.broker.vhost(name.as_bytes()).filter(|vhost| !vhost.is_named() && vhost.name == name);
        names_by_host.extend(numbered.map(|vhost| (vhost.db.0, name)));
    }
    for item in items(file, "vhosts") {
        let result = async {
            let name = required(item, "name")?;
            let numbered = ctx.broker.vhost(name.as_bytes()).filter(|vhost| !vhost.is_named());
            if let Some(other) = numbered.as_ref().map(|vhost| *names_by_host.entry(vhost.db.0).or_insert(name))
                && other != name
            {
                return Err(Refusal::precondition_failed(format_args!("it is the same database as '{other}'")).into());
            }
            let metadata = metadata_of(item)?.filter(|_| numbered.is_none());
            let put = ctx.broker.put_vhost(name, database_of(item)?, metadata).await?;
            ctx.executor.depend_on(put.token);
            match set_default_queue_type(ctx, &put.vhost, item).await {
                Err(MethodError::Refused(refusal)) => {
                    report.skip("vhosts", item, format_args!("it was created without an option: {}", refusal.text));
                    Ok(())
                }
                result => result,
            }
        };
        let result = result.await;
        if result.is_err() {
            hosts.refused.extend(item["name"].as_str().map(str::to_owned));
        } else if let Err(refusal) = Body::of(item.clone()).and_then(|body| validate_options(&body)) {
            report.skip("vhosts", item, format_args!("it was created without an option: {}", refusal.text));
        } else if item["limits"].as_array().is_some_and(|limits| !limits.is_empty()) {
            report.skip("vhosts", item, "it was created without its limits");
        }
        record(report, "vhosts", item, result)?;
    }
    Ok(())
}

/// Lists the names in the file that stand for a virtual host with another name, such as `0` for `/`.
fn list_aliases(ctx: &Context<'_>, file: &Json, hosts: &Hosts, report: &mut Report) {
    let used = TOPOLOGY.iter().chain(&SERVER);
    let used = used.flat_map(|section| items(file, section).iter().filter_map(move |item| host_of(section, item)));
    for name in used.filter(|name| !hosts.refused.contains(*name)).collect::<BTreeSet<_>>() {
        if let Some(vhost) = ctx.broker.vhost(name.as_bytes()).filter(|vhost| vhost.name != name) {
            let reason = format!("it is another name of '{}', which received its contents and permissions", vhost.name);
            report.skip("vhosts", &json!({"name": name}), reason);
        }
    }
}

async fn import_item(ctx: &mut Context<'_>, vhost: &Arc<Vhost>, section: &str, item: &Json) -> Result<(), MethodError> {
    let (access, body) = (access_of(ctx, root(), vhost), Body::of(item.clone())?);
    let name = || {
        required(item, "name")
            .and_then(|name| if name.is_empty() { Err(wrong_type("name", "given")) } else { Ok(name) })
    };
    let mut changes = changes::begin(ctx.broker, vhost).await;
    match section {
        "exchanges" => _ = put_exchange(&access, &mut changes, name()?, &body).await?,
        "queues" => _ = put_queue(&access, &mut changes, &name_of(name()?), &body).await?,
        _ => {
            let kind = match required(item, "destination_type")? {
                "queue" => "q",
                "exchange" => "e",
                _ => return Err(wrong_type("destination_type", "queue or exchange").into()),
            };
            let binding = Binding {
                key: name_of(body.text("routing_key")?.unwrap_or_default()),
                target: target_of(kind, required(item, "destination")?),
                arguments: body.arguments.clone().into(),
            };
            let bound = bind(&access, &mut changes, required(item, "source")?, binding).await?;
            bound.ok_or_else(|| Refusal::not_found("its source or its destination does not exist"))?;
        }
    }
    ctx.executor.depend_on(changes.token());
    Ok(())
}
