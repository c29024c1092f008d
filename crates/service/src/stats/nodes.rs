//! The latest sample of each member (`history.rs`), for INFO NODES. The console shows the cluster with it.
//!
//! ```text
//! node_2:host=10.0.0.2,port=6379,role=leader,status=ok,commands=712.4,forwarded=0.0,memory=1012736,disk=32768,clients=3
//! ```
//!
//! INFO cannot wait. So it shows the answers that this node has, and asks the members again for the next call. Nothing is sent
//! while no client reads the section.
//!
//! Deliberately not here: health. A member that does not answer is a finding of `ops::health`.

use crate::{Process, Server};
use engine::cluster::{ClusterView, MemberView};
use engine::host::Host;
use futures_util::future::join_all;
use node::manifest::Features;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Longest wait for a member.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
/// Shortest time between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(500);
/// An older answer is not shown.
const AGE_MAX: Duration = Duration::from_secs(10);
/// A longer answer is malformed.
const SAMPLE_BYTES_MAX: usize = 1024;

#[derive(Default)]
struct Nodes {
    /// The last round of each other member.
    answers: Mutex<BTreeMap<u64, Answer>>,
    /// A client has read the section.
    wanted: Notify,
}

struct Answer {
    at: Instant,
    /// `None` if the member has not answered, or runs an earlier release.
    sample: Option<String>,
}

impl Process {
    fn nodes(&self) -> &Nodes {
        self.extension(Nodes::default)
    }
}

/// Answers the question of another member.
pub fn answer(server: &Server) -> Vec<u8> {
    server.process.history().latest().unwrap_or_default().into_bytes()
}

/// Reads the answer of a member. It becomes a part of a line of INFO.
fn sample_of(answer: Vec<u8>) -> Option<String> {
    let is_plain = answer.iter().all(|byte| byte.is_ascii_alphanumeric() || b"=,._".contains(byte));
    String::from_utf8(answer).ok().filter(|sample| is_plain && (1..=SAMPLE_BYTES_MAX).contains(&sample.len()))
}

fn role_of(view: &ClusterView, member: &MemberView) -> &'static str {
    match (member.is_storage, member.votes) {
        _ if view.leader == Some(member.id) => "leader",
        (true, _) => "storage",
        (false, true) => "follower",
        (false, false) => "joining",
    }
}

/// Appends a line for each member. A single server has none.
pub(super) fn write(server: &Server, out: &mut String) {
    let Some(view) = server.cluster() else { return };
    let nodes = server.process.nodes();
    nodes.wanted.notify_one();
    let own = server.process.history().latest();
    let answers = nodes.answers.lock();
    for member in &view.members {
        let sample = if member.id == view.me {
            own.as_deref().map(Some)
        } else {
            let recent = answers.get(&member.id).filter(|answer| answer.at.elapsed() < AGE_MAX);
            recent.map(|answer| answer.sample.as_deref())
        };
        let status = match sample {
            Some(Some(sample)) => format!("ok,{sample}"),
            Some(None) => "silent".to_owned(),
            None => "pending".to_owned(),
        };
        let (id, host, port, role) = (member.id, &member.host, member.shown_port(), role_of(&view, member));
        // Writing to a string cannot fail.
        _ = write!(out, "node_{id}:host={host},port={port},role={role},status={status}\r\n");
    }
}

/// Asks the other members after each INFO NODES, for as long as the server runs.
pub(super) async fn fetch_on_demand(server: Arc<Server>) {
    let nodes = server.process.nodes();
    loop {
        nodes.wanted.notified().await;
        let Some(view) = server.cluster() else { continue };
        let others = view.members.iter().filter(|member| member.id != view.me);
        let answers = join_all(others.map(|member| ask(&server, member.id))).await;
        *nodes.answers.lock() = answers.into_iter().collect();
        sleep(PAUSE).await;
    }
}

async fn ask(server: &Server, member: u64) -> (u64, Answer) {
    // Without this feature, a member may refuse the connection.
    let answer = if server.node.features.is_enabled(Features::SHARDS) {
        timeout(ANSWER_TIME_MAX, server.router().ask_for_sample(member)).await.ok().flatten()
    } else {
        None
    };
    (member, Answer { at: Instant::now(), sample: answer.and_then(sample_of) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_or_malformed_answer_is_no_sample() {
        assert_eq!(sample_of(b"commands=1.5,disk=3".to_vec()).as_deref(), Some("commands=1.5,disk=3"));
        for answer in [&b""[..], b"a=1\r\nrole:master", &[b'a'; SAMPLE_BYTES_MAX + 1]] {
            assert_eq!(sample_of(answer.to_vec()), None);
        }
    }
}
