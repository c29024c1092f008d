//! `chart`: the chart in README, which compares Larder's CPU time with that of Valkey, etcd, RabbitMQ and MinIO.
//!
//! It measures nothing. Every figure and version is read from the page that published it, and a durability setting is shown
//! only if that page states it. This file selects the rows; the selection includes each comparison's weak cases.

mod draw;
mod published;

use std::fs;
use std::path::Path;

use self::published::Published;
use crate::error::Error;
use crate::section;

/// The chart's file, next to the pages.
const FILE: &str = "overview.svg";

/// One load, with the server CPU time per request in microseconds.
struct Pair {
    load: String,
    larder_us: f64,
    peer_us: f64,
}

/// The comparison with one other server.
struct Comparison {
    /// What is measured.
    title: &'static str,
    /// The other server's name and version.
    peer: String,
    larder: String,
    /// The durability settings of both.
    durability: &'static str,
    pairs: Vec<Pair>,
}

/// Reads the pages in `dir` and writes the chart there.
pub fn run(dir: &Path) -> Result<(), Error> {
    let file = dir.join(FILE);
    fs::write(&file, render(dir)?).map_err(Error::io("write the chart"))?;
    println!("written to {}", file.display());
    Ok(())
}

fn render(dir: &Path) -> Result<String, Error> {
    Ok(draw::render(&[keys(dir)?, replication(dir)?, queues(dir)?, objects(dir)?]))
}

fn keys(dir: &Path) -> Result<Comparison, Error> {
    let page = Published::read(dir, section::COMMANDS)?;
    page.expect("Larder runs with `--sync everysec`, and Valkey with `appendfsync everysec`")?;
    let pair = |(load, workload): (&str, &str)| {
        let cpu = |column| page.figure("Workloads", &[workload], column);
        Ok(Pair { load: load.into(), larder_us: cpu("Larder, CPU µs")?, peer_us: cpu("Valkey, CPU µs")? })
    };
    let loads = [
        ("SET, pipelines of 16", "SET"),
        ("GET, pipelines of 16", "GET"),
        ("GET, not pipelined", "GET, not pipelined"),
    ];
    Ok(Comparison {
        title: "Keys, 64-byte values",
        peer: format!("Valkey {}", page.version("valkey")?),
        larder: page.version("larder")?,
        durability: "--sync everysec; appendfsync everysec",
        pairs: loads.into_iter().map(pair).collect::<Result<_, Error>>()?,
    })
}

fn replication(dir: &Path) -> Result<Comparison, Error> {
    const TABLE: &str = "Writes of 64 bytes";
    let page = Published::read(dir, "cluster")?;
    page.expect("acknowledged when a majority of the members has synced it")?;
    let most = page.last_row_name(TABLE)?;
    let pair = |(load, clients, pipeline): (String, &str, &str)| {
        let cpu = |server| page.figure(TABLE, &[clients, pipeline, server], "CPU µs/write");
        Ok(Pair { load, larder_us: cpu("larder")?, peer_us: cpu("etcd")? })
    };
    let loads = [
        (format!("{most} clients, pipelines of 16"), most, "16"),
        (format!("{most} clients"), most, "1"),
        ("1 client".into(), "1", "1"),
    ];
    Ok(Comparison {
        title: "Replicated writes, CPU of three nodes",
        peer: format!("etcd {}", page.version("etcd")?),
        larder: page.version("larder")?,
        durability: "both sync on a majority before they reply",
        pairs: loads.into_iter().map(pair).collect::<Result<_, Error>>()?,
    })
}

/// Each load is compared with the type of RabbitMQ queue that needs less CPU time for it.
fn queues(dir: &Path) -> Result<Comparison, Error> {
    let page = Published::read(dir, "queues")?;
    page.expect(
        "Larder with `--sync always`, RabbitMQ with durable queues, persistent messages and publisher confirms",
    )?;
    let pair = |(load, producers, in_flight): (&str, &str, &str)| {
        let cpu = |server| page.figure("Jobs of 1024 bytes", &[producers, in_flight, server], "CPU µs/job");
        let (classic, quorum) = (cpu("RabbitMQ, classic")?, cpu("RabbitMQ, quorum")?);
        let load = format!("{load} ({} queue)", if classic < quorum { "classic" } else { "quorum" });
        Ok(Pair { load, larder_us: cpu("larder, AMQP")?, peer_us: classic.min(quorum) })
    };
    let loads = [
        ("32 producers, 100 in flight each", "32", "100"),
        ("32 producers, 1 in flight each", "32", "1"),
        ("1 producer, 1 in flight", "1", "1"),
    ];
    Ok(Comparison {
        title: "AMQP messages of 1 KiB",
        peer: format!("RabbitMQ {}", page.version("rabbitmq")?),
        larder: page.version("larder")?,
        durability: "--sync always; persistent messages with confirms",
        pairs: loads.into_iter().map(pair).collect::<Result<_, Error>>()?,
    })
}

fn objects(dir: &Path) -> Result<Comparison, Error> {
    let page = Published::read(dir, "s3")?;
    page.expect("MinIO has one drive and its default settings, and Larder runs with `--sync always`, so both sync")?;
    let pair = |load: &str| {
        let cpu = |column| page.figure("Requests", &[load], column);
        Ok(Pair { load: load.into(), larder_us: cpu("larder CPU µs")?, peer_us: cpu("minio CPU µs")? })
    };
    Ok(Comparison {
        title: "S3 objects",
        peer: format!("MinIO {}", page.version("minio")?),
        larder: page.version("larder")?,
        durability: "--sync always; MinIO syncs each object by default",
        pairs: ["PUT, 4 KiB", "GET, 4 KiB", "PUT, 16 MiB"].into_iter().map(pair).collect::<Result<_, Error>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chart_shows_the_published_pages() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/benchmarks");
        let is_current = fs::read_to_string(dir.join(FILE)).unwrap() == render(&dir).unwrap();
        assert!(is_current, "run `cargo run -p bench -- chart`");
    }
}
