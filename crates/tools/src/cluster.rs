//! `larder cluster`: shows and changes a cluster from the command line.
//!
//! `rescue` uses a member's directory and the cluster ports. The other subcommands send CLUSTER commands to a running
//! member over the Redis protocol, as any client can.
//!
//! CLUSTER HELP lists the commands.

mod args;
mod blobs;
mod rescue;
mod shards;
mod status;
mod verify;

pub use args::{ClusterRequest, ClusterTask, Rescue};

use crate::remote::{ConnectOptions, Connection, Failure};
use config::Loaded;
use config::exit::Exit;
use net::address::host_and_port;
use status::{Copies, Decode, Features, Member, or_dash, query, query_optional};
use std::fmt::Write as _;
use std::io::{self, Write};
use std::net::IpAddr;
use std::time::Duration;
use wire::value::Value;

/// Longest wait for a reply. Changes of members or of the leader take less.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);
/// Attempts to read the state during an election.
const ATTEMPTS_MAX: u32 = 5;
/// Pause between two attempts.
const RETRY: Duration = Duration::from_secs(1);
/// The reply of a single node to CLUSTER.
const DISABLED: &str = "This instance has cluster support disabled";

fn open(server: &ConnectOptions, loaded: &Loaded) -> Result<Connection, Failure> {
    server.connect(&loaded.settings, Some(ANSWER_TIME_MAX))
}

/// Runs `larder cluster …`.
pub fn run(request: ClusterRequest, loaded: Loaded, out: &mut dyn Write) -> Exit {
    datadir::data_dir::create_private_files();
    let ClusterRequest { server, task } = request;
    if let ClusterTask::Rescue(task) = task {
        return rescue::run(task, &loaded.settings, out);
    }
    let server = server.expect("every other subcommand has connection options");
    let done = match &task {
        ClusterTask::Status => status(&server, &loaded),
        ClusterTask::Add => open(&server, &loaded)
            .and_then(|mut connection| connection.execute(&[b"CLUSTER", b"INVITE"]))
            .map(|command| join_instructions(&command)),
        ClusterTask::Remove { id, may_lose_blobs } => {
            let words: [&[u8]; 4] = [b"CLUSTER", b"FORGET", id.as_bytes(), b"LOSEBLOBS"];
            shards::announce_removal(&server, &loaded, id);
            blobs::remove(&server, &loaded, if *may_lose_blobs { &words } else { &words[..3] })
        }
        ClusterTask::Moves => blobs::moves(&server, &loaded),
        ClusterTask::Shards => shards::list(&server, &loaded),
        ClusterTask::Goal(words) => shards::request(&server, &loaded, words),
        ClusterTask::Wait(seconds) => blobs::wait(&server, &loaded, seconds.map(Duration::from_secs)),
        ClusterTask::BlobCopies(count) => change(&server, &loaded, &[b"CLUSTER", b"BLOBCOPIES", count.as_bytes()]),
        ClusterTask::Transfer(None) => change(&server, &loaded, &[b"CLUSTER", b"FAILOVER"]),
        ClusterTask::Transfer(Some(id)) => change(&server, &loaded, &[b"CLUSTER", b"FAILOVER", b"TO", id.as_bytes()]),
        ClusterTask::Upgrade(from) => upgrade(&server, &loaded, from.as_deref()),
        ClusterTask::Verify => match verify::run(&server, &loaded.settings) {
            Ok((text, exit)) => return if print(out, &text) == Exit::Success { exit } else { Exit::Failed },
            Err(Failure::Refused(why)) if why.starts_with("unknown subcommand") => {
                return failed("cannot compare the members: one of them runs an old release");
            }
            Err(failure) => Err(failure),
        },
        ClusterTask::Rescue(_) => unreachable!("it has returned above"),
    };
    let address = server.address(&loaded.settings);
    let single = format!(
        "{address} is a single node, not a member of a cluster. To form a cluster, restart it with --cluster-port {}; it keeps \
         its data",
        net::address::PORT_DEFAULT
    );
    match done {
        Ok(text) => print(out, &text),
        Err(Failure::Refused(why)) if why == DISABLED && task == ClusterTask::Status => {
            print(out, &format!("{single}\n"))
        }
        Err(Failure::Refused(why)) if why == DISABLED && matches!(task, ClusterTask::Upgrade(_)) => {
            print(out, &format!("{address} is a single node, which upgrades by itself when it starts.\n"))
        }
        Err(Failure::Refused(why))
            if why.starts_with("unknown subcommand") && matches!(task, ClusterTask::Upgrade(_)) =>
        {
            failed(&format!("cannot upgrade: {address} runs an old release"))
        }
        Err(Failure::Refused(why)) if why.starts_with("unknown subcommand") => {
            failed(&format!("{address} or its leader runs an old release, which lacks this command"))
        }
        Err(Failure::Refused(why)) if why == DISABLED => failed(&single),
        Err(Failure::Io(error)) if error.kind() == io::ErrorKind::UnexpectedEof => failed(&format!(
            "{address} closed the connection before it replied; `larder cluster status` shows the result. A TLS port needs \
             --tls"
        )),
        Err(failure) => failed(&failure.message(&address)),
    }
}

fn print(out: &mut dyn Write, text: &str) -> Exit {
    if out.write_all(text.as_bytes()).is_ok() { Exit::Success } else { Exit::Failed }
}

fn failed(why: &str) -> Exit {
    eprintln!("larder: {why}");
    Exit::Failed
}

fn join_instructions(command: &Value) -> String {
    let command = String::from_utf8_lossy(command.as_bytes().unwrap_or_default()).into_owned();
    let hint = if joins_loopback(&command) {
        "\nOther machines cannot reach this address. To add one, first restart this node with --bind '*' and with \
         --cluster-host, followed by its address for them.\n"
    } else {
        ""
    };
    format!(
        "Run this on the new machine, with an empty data directory:\n\n  {command}\n\n\
         The command contains the cluster's secret. Anybody who has it can read all data.\n{hint}"
    )
}

fn joins_loopback(command: &str) -> bool {
    let address = command.split(' ').skip_while(|word| *word != "--join").nth(1).unwrap_or_default();
    host_and_port(address).is_ok_and(|(host, _)| host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
}

fn change(server: &ConnectOptions, loaded: &Loaded, words: &[&[u8]]) -> Result<String, Failure> {
    let mut connection = open(server, loaded)?;
    connection.execute(words)?;
    // The leader serves this connection. A new one could reach a member that was just removed.
    read_status(&mut connection).or_else(|_| status(server, loaded))
}

fn upgrade(server: &ConnectOptions, loaded: &Loaded, from: Option<&str>) -> Result<String, Failure> {
    let words: [&[u8]; 4] = [b"CLUSTER", b"UPGRADE", b"FROM", from.unwrap_or_default().as_bytes()];
    let mut connection = open(server, loaded)?;
    connection.execute(if from.is_some() { &words } else { &words[..2] })?;
    let mut text = "The cluster is upgraded: all features of this release are enabled.\n".to_owned();
    // The user may lack the permission.
    let copies = connection.execute(&[b"CONFIG", b"GET", b"shard-copies"]).map(|reply| Copies::decode(&reply));
    if let Ok(Copies { voter_count: Some(count) }) = copies {
        let _ = writeln!(text, "Up to {count} members vote (`shard-copies`); further nodes become storage members.");
    }
    Ok(text)
}

/// The members as a table. During an election, the node may ask a leader that is gone. Then this tries again.
fn status(server: &ConnectOptions, loaded: &Loaded) -> Result<String, Failure> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match open(server, loaded).and_then(|mut connection| read_status(&mut connection)) {
            Err(failure) if is_leaderless(&failure) && attempts < ATTEMPTS_MAX => std::thread::sleep(RETRY),
            read_status => return read_status,
        }
    }
}

fn is_leaderless(failure: &Failure) -> bool {
    match failure {
        Failure::Io(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        Failure::Refused(why) => why.starts_with("CLUSTERDOWN"),
    }
}

fn read_status(connection: &mut Connection) -> Result<String, Failure> {
    // First, because CLUSTER MEMBERS moves the connection to the leader, which may run an old release.
    let features: Option<Features> = query_optional(connection, "FEATURES")?;
    let comparison = query_optional(connection, "LASTVERIFY")?;
    let members: Vec<Member> = query(connection, "MEMBERS")?;
    let mut text = table(&members);
    text.extend(shards::read(connection)?.as_ref().map(shards::summary));
    text.extend(query_optional(connection, "BLOBS")?.as_ref().map(blobs::summary));
    text.extend(comparison.as_ref().map(verify::findings));
    text.extend(features.as_ref().map(pending_upgrade));
    if members.iter().all(|member| member.role != "leader") {
        text.push_str(&leaderless(connection)?);
    }
    Ok(text)
}

/// Describes a pending upgrade, given the reply to CLUSTER FEATURES. Empty if there is none.
fn pending_upgrade(features: &Features) -> String {
    let (pending, blockers) = (features.pending.join(", "), features.blockers.join("\n  "));
    if pending.is_empty() {
        String::new()
    } else if blockers.is_empty() {
        format!(
            "\nAn upgrade is pending ({pending}). Run `larder cluster upgrade`; afterwards no member can be downgraded.\n"
        )
    } else {
        format!("\nAn upgrade is pending ({pending}), but it is blocked:\n  {blockers}\n")
    }
}

/// Explains what to do if no member leads.
fn leaderless(connection: &mut Connection) -> Result<String, Failure> {
    let info: String = query(connection, "INFO")?;
    let figure = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("?").to_owned();
    Ok(format!(
        "\nNo member leads: a majority of the voting members must run and reach each other. Start them again.\nIf they are lost \
         permanently, run `larder cluster rescue --dry-run` on a survivor. Never rescue while the other members still serve \
         clients: there would be two databases.\nThe log of {} ends with term {}, entry {}.\n",
        connection.address,
        figure("cluster_log_term:"),
        figure("cluster_log_entry:"),
    ))
}

fn table(members: &[Member]) -> String {
    let mut text = format!("{:<8}{:<10}{:<9}{:<28}{:>8}\n", "member", "role", "state", "address", "behind");
    for Member { id, role, state, host, port, entries_behind, lacks_blobs, has_old_catalog, .. } in members {
        let behind = or_dash(*entries_behind);
        let note = if *lacks_blobs { "  fetches blobs" } else { "" };
        // A member that is ALIVE confirms the catalog within moments.
        let users = if *has_old_catalog && state != "ALIVE" { "  may have old users" } else { "" };
        let _ = writeln!(text, "{id:<8}{role:<10}{state:<9}{:<28}{behind:>8}{note}{users}", format!("{host}:{port}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_only_this_machine_reaches_is_explained() {
        for (address, is_explained) in
            [("127.0.0.1:7379", true), ("[::1]:7379", true), ("10.0.0.1:7379", false), ("db", false)]
        {
            let command = format!("larder serve --join {address} --cluster-secret s");
            let text = join_instructions(&Value::Bulk(command.into_bytes()));
            assert_eq!(text.contains("--cluster-host"), is_explained, "{address}");
        }
    }

    #[test]
    fn each_member_has_a_line_in_the_table() {
        let text = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let member = Value::Array(vec![
            text("member"),
            Value::Integer(2),
            text("role"),
            text("leader"),
            text("state"),
            text("ALIVE"),
            text("host"),
            text("10.0.0.2"),
            text("port"),
            Value::Integer(6379),
            text("entries-behind"),
            Value::Null,
            text("lacks-blobs"),
            Value::Integer(1),
        ]);
        let expected = "\
member  role      state    address                       behind
2       leader    ALIVE    10.0.0.2:6379                      -  fetches blobs
";
        assert_eq!(table(&[Member::decode(&member)]), expected);
    }
}
