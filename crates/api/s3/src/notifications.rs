//! Bucket notifications over S3: converts their configuration between XML and the stored JSON.
//!
//! Deliberately not here: the events, which the BLOB commands add. Targets other than queues are refused by `options.rs`.

use crate::api::Api;
use crate::documents::{compact, elements, text};
use commands::blobs::config::ConfigKind;
use s3s::dto::{
    Event, FilterRule, FilterRuleName, GetBucketNotificationConfigurationInput,
    GetBucketNotificationConfigurationOutput, NotificationConfigurationFilter, PutBucketNotificationConfigurationInput,
    PutBucketNotificationConfigurationOutput, QueueConfiguration, S3KeyFilter,
};
use s3s::{S3Request, S3Response, S3Result};
use serde_json::{Value, json};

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
    let rules: Vec<Value> =
        configuration.queue_configurations.into_iter().flatten().map(|rule| rule_json(api, rule)).collect();
    if rules.is_empty() {
        api.delete_document(&bucket, ConfigKind::Notification).await?;
    } else {
        api.set_document(&bucket, ConfigKind::Notification, &compact(json!({"QueueConfigurations": rules}))).await?;
    }
    Ok(S3Response::new(PutBucketNotificationConfigurationOutput::default()))
}
