//! Bucket notifications over S3: converts their configuration between XML and the stored JSON.
//!
//! It also reports reads, for MinIO's events `s3:ObjectAccessed:*`.
//!
//! Deliberately not here: the events, which the BLOB commands add. Targets other than queues are refused by `options.rs`.

use crate::api::Api;
use crate::documents::{compact, elements, text};
use crate::versions::Target;
use commands::blobs::config::ConfigKind;
use commands::blobs::{NOTIFICATION_RULES_MAX, notifies_reads};
use config::redact::UserData;
use s3s::dto::{
    Event, FilterRule, FilterRuleName, GetBucketNotificationConfigurationInput,
    GetBucketNotificationConfigurationOutput, NotificationConfigurationFilter, PutBucketNotificationConfigurationInput,
    PutBucketNotificationConfigurationOutput, QueueConfiguration, S3KeyFilter,
};
use s3s::{S3Request, S3Response, S3Result};
use serde_json::{Value, json};
use service::executor::root;

impl Api {
    /// Adds the event for a read that was allowed. `method` is `GET` or `HEAD`. The read succeeds even if this fails.
    pub(super) async fn report_read(&self, target: Target<'_>, method: &str) {
        let Target { bucket, key, .. } = target;
        let Ok(settings) = self.known_settings(bucket).await else { return };
        let document = settings.get(ConfigKind::Notification.row());
        let listeners = self.server.host().bucket_listeners();
        let has_listener = listeners.is_some_and(|all| all.wants_reads(bucket.as_bytes(), key.as_bytes()))
            || self.server.blob_io().has_remote_listeners();
        if (has_listener || document.is_some_and(|text| notifies_reads(text.as_bytes(), key.as_bytes())))
            && let Err(error) = self.call_as(root(), &target.command("ACCESSED", &[method]).slices()).await
        {
            tracing::debug!(error = %UserData(&error), bucket = %UserData(&bucket), key = %UserData(&key), "cannot add the event for a read");
        }
    }
}

/// Leaves out each rule without an ID that repeats an earlier one. `mc event add` appends its rule whenever a setup script
/// runs again.
fn without_repetitions(rules: Vec<QueueConfiguration>) -> Vec<QueueConfiguration> {
    let mut kept = Vec::<QueueConfiguration>::new();
    for rule in rules {
        let is_same = |earlier: &QueueConfiguration| {
            (&earlier.queue_arn, &earlier.events, filters_of(earlier))
                == (&rule.queue_arn, &rule.events, filters_of(&rule))
        };
        // More rules than that are refused anyway.
        if rule.id.as_ref().is_some_and(|id| !id.is_empty()) || !kept.iter().take(NOTIFICATION_RULES_MAX).any(is_same) {
            kept.push(rule);
        }
    }
    kept
}

fn filters_of(rule: &QueueConfiguration) -> &[FilterRule] {
    rule.filter.as_ref().and_then(|filter| filter.key.as_ref()?.filter_rules.as_deref()).unwrap_or_default()
}

fn rule_json(api: &Api, rule: QueueConfiguration) -> Value {
    let filter_json =
        |filter: FilterRule| json!({"Name": filter.name.as_ref().map(FilterRuleName::as_str), "Value": filter.value});
    let filters = rule.filter.and_then(|filter| filter.key?.filter_rules);
    let filters = filters.map(|filters| filters.into_iter().map(filter_json).collect::<Vec<_>>());
    json!({
        "Id": api.rule_id(rule.id),
        "QueueArn": rule.queue_arn,
        "Events": rule.events.into_iter().map(String::from).collect::<Vec<_>>(),
        "Filter": filters.map(|filters| json!({"Key": {"FilterRules": filters}})),
    })
}

fn rule_of(rule: &Value) -> QueueConfiguration {
    let filter_of =
        |filter: &Value| FilterRule { name: text(&filter["Name"]).map(Into::into), value: text(&filter["Value"]) };
    let key = rule["Filter"]["Key"].get("FilterRules");
    let key = key.map(|filters| S3KeyFilter { filter_rules: Some(elements(filters).iter().map(filter_of).collect()) });
    QueueConfiguration {
        events: elements(&rule["Events"]).iter().filter_map(text).map(Event::from).collect(),
        filter: key.map(|key| NotificationConfigurationFilter { key: Some(key) }),
        id: text(&rule["Id"]),
        queue_arn: text(&rule["QueueArn"]).unwrap_or_default(),
    }
}

pub async fn get(
    api: &Api,
    request: S3Request<GetBucketNotificationConfigurationInput>,
) -> S3Result<S3Response<GetBucketNotificationConfigurationOutput>> {
    let document = api.parsed_document(&request.input.bucket, ConfigKind::Notification).await?;
    let rules = document.map(|document| elements(&document["QueueConfigurations"]).iter().map(rule_of).collect());
    Ok(S3Response::new(GetBucketNotificationConfigurationOutput { queue_configurations: rules, ..Default::default() }))
}

/// A configuration without rules removes the notifications.
pub async fn put(
    api: &Api,
    request: S3Request<PutBucketNotificationConfigurationInput>,
) -> S3Result<S3Response<PutBucketNotificationConfigurationOutput>> {
    let (bucket, configuration) = (request.input.bucket, request.input.notification_configuration);
    let rules = without_repetitions(configuration.queue_configurations.unwrap_or_default());
    let rules: Vec<Value> = rules.into_iter().map(|rule| rule_json(api, rule)).collect();
    if rules.is_empty() {
        api.delete_document(&bucket, ConfigKind::Notification).await?;
    } else {
        api.set_document(&bucket, ConfigKind::Notification, &compact(json!({"QueueConfigurations": rules}))).await?;
    }
    Ok(S3Response::new(PutBucketNotificationConfigurationOutput::default()))
}
