//! `memory`: memory per key, with its value in memory and with its value spilled to the journal.
//!
//! A fresh server's memory is measured before and after it is loaded with a million keys of 16 bytes and values of 64
//! bytes. The difference is divided by the number of keys. For spilled values, only anonymous memory counts, because
//! the kernel can take back the pages of files at any time. The server is loaded without a limit and then gets a limit
//! that leaves no room for values. So the figure is the memory to which a server shrinks. Afterwards every value is
//! read and compared.

use std::thread;
use std::time::Duration;

use clap::Args;

use crate::error::Error;
use crate::load;
use crate::peer;
use crate::procfs::{self, Memory};
use crate::report::{self, Page, SummaryRow, Table, mib};
use crate::resp::Reply;
use crate::server::{AofRewrite, Contestant, Launch, Place, Server, Sync};
use crate::setup::{self, Setup};
use crate::stats::Spread;
use crate::svg::{Figure, Panel};
use crate::workload::{KEY_BYTES, Order, Values, VerifyScript};

const VERIFY_CONNECTIONS: usize = 8;
/// Memory counts as stable if it has changed by less than a 256th in this many checks in a row.
const REST_LOOKS: u32 = 5;
const REST_LOOK_STEP: Duration = Duration::from_millis(400);
const REST_LOOKS_MAX: u32 = 150;

/// Flags of `memory`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// Keys stored
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 64)]
    value_bytes: usize,
    /// larder's maxmemory, set after loading, in the run with spilled values: too little for any value to stay
    #[arg(long, default_value = "16mb", value_name = "SIZE")]
    spill_maxmemory: String,
}

/// The three ways the keys are held.
fn holders() -> [(&'static str, Contestant, bool); HOLDER_COUNT] {
    [
        (peer::name(), Contestant::Peer, false),
        ("larder, values resident", Contestant::Larder, false),
        ("larder, values spilled", Contestant::Larder, true),
    ]
}

const HOLDER_COUNT: usize = 3;

struct Sample {
    empty: Memory,
    full: Memory,
    peak_bytes: u64,
    keys: u64,
}

impl Sample {
    fn rss_per_key(&self) -> f64 {
        self.full.rss_bytes.saturating_sub(self.empty.rss_bytes) as f64 / self.keys as f64
    }

    fn anonymous_per_key(&self) -> f64 {
        self.full.anonymous_bytes.saturating_sub(self.empty.anonymous_bytes) as f64 / self.keys as f64
    }
}

/// Measures and writes the section `memory` and its plot.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    peer::identify(setup)?;
    let keys = setup.scaled(flags.keys);
    let mut samples: [Vec<Sample>; HOLDER_COUNT] = Default::default();
    for _ in 0..setup.rounds() {
        for (index, (name, contestant, spilled)) in holders().into_iter().enumerate() {
            let mut launch = Launch::new(contestant, Sync::Everysec);
            launch.aof_rewrite = AofRewrite::Off;
            let spill_maxmemory = spilled.then_some(flags.spill_maxmemory.as_str());
            let sample = measure(setup, &launch, keys, flags.value_bytes, spill_maxmemory)?;
            setup::progress(&format!(
                "{name}: {:.1} bytes per key, {:.1} of them anonymous",
                sample.rss_per_key(),
                sample.anonymous_per_key()
            ));
            samples[index].push(sample);
        }
    }
    write_page(setup, flags, keys, &samples)
}

fn measure(
    setup: &Setup,
    launch: &Launch,
    keys: u64,
    value_bytes: usize,
    spill_maxmemory: Option<&str>,
) -> Result<Sample, Error> {
    let place = Place::new(setup)?;
    let server = Server::start(setup, &place, launch, 0)?;
    setup::settle();
    let empty = procfs::memory(server.pid())?;
    let values = Values { bytes: value_bytes, generation: 0 };
    setup::fill(&server, keys, values)?;
    if let Some(maxmemory) = spill_maxmemory {
        spill(&server, maxmemory)?;
    }
    let full = procfs::memory(server.pid())?;
    let peak_bytes = procfs::rss_peak_bytes(server.pid())?;
    let mut script = VerifyScript::new(Order::From(0), keys, values, VERIFY_CONNECTIONS);
    load::run_closed(server.port(), VERIFY_CONNECTIONS, &mut script)?;
    Ok(Sample { empty, full, peak_bytes, keys })
}

/// Sets the limit and waits until memory no longer shrinks.
fn spill(server: &Server, maxmemory: &str) -> Result<(), Error> {
    let reply = server.client()?.call(&format!("CONFIG SET maxmemory {maxmemory}"))?;
    if reply != Reply::Simple("OK".into()) {
        return Err(Error::Refused { reply: format!("{reply:?}") });
    }
    let (mut last_bytes, mut still_looks) = (0, 0);
    for _ in 0..REST_LOOKS_MAX {
        thread::sleep(REST_LOOK_STEP);
        let bytes = procfs::memory(server.pid())?.anonymous_bytes;
        let is_still = bytes.abs_diff(last_bytes) <= bytes / 256;
        still_looks = if is_still { still_looks + 1 } else { 0 };
        last_bytes = bytes;
        if still_looks == REST_LOOKS {
            return Ok(());
        }
    }
    Err(Error::WrongAnswer { detail: format!("memory still changes a minute after maxmemory became {maxmemory}") })
}

fn write_page(setup: &Setup, flags: &Flags, keys: u64, samples: &[Vec<Sample>; HOLDER_COUNT]) -> Result<(), Error> {
    let method = format!(
        "A fresh server is loaded with {keys} keys of {KEY_BYTES} bytes with values of {} bytes, sync `everysec`. The \
         growth of its memory (`smaps_rollup`) is divided by the number of keys; {} bytes of the result are the data \
         itself. To measure spilled values, the server is loaded without a limit and then gets `CONFIG SET maxmemory \
         {}`; its memory is measured when it no longer changes. After the measurement, every value is read back and \
         compared.",
        flags.value_bytes,
        KEY_BYTES + flags.value_bytes,
        flags.spill_maxmemory
    );
    let spread = |index: usize, figure: fn(&Sample) -> f64| Spread::of(samples[index].iter().map(figure));
    let mut page = Page::new(setup, "memory", "Memory per key", &method);
    let rss = |index: usize| samples[index].iter().map(Sample::rss_per_key).collect::<Vec<f64>>();
    page.summary(&[
        SummaryRow {
            name: format!("RSS per key, resident, ÷ {}", peer::name()),
            measured: Spread::of_ratios(&rss(1), &rss(0)),
        },
        SummaryRow { name: "anonymous bytes per key, spilled".into(), measured: spread(2, Sample::anonymous_per_key) },
    ]);
    page.figure("", figure(spread));
    let mut table =
        Table::new(&["held by", "RSS bytes/key", "anonymous bytes/key", "RSS empty MiB", "RSS full MiB", "peak MiB"]);
    for (index, (name, ..)) in holders().into_iter().enumerate() {
        let last = samples[index].last().expect("there is at least one round");
        table.row([
            name.into(),
            spread(index, Sample::rss_per_key).to_string(),
            spread(index, Sample::anonymous_per_key).to_string(),
            mib(last.empty.rss_bytes),
            mib(last.full.rss_bytes),
            mib(last.peak_bytes),
        ]);
    }
    page.table("Figures", "The last three columns are from the last round.", &table);
    page.write(setup)
}

fn figure(spread: impl Fn(usize, fn(&Sample) -> f64) -> Spread) -> Figure {
    let resident = [Some(spread(0, Sample::rss_per_key)), Some(spread(1, Sample::rss_per_key))];
    let anonymous = |index| Some(spread(index, Sample::anonymous_per_key));
    Figure {
        title: "Memory per key".into(),
        series: [Contestant::Peer, Contestant::Larder].map(report::series_of).to_vec(),
        panels: vec![Panel {
            title: "Growth per key, payload included".into(),
            y_label: "bytes per key, less is better".into(),
            groups: vec![
                "RSS\nvalues resident".into(),
                "anonymous\nvalues resident".into(),
                "anonymous\nvalues spilled".into(),
            ],
            bars: vec![vec![resident[0], anonymous(0), None], vec![resident[1], anonymous(1), anonymous(2)]],
        }],
        columns: 1,
    }
}
