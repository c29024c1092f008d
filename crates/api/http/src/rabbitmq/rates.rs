//! The field `message_stats`: the totals and rates of a queue, or their sums over several.
//!
//! Deliberately not here: counting (`clients::statistics::flows`), and RabbitMQ's lists of samples.

use api_amqp::topology::Queue;
use engine::host::JobEvent;
use serde_json::{Value as Json, json};

const EVENTS: [(&str, JobEvent); 3] =
    [("publish", JobEvent::Added), ("deliver_get", JobEvent::Delivered), ("ack", JobEvent::Done)];

/// The statistics of a queue, or zeros without one.
pub fn message_stats(queue: Option<&Queue>) -> Json {
    let flow = queue.and_then(|queue| queue.flow.as_ref()).map(|watch| watch.read()).unwrap_or_default();
    let mut stats = json!({});
    for (name, event) in EVENTS {
        stats[name] = flow.total(event).into();
        stats[format!("{name}_details")] = json!({"rate": flow.rate(event)});
    }
    stats
}

/// The sums of the statistics of described queues.
pub fn sum_of(queues: &[Json]) -> Json {
    let mut sums = message_stats(None);
    for queue in queues {
        add(&mut sums, &queue["message_stats"]);
    }
    sums
}

/// Adds each number in `part` to the one at the same place in `sums`.
pub fn add(sums: &mut Json, part: &Json) {
    match sums {
        Json::Object(fields) => fields.iter_mut().for_each(|(name, sum)| add(sum, &part[name])),
        sum if sum.is_f64() => *sum = json!(sum.as_f64().unwrap_or(0.0) + part.as_f64().unwrap_or(0.0)),
        sum => *sum = json!(sum.as_i64().unwrap_or(0) + part.as_i64().unwrap_or(0)),
    }
}
