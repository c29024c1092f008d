//! The page of `queues`.

use std::fs;

use super::broker::Broker;
use super::{Compared, Flags, Load};
use crate::error::Error;
use crate::peer;
use crate::report::{self, Page, SummaryRow, Table};
use crate::setup::Setup;
use crate::stats::Spread;

/// Writes the section `queues`.
pub fn write(setup: &Setup, flags: &Flags, busy: f64, compared: &[Compared], sync_us: &Spread) -> Result<(), Error> {
    let sync = Spread { median: sync_us.median / 1e3, min: sync_us.min / 1e3, max: sync_us.max / 1e3 };
    let method = format!(
        "Each job is added, taken by a worker and acknowledged. Equal numbers of producers and workers run \
         concurrently, each with one connection and the given number of jobs in flight. A server confirms a job when \
         it is on disk: Larder with `--sync always`, RabbitMQ with durable queues, persistent messages and publisher \
         confirms, beanstalkd with `-b DIR -f 0`, and {bullmq} with `appendfsync always`. NATS 2.9 cannot do \
         that: it syncs its files every two minutes. So it is compared with Larder at `--sync everysec`. The ratios to \
         RabbitMQ use Larder over AMQP, with the same clients. The servers alternate, each round with empty data \
         directories; jobs are added for {seconds} s, and the run ends when all are done.\
         \n\nThe load generator has one thread per connection; for BullMQ, it is a Node.js program. CPU is user and \
         system time of all processes of the server. p50 is the median time until a job is confirmed. One sync took \
         {sync} ms. Before the measurement, the load average was {busy:.1}: if that is more than the number of cores, \
         other programs made every figure worse. Figures are medians with their range.",
        bullmq = Broker::Bullmq.name(),
        seconds = flags.time(setup).as_secs_f64(),
    );
    let title = "Jobs added, taken and acknowledged";
    let mut page = Page::with_versions(setup, &versions(setup, flags), "queues", title, &method);
    page.summary(&summary_rows(flags, compared));
    for body_bytes in &flags.body_bytes {
        let of_size: Vec<&Compared> = compared.iter().filter(|one| one.load.body_bytes == *body_bytes).collect();
        page.table(&format!("Jobs of {body_bytes} bytes"), "", &table(flags, &of_size));
    }
    page.write(setup)
}

/// The name and version of each other server that ran.
fn versions(setup: &Setup, flags: &Flags) -> Vec<(&'static str, String)> {
    let version = |broker: &Broker| match broker {
        Broker::RabbitmqClassic | Broker::RabbitmqQuorum => Some(("rabbitmq", rabbitmq_version(setup))),
        Broker::Beanstalkd => Some(("beanstalkd", report::version(&setup.beanstalkd_command))),
        Broker::Bullmq => Some((peer::name(), report::version(&setup.valkey_command))),
        Broker::Nats => Some(("nats", report::version(&setup.nats_command))),
        Broker::Larder | Broker::LarderAmqp | Broker::LarderEverysec => None,
    };
    let mut versions: Vec<_> = flags.peers.iter().filter_map(version).collect();
    versions.sort();
    versions.dedup();
    versions
}

/// RabbitMQ has no `--version`, but it has a directory `plugins/rabbit-VERSION` beside `sbin`.
fn rabbitmq_version(setup: &Setup) -> String {
    let path = fs::canonicalize(&setup.rabbitmq_command).unwrap_or_default();
    let mut plugins = fs::read_dir(path.with_file_name("../plugins")).into_iter().flatten().flatten();
    let version = plugins.find_map(|plugin| Some(plugin.file_name().to_str()?.strip_prefix("rabbit-")?.to_owned()));
    version.unwrap_or_else(|| "unknown".into())
}

fn table(flags: &Flags, compared: &[&Compared]) -> Table {
    let mut table = Table::new(&["producers and workers", "in flight", "server", "jobs/s", "CPU µs/job", "p50 ms"]);
    for one in compared {
        for (index, broker) in flags.brokers().iter().enumerate() {
            table.row([
                one.load.connections.to_string(),
                one.load.in_flight.to_string(),
                broker.name().into(),
                one.spread(index, |sample| sample.jobs_per_s).to_string(),
                one.spread(index, |sample| sample.cpu_us).to_string(),
                one.spread(index, |sample| sample.p50_ms).to_string(),
            ]);
        }
    }
    table
}

/// The ratios to the other brokers, for 100 jobs in flight.
fn summary_rows(flags: &Flags, compared: &[Compared]) -> Vec<SummaryRow> {
    let mut summary = Vec::new();
    for one in compared.iter().filter(|one| one.load.in_flight == 100) {
        let Load { connections, body_bytes, .. } = one.load;
        let under = format!("{connections} × 100 jobs of {body_bytes} bytes");
        let brokers = flags.brokers();
        for (index, broker) in brokers.iter().enumerate().filter(|(_, broker)| broker.equal() != **broker) {
            let name = broker.name();
            let equal = brokers.iter().position(|other| *other == broker.equal()).expect("it was measured, too");
            summary.push(SummaryRow {
                name: format!("{under}: jobs/s ÷ {name}"),
                measured: one.ratio(equal, index, |sample| sample.jobs_per_s),
            });
            if name.starts_with("RabbitMQ") {
                summary.push(SummaryRow {
                    name: format!("{under}: CPU ÷ {name}"),
                    measured: one.ratio(equal, index, |sample| sample.cpu_us),
                });
            }
        }
    }
    summary
}
