//! `larder cluster`: shows and changes a cluster from the command line.
//!
//! `rescue` changes the directory of a stopped member. The other subcommands send CLUSTER commands to a running member
//! over the Redis protocol, as any client can.
//!
//! CLUSTER HELP lists the commands.

mod args;
mod blobs;
mod rescue;
mod shards;
mod verify;

pub use args::{ClusterRequest, ClusterTask};

use crate::remote::{ConnectOptions, Connection, Failure};
use config::exit::Exit;
use config::{Loaded, shell_word};
use datadir::data_dir;
use datadir::open::exit_of;
use env::RealEntropy;
use net::address::host_and_port;
use std::fmt::Write as _;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::Path;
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
    if let ClusterTask::RescueShard(shard) = task {
        return rescue::rescue_shards(&loaded.settings.data_dir(), shard, out);
    }
    let Some(server) = server.filter(|_| task != ClusterTask::Rescue) else {
        return rescue(&loaded.settings.data_dir(), out);
    };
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
        ClusterTask::Rescue | ClusterTask::RescueShard(_) => unreachable!("it asks no node"),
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
    open(server, loaded)?.execute(if from.is_some() { &words } else { &words[..2] })?;
    Ok("The cluster is upgraded: all features of this release are enabled.\n".to_owned())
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
    let pending = match connection.execute(&[b"CLUSTER", b"FEATURES"]) {
        Ok(features) => pending_upgrade(&features),
        // The node runs an old release, or the user lacks the permission.
        Err(Failure::Refused(_)) => String::new(),
        Err(failure) => return Err(failure),
    };
    let findings = match connection.execute(&[b"CLUSTER", b"LASTVERIFY"]) {
        Err(Failure::Refused(_)) => String::new(),
        report => verify::findings(&report?),
    };
    let mut text = table(&connection.execute(&[b"CLUSTER", b"MEMBERS"])?);
    let has_leader = text.contains(" leader ");
    if let Some(groups) = shards::read(connection)? {
        text.push_str(&shards::summary(&groups));
    }
    match connection.execute(&[b"CLUSTER", b"BLOBS"]) {
        Err(Failure::Refused(_)) => {}
        report => text.push_str(&blobs::summary(&report?)),
    }
    text.push_str(&findings);
    text.push_str(&pending);
    if !has_leader {
        text.push_str(&leaderless(connection)?);
    }
    Ok(text)
}

/// Describes a pending upgrade, given the reply to CLUSTER FEATURES. Empty if there is none.
fn pending_upgrade(features: &Value) -> String {
    let list = |name| match field_value(features, name) {
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_bytes).map(String::from_utf8_lossy).collect(),
        _ => Vec::new(),
    };
    let (pending, blockers) = (list("pending").join(", "), list("blockers").join("\n  "));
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
    let info = connection.execute(&[b"CLUSTER", b"INFO"])?;
    let info = String::from_utf8_lossy(info.as_bytes().unwrap_or_default()).into_owned();
    let figure = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("?").to_owned();
    Ok(format!(
        "\nNo member leads: a majority of the voting members must run and reach each other. Start them again.\nIf they are lost \
         permanently, choose the member with the longest log, stop it, and run `larder cluster rescue` there.\nThe log of {} \
         ends with term {}, entry {}. The longest log has the highest term and, within that, the highest entry.\nNever do this if \
         the other members still serve clients, or if this node was removed: there would be two databases.\n",
        connection.address,
        figure("cluster_log_term:"),
        figure("cluster_log_entry:"),
    ))
}

/// The value with this name in a map, which RESP2 sends as an array.
fn field_value<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let Value::Array(parts) = map else { return None };
    parts.chunks_exact(2).find(|pair| pair[0].as_bytes() == Some(name.as_bytes())).map(|pair| &pair[1])
}

/// The field of a member with this name.
fn field(member: &Value, name: &str) -> String {
    match field_value(member, name) {
        Some(Value::Integer(number)) => number.to_string(),
        Some(value) => String::from_utf8_lossy(value.as_bytes().unwrap_or(b"-")).into_owned(),
        None => String::new(),
    }
}

fn table(members: &Value) -> String {
    let Value::Array(members) = members else { return String::new() };
    let mut text = format!("{:<8}{:<10}{:<9}{:<28}{:>8}\n", "member", "role", "state", "address", "behind");
    for member in members {
        let [id, role, state, host, port, behind] =
            ["member", "role", "state", "host", "port", "entries-behind"].map(|name| field(member, name));
        // RESP2 has no other way to say yes.
        let note = if field(member, "lacks-blobs") == "1" { "  fetches blobs" } else { "" };
        // A member that is ALIVE confirms the catalog within moments.
        let users = if field(member, "old-catalog") == "1" && state != "ALIVE" { "  may have old users" } else { "" };
        let _ = writeln!(text, "{id:<8}{role:<10}{state:<9}{:<28}{behind:>8}{note}{users}", format!("{host}:{port}"));
    }
    text
}

fn rescue(data_dir: &Path, out: &mut dyn Write) -> Exit {
    let dir = shell_word(data_dir);
    if let Some(reason) = datadir::exclusion::exclusion(data_dir) {
        return failed(&format!("{dir}: {reason}"));
    }
    let rescued = datadir::backup::adopt(data_dir)
        .and_then(|_| datadir::incoming::settle_incoming(data_dir))
        .and_then(|()| datadir::offline::keep_replicas(data_dir))
        .and_then(|()| data_dir::existing(data_dir))
        .and_then(|disk| node::cluster::files::rescue(&disk, &RealEntropy))
        .and_then(|rescued| {
            rescued.map(|rescued| datadir::backup::raise_versions(data_dir).map(|()| rescued)).transpose()
        });
    match rescued {
        Ok(None) => failed(&format!("{dir} belongs to a single node, not to a member of a cluster")),
        Ok(Some((me, members))) => {
            if let Err(error) = datadir::retirement::Retirement::remove(data_dir) {
                return failed(&format!("{dir}: {error}"));
            }
            let others: Vec<String> = members
                .list()
                .iter()
                .filter(|member| member.id != me)
                .map(|member| format!("member {} ({})", member.id, member.address))
                .collect();
            let id = datadir::retirement::cluster_id(data_dir).unwrap_or_default();
            let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
            print(
                out,
                &format!(
                    "Member {me} is now the only member of a new cluster. Removed: {others}.\nStart it as before, and add nodes \
                     with `larder cluster add`. Start the removed nodes with --join and `--keep-blobs {id}`: they may have the only \
                     copies of blob files.\nNever rescue \
                     a second member.\n{}",
                    rescue::advice(data_dir)
                ),
            )
        }
        Err(error) => {
            eprintln!("larder: {}", data_dir::describe_error(&error, data_dir));
            exit_of(&error)
        }
    }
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
        assert_eq!(table(&Value::Array(vec![member])), expected);
    }
}
