//! The field `message_stats`: the totals and rates of a queue or an exchange, or their sums over several queues.
//!
//! Deliberately not here: counting (`clients::statistics::flows`), and RabbitMQ's lists of samples.

use api_amqp::topology::{ExchangeFlow, Queue};
use clients::statistics::flows::{DeliveryKind, Meter};
use engine::host::JobEvent;
use serde_json::{Value as Json, json};

/// The statistics of a queue, or zeros without one.
pub fn message_stats(queue: Option<&Queue>) -> Json {
    let flow = queue.and_then(|queue| queue.flow.as_ref()).map_or_default(|watch| watch.read());
    describe(&[
        ("publish", flow.jobs[JobEvent::Added as usize]),
        ("deliver_get", flow.jobs[JobEvent::Delivered as usize]),
        ("ack", flow.jobs[JobEvent::Done as usize]),
        ("deliver", flow.deliveries[DeliveryKind::Deliver as usize]),
        ("deliver_no_ack", flow.deliveries[DeliveryKind::DeliverNoAck as usize]),
        ("get", flow.deliveries[DeliveryKind::Get as usize]),
        ("get_no_ack", flow.deliveries[DeliveryKind::GetNoAck as usize]),
        ("redeliver", flow.redeliveries),
    ])
}

/// The statistics of an exchange.
pub fn of_exchange(flow: &ExchangeFlow) -> Json {
    describe(&[("publish_in", flow.published), ("publish_out", flow.routed)])
}

fn describe(meters: &[(&str, Meter)]) -> Json {
    let now_ns = env::monotonic_ns();
    let mut stats = json!({});
    for (name, meter) in meters {
        stats[*name] = meter.total().into();
        stats[format!("{name}_details")] = json!({"rate": meter.rate(now_ns)});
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
