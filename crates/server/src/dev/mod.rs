//! `larder dev`: runs a node or a local cluster with every common protocol, for development and tests.
//!
//! ```text
//! reserve ports ─► open the directory ─► start nodes ─► wait until they serve ─► demo data ─► print the addresses
//!     ─► … ─► a signal, or the end of the watched process, the command or the last node ─► stop nodes ─► clean up
//! ```
//!
//! This process serves nothing. Each node is a child process, so the directory is removed however a node ends.
//!
//! | file | what it does |
//! |---|---|
//! | `args.rs` | the command line |
//! | `plan.rs` | the ports and the settings of each node |
//! | `directory.rs` | the data directory, and the file that marks it |
//! | `nodes.rs` | starts and stops the child processes |
//! | `node.rs` | what a child process runs |
//! | `events.rs` | signals, and the process of `--exit-with` |
//! | `addresses.rs` | the output |
//! | `demo.rs` | the data of `--demo` |
//!
//! Deliberately not here: what a node does differently. Its protocols ask `Settings::is_development`.
//!
//! Invariants: no setting comes from the environment or a file, which may be meant for a real server. No node outlives
//! this process.

mod addresses;
mod args;
mod demo;
mod directory;
mod error;
mod events;
pub mod node;
mod nodes;
mod plan;

pub use args::DevRequest;
pub(crate) use directory::unmark;

use crate::supervisor;
use addresses::Addresses;
use config::Port;
use config::exit::Exit;
use directory::Directory;
use error::Error;
use events::{Event, Events};
use nodes::Nodes;
use plan::Plan;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use tools::remote::{Connection, Failure};

/// Pause between two attempts to run a command on a member of a cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs until it is asked to stop. With a command, the process exits with that command's status.
pub fn run(request: &DevRequest, out: &mut dyn Write) -> Exit {
    crate::logging::start_queue();
    let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = built.map_err(Error::io("start")).and_then(|runtime| {
        let ended = runtime.block_on(run_nodes(request, out));
        runtime.shutdown_background();
        ended
    });
    config::stderr::flush();
    match ended {
        Ok(None) => Exit::Success,
        // As in a shell.
        Ok(Some(status)) => std::process::exit(status.code().unwrap_or(128 + status.signal().unwrap_or(0))),
        Err(error) => {
            notice(&error);
            error.exit()
        }
    }
}

/// Writes a line to stderr. Unlike `eprintln!`, it does not panic if the reader has ended, or block if the nodes have filled the pipe.
fn notice(text: impl std::fmt::Display) {
    config::stderr::write(format!("larder: {text}\n"));
}

/// Returns the status of the command, if one has run.
async fn run_nodes(request: &DevRequest, out: &mut dyn Write) -> Result<Option<ExitStatus>, Error> {
    let mut events = Events::new(request.exit_with)?;
    let host = plan::check(request)?;
    let directory = Directory::open(request.data_dir.as_deref(), request.node_count)?;
    let plan = Plan::new(request, host, &directory)?;
    let mut nodes = Nodes::start(&plan)?;
    let addresses = Addresses::new(&plan, &directory, nodes.ids());
    let ended = async {
        if !await_ready(request, &plan, &mut nodes, &mut events).await? {
            return Ok(None);
        }
        supervisor::notify(supervisor::State::Ready);
        std::thread::spawn(directory::remove_abandoned);
        if let [program, arguments @ ..] = &request.command[..] {
            let mut command = Command::new(program);
            for name in addresses.unset_variables() {
                command.env_remove(name);
            }
            return run_command(command.args(arguments).envs(addresses.variables()), &mut events).await.map(Some);
        }
        addresses.print(request.format, out).map_err(Error::io("print the addresses"))?;
        await_stop(&mut nodes, &mut events).await.map(|()| None)
    };
    let ended = ended.await;
    // Otherwise dropping the nodes kills them. Temporary data needs no checkpoint. A cluster has synced what it has
    // acknowledged, and members that stop together would wait for each other.
    if !directory.is_temporary() && plan.nodes.len() == 1 {
        nodes.stop(&mut events).await;
    }
    ended
}

/// Waits until all nodes serve commands, and loads the demo data. Returns false if it is asked to stop before.
async fn await_ready(request: &DevRequest, plan: &Plan, nodes: &mut Nodes, events: &mut Events) -> Result<bool, Error> {
    let (started, host, loads_demo) = (nodes.started(), plan.host.to_string(), request.loads_demo);
    let resp_ports: Vec<u16> = plan.nodes.iter().filter_map(|node| node.port(Port::Resp)).collect();
    let management_port = plan.nodes[0].port(Port::AmqpHttp);
    let mut ready = std::pin::pin!(async move {
        started.await;
        let prepared = tokio::task::spawn_blocking(move || {
            if 1 < resp_ports.len() {
                for port in &resp_ports {
                    await_member(&host, *port, &resp_ports);
                }
            }
            if loads_demo { demo::load(&host, resp_ports[0], management_port) } else { Ok(()) }
        });
        prepared.await.expect("a panic aborts the process")
    });
    loop {
        tokio::select! {
            prepared = &mut ready => return prepared.map(|()| true),
            event = events.next() => match event {
                Event::Stop => return Ok(false),
                Event::ChildEnded => nodes.reap().into_iter().next().map_or(Ok(()), |ended| Err(Error::Node(ended)))?,
            },
        }
    }
}

/// Waits until a member serves commands, and knows the present ports of all members. They may differ from the last start's.
fn await_member(host: &str, port: u16, all_ports: &[u16]) {
    let is_ready = || -> Result<bool, Failure> {
        let mut member = Connection::open(host, port, None, None)?;
        member.execute(&[b"DBSIZE"])?;
        let members = String::from_utf8_lossy(&member.execute(&[b"CLUSTER", b"NODES"])?.to_bytes()).into_owned();
        Ok(all_ports.iter().all(|port| members.contains(&format!(":{port}@"))))
    };
    loop {
        match is_ready() {
            Ok(true) => return,
            Err(Failure::Refused(why)) if why.starts_with("NOAUTH") || why.starts_with("NOPERM") => return,
            Ok(false) | Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Waits for a request to stop, or for the end of the last node. A cluster continues without a node, to try failover.
async fn await_stop(nodes: &mut Nodes, events: &mut Events) -> Result<(), Error> {
    while events.next().await == Event::ChildEnded {
        let mut ended = nodes.reap();
        if nodes.is_empty() {
            return ended.pop().filter(|last| !last.status.success()).map_or(Ok(()), |last| Err(Error::Node(last)));
        }
        for node in ended {
            notice(format_args!("{node}; the others continue"));
        }
    }
    Ok(())
}

/// Runs a command to its end. A request to stop is passed on to it, because it may need the nodes to clean up.
async fn run_command(command: &mut Command, events: &mut Events) -> Result<ExitStatus, Error> {
    let program = command.get_program().to_owned();
    let mut child = command.spawn().map_err(|source| Error::Command { program, source })?;
    loop {
        match events.next().await {
            // A terminal sends Ctrl-C to the command, too.
            Event::Stop if events.is_from_terminal() => {}
            Event::Stop => nodes::terminate(&child),
            Event::ChildEnded => {
                if let Some(status) = child.try_wait().map_err(Error::io("wait for the command"))? {
                    return Ok(status);
                }
            }
        }
    }
}
