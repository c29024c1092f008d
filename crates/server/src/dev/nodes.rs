//! Starts and stops the processes of the nodes.
//!
//! A node gets its settings as environment variables, and reports that it is ready as it would to systemd. Its standard
//! input is a pipe from this process, whose end stops it (`node.rs`). It has a process group of its own, so that Ctrl-C
//! reaches only this process.

use super::error::{EndedNode, Error};
use super::events::{Event, Events};
use super::node;
use super::plan::{NodePlan, Plan};
use crate::supervisor;
use env::{Entropy, RealEntropy};
use rustix::process::{Pid, Signal, kill_process};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use tokio::sync::watch;

/// The running nodes. Dropping this value kills them.
pub(super) struct Nodes {
    running: Vec<(NodePlan, Child)>,
    ready_count: watch::Receiver<usize>,
}

impl Nodes {
    /// Starts all nodes without waiting for them.
    pub fn start(plan: &Plan) -> Result<Nodes, Error> {
        let (name, ready_count) = count_ready().map_err(Error::io("create a socket for the nodes"))?;
        let mut nodes = Nodes { running: Vec::new(), ready_count };
        for node in &plan.nodes {
            nodes.running.push((node.clone(), spawn(node, &name).map_err(Error::io("start a node"))?));
        }
        Ok(nodes)
    }

    /// The IDs of their processes.
    pub fn ids(&self) -> Vec<u32> {
        self.running.iter().map(|(_, child)| child.id()).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Waits until all have reported that they accept clients.
    pub fn started(&self) -> impl Future<Output = ()> + use<> {
        let (mut ready_count, count) = (self.ready_count.clone(), self.running.len());
        async move { _ = ready_count.wait_for(|ready_count| count <= *ready_count).await }
    }

    /// Removes the nodes that have ended, and returns them.
    pub fn reap(&mut self) -> Vec<EndedNode> {
        let mut ended = Vec::new();
        self.running.retain_mut(|(node, child)| {
            let status = child.try_wait().ok().flatten();
            ended.extend(status.map(|status| EndedNode { number: node.number(), status }));
            status.is_none()
        });
        ended
    }

    /// Stops all nodes cleanly. SIGINT ends the wait.
    pub async fn stop(&mut self, events: &mut Events) {
        self.running.iter().for_each(|(_, child)| terminate(child));
        self.reap();
        while !self.is_empty() && (events.next().await == Event::ChildEnded || !events.was_interrupted()) {
            self.reap();
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        // These fail only for a process that has ended.
        for (_, child) in &mut self.running {
            _ = child.kill();
        }
        for (_, child) in &mut self.running {
            _ = child.wait();
        }
    }
}

/// Sends SIGTERM to a child process that has not been waited for.
pub(super) fn terminate(child: &Child) {
    _ = kill_process(Pid::from_child(child), Signal::TERM); // It fails only if the process has ended.
}

fn spawn(node: &NodePlan, socket_name: &str) -> io::Result<Child> {
    let mut command = datadir::program::command();
    for (name, _) in std::env::vars_os().filter(|(name, _)| node::is_setting(name)) {
        command.env_remove(name);
    }
    command.envs(node.settings.iter().map(|(id, text)| (id.row().variable(), text)));
    command.env(supervisor::VARIABLE, format!("@{socket_name}"));
    command.arg(node::SUBCOMMAND).stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0).spawn()
}

/// Creates the socket to which nodes report. Returns its abstract name, and the number of reports that they are ready.
fn count_ready() -> io::Result<(String, watch::Receiver<usize>)> {
    let mut random = [0; 16];
    RealEntropy.fill(&mut random)?;
    let name = format!("larder-dev-{}", base::hex::encode(&random));
    let bound = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    bound.set_nonblocking(true)?;
    let (socket, (count, receiver)) = (tokio::net::UnixDatagram::from_std(bound)?, watch::channel(0));
    tokio::spawn(async move {
        let mut message = [0; 64];
        while let Ok(bytes) = socket.recv(&mut message).await {
            if &message[..bytes] == supervisor::State::Ready.message() {
                count.send_modify(|count| *count += 1);
            }
        }
    });
    Ok((name, receiver))
}
