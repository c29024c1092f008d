//! Decides which part of each policy is imported.
//!
//! Only the matching policy with the highest priority applies, so leaving one out would give its queues to another. A
//! policy is therefore imported without the keys that are refused, even if none remains. If it cannot be imported at all,
//! the policies below it in its virtual host lose the keys that discard messages.

use super::access_of;
use super::file::{Report, items};
use super::import::required;
use crate::rabbitmq::Context;
use crate::rabbitmq::write::{Body, name_of, priority_of, rule_of, wrong_type};
use api_amqp::broker::Vhost;
use api_amqp::changes::{self, Changes};
use api_amqp::pattern::MatchBudget;
use api_amqp::refusal::{MethodError, Refusal};
use api_amqp::validation::{require_policy_features, set_policy};
use serde_json::{Value as Json, json};
use service::executor::root;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The keys that make a queue discard messages.
const DISCARDING: [&str; 5] = ["message-ttl", "expires", "max-length", "max-length-bytes", "delivery-limit"];

/// Imports the policies of a file, which must come in the order of descending priority.
pub struct Policies<'f> {
    /// The names of the file's queues and exchanges, by the field `vhost`. They are declared after the policies.
    names: BTreeMap<Option<&'f str>, Vec<&'f str>>,
    budget: MatchBudget,
    /// By virtual host, the first policy for queues that was left out.
    missing: BTreeMap<String, &'f Json>,
}

impl<'f> Policies<'f> {
    /// Begins the import of a file's policies.
    pub fn new(file: &'f Json) -> Policies<'f> {
        let mut names: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
        for item in items(file, "queues").iter().chain(items(file, "exchanges")) {
            names.entry(item["vhost"].as_str()).or_default().extend(item["name"].as_str());
        }
        Policies { names, budget: MatchBudget::default(), missing: BTreeMap::new() }
    }

    /// Imports one policy, and lists the keys that it loses.
    pub async fn import(
        &mut self,
        ctx: &mut Context<'_>,
        vhost: &Arc<Vhost>,
        item: &'f Json,
        report: &mut Report,
    ) -> Result<(), MethodError> {
        let access = access_of(ctx, root(), vhost);
        let mut changes = changes::begin(ctx.broker, vhost).await;
        let above = self.missing.get(&vhost.name).copied().filter(|other| priority_of(item) < priority_of(other));
        let (mut reduced, mut lost) = (item.clone(), Vec::new());
        if let Some(definition) = reduced["definition"].as_object_mut() {
            definition.retain(|key, _| {
                let problem = match above {
                    Some(other) if DISCARDING.contains(&key.as_str()) => {
                        Some(format!("it could affect the queues of the skipped policy {}", other["name"]))
                    }
                    _ => validate_key(&changes, &item["definition"], key).err().map(|refusal| refusal.text),
                };
                lost.extend(problem.as_ref().map(|problem| format!("it was imported without '{key}': {problem}")));
                problem.is_none()
            });
        }
        let result: Result<bool, MethodError> = async {
            let name = Some(required(item, "name")?).filter(|name| !name.is_empty());
            let name = name_of(name.ok_or_else(|| wrong_type("name", "given"))?);
            let policy = rule_of(&Body::of(reduced)?)?;
            let names = self.names.get(&item["vhost"].as_str()).map_or(&[][..], Vec::as_slice);
            policy.ensure_affordable(names, &mut self.budget)?;
            set_policy(&access, &mut changes, &name, policy, &mut self.budget).await
        }
        .await;
        if result.is_err() && !matches!(item["apply-to"].as_str(), Some("exchanges" | "streams")) {
            self.missing.entry(vhost.name.clone()).or_insert(item);
        }
        result?;
        for reason in lost {
            report.skip("policies", item, reason);
        }
        ctx.executor.depend_on(changes.token());
        Ok(())
    }
}

/// Refuses a key of a definition if it is unknown, has an invalid value, or needs a feature that is not enabled.
fn validate_key(changes: &Changes<'_>, definition: &Json, key: &str) -> Result<(), Refusal> {
    let mut alone = json!({key: definition[key]});
    if key == "dead-letter-routing-key" && !definition["dead-letter-exchange"].is_null() {
        alone["dead-letter-exchange"] = definition["dead-letter-exchange"].clone();
    }
    require_policy_features(changes, &rule_of(&Body::of(json!({"pattern": "", "definition": alone}))?)?)
}
