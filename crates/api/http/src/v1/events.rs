//! Server-sent events: a streaming response with the messages of the connection's subscriptions.
//!
//! ```text
//! id: 7
//! data: {"channel":"news","message":"hello"}
//! ```
//!
//! Clients of hosted Redis services expect lines with commas instead: `data: message,news,hello`.
//!
//! Events are numbered from 1 in each stream. As over RESP, a message reaches only clients that are connected when it
//! is sent. After [`HEARTBEAT_SECONDS`] without an event, a comment is sent: proxies then keep the stream open, and a
//! disconnect is noticed. Bytes that are not UTF-8 are `{"base64": …}`.
//!
//! Deliberately not here: permissions, which the subscribing commands have checked.
//!
//! Invariants: an event is sent only after its write is committed. A slow reader is closed by the limits for subscribers over RESP
//! (`client-output-buffer-limit pubsub`), and by the minimum rate of all responses.
//!
//! Source: the HTML standard, "Server-sent events".

use super::job_stream;
use super::reply::{Bytes, put_json};
use crate::event_stream::{Events, HEARTBEAT_SECONDS};
use base::json::put_string;
use service::executor::Executor;
use service::socket::{End, MinRate, Socket};
use std::io::Write;
use std::time::Duration;
use wire::value::{Decoded, Value};

/// Sends events until the connection ends. The connection has subscribed, and the head of the response has been sent.
pub async fn serve(executor: &mut Executor, socket: &mut Socket, events: Events, min_rate: MinRate) -> End {
    if let Events::Jobs(jobs) = &events {
        return job_stream::serve(executor, socket, jobs, min_rate).await;
    }
    let end = match stream(executor, socket, &events, min_rate).await {
        Ok(never) => match never {},
        Err(end) => end,
    };
    executor.count_overrun();
    end
}

async fn stream(
    executor: &mut Executor,
    socket: &mut Socket,
    events: &Events,
    min_rate: MinRate,
) -> Result<std::convert::Infallible, End> {
    let (mut out, mut count) = (Vec::new(), 0);
    loop {
        // Messages that arrived since the subscription follow its reply.
        put_events(&mut out, executor.replies(), events, &mut count);
        executor.begin();
        if !out.is_empty() {
            executor.wait_committed().await.map_err(|_| End::Io)?;
            socket.send(&out, min_rate).await?;
            out = Vec::new();
        }
        executor.pushes_are_written();
        executor.begin_turn();
        if !executor.wait_for_pushes(socket, Duration::from_secs(HEARTBEAT_SECONDS)).await? {
            out.extend_from_slice(b":\n\n");
        }
    }
}

/// Writes the messages among `pushes` as events. `pushes` has only whole replies.
fn put_events(out: &mut Vec<u8>, mut pushes: &[u8], events: &Events, count: &mut u64) {
    while let Ok(Decoded::Value { value, bytes }) = Value::decode(pushes) {
        pushes = &pushes[bytes..];
        let (Value::Push(parts) | Value::Array(parts)) = value else { continue };
        if *events == Events::Hosted {
            put_hosted(out, &parts);
            continue;
        }
        let (pattern, channel, message) = match &parts[..] {
            [Value::Bulk(kind), channel, message] if kind == b"message" => (None, channel, message),
            [Value::Bulk(kind), pattern, channel, message] if kind == b"pmessage" => (Some(pattern), channel, message),
            _ => continue,
        };
        *count += 1;
        // Writing to memory cannot fail.
        let _ = write!(out, "id: {count}\ndata: ");
        if *events == Events::Changes {
            put_change(out, channel, message);
        } else {
            put_message(out, pattern, channel, message);
        }
        out.extend_from_slice(b"\n\n");
    }
}

/// `data: message,news,hello`, and `data: subscribe,news,1` before it.
fn put_hosted(out: &mut Vec<u8>, parts: &[Value]) {
    out.extend_from_slice(b"data: ");
    for (index, part) in parts.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        match part {
            Value::Integer(number) => _ = write!(out, "{number}"),
            part => put_lines(out, &String::from_utf8_lossy(part.as_bytes().unwrap_or_default())),
        }
    }
    out.extend_from_slice(b"\n\n");
}

/// Writes text into an event whose line has begun. Further lines begin with `data:` without a space: clients take any
/// line that begins with `data: ` for a new message, so a payload could otherwise forge one.
fn put_lines(out: &mut Vec<u8>, text: &str) {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    for (index, line) in text.split('\n').enumerate() {
        if index > 0 {
            // Readers drop one space after `data:`.
            out.extend_from_slice(if line.starts_with(' ') { b"\ndata: " } else { b"\ndata:" });
        }
        out.extend_from_slice(line.as_bytes());
    }
}

fn put_message(out: &mut Vec<u8>, pattern: Option<&Value>, channel: &Value, message: &Value) {
    out.extend_from_slice(b"{\"channel\":");
    put_json(out, channel, Bytes::Marked);
    if let Some(pattern) = pattern {
        out.extend_from_slice(b",\"pattern\":");
        put_json(out, pattern, Bytes::Marked);
    }
    out.extend_from_slice(b",\"message\":");
    put_json(out, message, Bytes::Marked);
    out.push(b'}');
}

/// The channel is `__keyspace@db__:key`, the message the event.
fn put_change(out: &mut Vec<u8>, channel: &Value, event: &Value) {
    let channel = channel.as_bytes().unwrap_or_default();
    let key = memchr::memchr(b':', channel).map_or(channel, |colon| &channel[colon + 1..]);
    out.extend_from_slice(b"{\"key\":");
    put_json(out, &Value::Bulk(key.to_vec()), Bytes::Marked);
    out.extend_from_slice(b",\"event\":");
    put_string(out, &String::from_utf8_lossy(event.as_bytes().unwrap_or_default()));
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(pushes: &[u8], events: Events) -> String {
        let (mut out, mut count) = (Vec::new(), 0);
        put_events(&mut out, pushes, &events, &mut count);
        String::from_utf8(out).expect("events are text")
    }

    #[test]
    fn messages_become_events_and_subscriptions_do_not() {
        let pushes = b">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n>3\r\n$7\r\nmessage\r\n$1\r\na\r\n$3\r\nx\ny\r\n\
            >4\r\n$8\r\npmessage\r\n$2\r\na*\r\n$2\r\nab\r\n$1\r\n\xff\r\n";
        assert_eq!(
            events(pushes, Events::Messages),
            "id: 1\ndata: {\"channel\":\"a\",\"message\":\"x\\ny\"}\n\n\
             id: 2\ndata: {\"channel\":\"ab\",\"pattern\":\"a*\",\"message\":{\"base64\":\"/w==\"}}\n\n"
        );
    }

    #[test]
    fn clients_of_hosted_services_read_lines_with_commas() {
        let pushes = b">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n>3\r\n$7\r\nmessage\r\n$1\r\na\r\n$5\r\n{\"b\",\r\n\
            >4\r\n$8\r\npmessage\r\n$2\r\na*\r\n$2\r\nab\r\n$1\r\n\xff\r\n";
        assert_eq!(
            events(pushes, Events::Hosted),
            "data: subscribe,a,1\n\ndata: message,a,{\"b\",\n\ndata: pmessage,a*,ab,\u{fffd}\n\n"
        );
    }

    #[test]
    fn no_payload_forges_a_message() {
        let payload = "x\ny\r\n\r z\n\ndata: message,b,forged\nmessage,b,forged";
        let push = format!(">3\r\n$7\r\nmessage\r\n$1\r\na\r\n${}\r\n{payload}\r\n", payload.len());
        let written = events(push.as_bytes(), Events::Hosted);
        let lines: Vec<&str> = written.strip_suffix("\n\n").expect("an event").split('\n').collect();
        assert_eq!(
            lines.iter().filter_map(|line| line.strip_prefix("data: ")).collect::<Vec<_>>(),
            ["message,a,x", " z"]
        );
        let read = |line: &&str| {
            let value = line.strip_prefix("data:").expect("a line of data");
            value.strip_prefix(' ').unwrap_or(value).to_owned()
        };
        let plain = format!("message,a,{}", payload.replace("\r\n", "\n").replace('\r', "\n"));
        assert_eq!(lines.iter().map(read).collect::<Vec<_>>().join("\n"), plain);
    }

    #[test]
    fn changes_name_key_and_event() {
        let pushes = b">4\r\n$8\r\npmessage\r\n$1\r\n*\r\n$17\r\n__keyspace@0__:a:\r\n$3\r\nset\r\n";
        assert_eq!(events(pushes, Events::Changes), "id: 1\ndata: {\"key\":\"a:\",\"event\":\"set\"}\n\n");
    }
}
