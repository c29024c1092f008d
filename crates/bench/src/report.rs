//! Writes the results: a section of a Markdown page with the figures, the machine and the command that repeats them, and the plots.

use std::fmt::{self, Write};
use std::fs;
use std::io::ErrorKind;
use std::process::Command;

use crate::error::Error;
use crate::peer;
use crate::section;
use crate::server::Contestant;
use crate::setup::Setup;
use crate::stats::{Spread, decimals};
use crate::svg::{Figure, Series};
use crate::workload::unix_ms;

/// A Markdown table.
pub struct Table {
    heads: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// No rows yet.
    pub fn new(heads: &[&str]) -> Self {
        Self { heads: heads.iter().map(ToString::to_string).collect(), rows: Vec::new() }
    }

    /// # Panics
    /// If the row does not have as many cells as the head.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let cells: Vec<String> = cells.into_iter().collect();
        assert_eq!(cells.len(), self.heads.len(), "a row has a cell for every head");
        self.rows.push(cells);
    }
}

/// First column left, the others right.
impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| {} |", self.heads.join(" | "))?;
        writeln!(f, "|---|{}", "---:|".repeat(self.heads.len() - 1))?;
        self.rows.iter().try_for_each(|row| writeln!(f, "| {} |", row.join(" | ")))
    }
}

/// One of the main results of a measurement.
pub struct SummaryRow {
    /// What was measured.
    pub name: String,
    /// The figure.
    pub measured: Spread,
}

/// A main result that is a ratio of two loads.
pub struct RatioRow {
    /// The ratio.
    pub ratio: SummaryRow,
    /// The p99 latency of the dividend and of the divisor, in microseconds.
    pub p99_us: [Spread; 2],
}

/// The report of one measurement, under construction. It becomes a section of a file.
pub struct Page {
    name: String,
    body: String,
    figures: Vec<(String, Figure)>,
}

impl Page {
    /// A page that compares Larder with Valkey. `name` selects the file and the section, `title` the headline, `method` the
    /// paragraph under it.
    pub fn new(setup: &Setup, name: &str, title: &str, method: &str) -> Self {
        Self::beside(setup, (peer::name(), &setup.valkey_command), name, title, method)
    }

    /// A page that compares Larder with the program `rival`, given by its name and its command.
    pub fn beside(setup: &Setup, rival: (&str, &str), name: &str, title: &str, method: &str) -> Self {
        Self::with_versions(setup, &[(rival.0, version(rival.1))], name, title, method)
    }

    /// A page that lists the name and version of each program that ran besides Larder.
    pub fn with_versions(setup: &Setup, others: &[(&str, String)], name: &str, title: &str, method: &str) -> Self {
        let mut body = format!("## {title}\n\n{method}\n\n{}", machine(setup, others));
        if setup.quick {
            body.push_str("\nThis is a quick run: its figures show that the bench works and little else.\n");
        }
        Self { name: name.to_owned(), body, figures: Vec::new() }
    }

    /// Appends a table under a heading, with a sentence about it.
    pub fn table(&mut self, heading: &str, about: &str, table: &Table) {
        let about = if about.is_empty() { String::new() } else { format!("{about}\n\n") };
        let _ = write!(self.body, "\n### {heading}\n\n{about}{table}");
    }

    /// Appends the table of the main results, if there are any.
    pub fn summary(&mut self, rows: &[SummaryRow]) {
        let mut table = Table::new(&["figure", "measured"]);
        for row in rows {
            table.row([row.name.clone(), row.measured.to_string()]);
        }
        self.summary_table(&table);
    }

    /// Appends the table of the main results with their latencies, if there are any.
    pub fn summary_with_p99(&mut self, rows: &[RatioRow]) {
        let mut table = Table::new(&["figure", "measured", "p99 ms", "p99 ms of the divisor"]);
        for row in rows {
            let p99_ms = row.p99_us.map(|p99_us| number(p99_us.median / 1000.0));
            table.row([row.ratio.name.clone(), row.ratio.measured.to_string()].into_iter().chain(p99_ms));
        }
        self.summary_table(&table);
    }

    fn summary_table(&mut self, table: &Table) {
        if !table.rows.is_empty() {
            self.table("Summary", "Figures are medians with their range.", table);
        }
    }

    /// Appends the ratios to the baseline: for each load its name, and the ratios of CPU, throughput and p99.
    pub fn baseline(&mut self, loads: impl Iterator<Item = (String, [Spread; 3])>) {
        let mut table = Table::new(&["load", "CPU ÷ baseline", "throughput ÷ baseline", "p99 ÷ baseline"]);
        for (name, ratios) in loads {
            table.row([name].into_iter().chain(ratios.map(|ratio| ratio.to_string())));
        }
        self.table(
            "Compared with the baseline",
            "The baseline is another build of Larder, in the same rounds.",
            &table,
        );
    }

    /// Appends a plot, kept in its own file `<page>-<suffix>.svg`, or `<page>.svg` without a suffix.
    pub fn figure(&mut self, suffix: &str, figure: Figure) {
        let separator = if suffix.is_empty() { "" } else { "-" };
        let file = format!("{}{separator}{suffix}.svg", self.name);
        let _ = write!(self.body, "\n![{}]({file})\n", figure.title);
        self.figures.push((file, figure));
    }

    /// Writes the page and its plots, and shows the page.
    pub fn write(self, setup: &Setup) -> Result<(), Error> {
        let dir = setup.out_dir();
        fs::create_dir_all(&dir).map_err(Error::io("create the directory of results"))?;
        for (file, figure) in &self.figures {
            fs::write(dir.join(file), figure.render()).map_err(Error::io("write a plot"))?;
        }
        let file = dir.join(section::file_of(&self.name));
        let mut text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read.map_err(Error::io("read a page"))?,
        };
        section::put(&mut text, &self.name, &self.body);
        fs::write(&file, text).map_err(Error::io("write a page"))?;
        println!("{}\nwritten to {}", self.body, file.display());
        Ok(())
    }
}

/// The legend entry of a contestant.
pub fn series_of(contestant: Contestant) -> Series {
    let colour = match contestant {
        Contestant::Peer => "#c8553d",
        Contestant::Larder => "#2a7f62",
        Contestant::Baseline => "#8fc1ae",
        Contestant::Floor => "#a9b4bd",
        Contestant::Nginx => "#e0a030",
        Contestant::Etcd => "#4a6fa5",
        Contestant::Minio => "#8d5a97",
        Contestant::Kvrocks => "#7a5c3e",
    };
    Series { name: contestant.name().into(), colour }
}

/// Date, machine and versions, and the command that repeats the measurement.
fn machine(setup: &Setup, others: &[(&str, String)]) -> String {
    let placing = if setup.no_pin {
        "not pinned".into()
    } else {
        format!("servers on core {}, load on core {}", setup.server_core, setup.load_core)
    };
    let facts = [
        ("date", date(unix_ms() / 1000)),
        ("machine", format!("{}, {placing}", cpu_model())),
        ("kernel", kernel()),
        ("larder", version(&setup.larder_command)),
    ];
    let rounds = ("rounds", setup.rounds().to_string());
    let mut list = String::new();
    for (name, fact) in facts.iter().chain(others).chain([&rounds]) {
        let _ = writeln!(list, "- {name}: {fact}");
    }
    let rerun = format!(
        "cargo build --release && cargo run --release -p bench -- {}",
        measuring_args(std::env::args().skip(1))
    );
    format!("{list}\nTo repeat it:\n\n```sh\n{rerun}\n```\n")
}

/// The flags that affect the measurement, without those for paths of programs and files.
fn measuring_args(mut args: impl Iterator<Item = String>) -> String {
    const PLACES: [&str; 15] = [
        "--larder-command",
        "--baseline",
        "--valkey-command",
        "--redis-command",
        "--nginx-command",
        "--wrk-command",
        "--etcd-command",
        "--minio-command",
        "--kvrocks-command",
        "--rabbitmq-command",
        "--beanstalkd-command",
        "--nats-command",
        "--samples",
        "--out-dir",
        "--work-dir",
    ];
    let mut kept: Vec<String> = Vec::new();
    while let Some(arg) = args.next() {
        let name = arg.split('=').next().unwrap_or_default();
        if name == "--baseline" {
            kept.push("--baseline PROGRAM".into());
        }
        if !PLACES.contains(&name) {
            kept.push(arg);
        } else if name == arg {
            args.next();
        }
    }
    kept.join(" ")
}

/// The kernel's version, without the suffix of its distribution.
fn kernel() -> String {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release.trim().split('-').next().filter(|version| !version.is_empty()).unwrap_or("unknown").into()
}

fn cpu_model() -> String {
    let text = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let models: Vec<&str> = text.lines().filter(|line| line.starts_with("model name")).collect();
    let model = models.first().and_then(|line| line.split_once(':')).map_or("unknown CPU", |(_, name)| name.trim());
    format!("{} × {model}", models.len())
}

/// The first line that the program prints about itself.
pub fn version(program: &str) -> String {
    // nginx and beanstalkd know only `-v`, and nginx answers on its error output.
    let run = |flag| Command::new(program).arg(flag).output().ok().filter(|output| output.status.success());
    let text = ["--version", "-v"].into_iter().find_map(run).map(|output| [output.stdout, output.stderr].concat());
    let line = text.and_then(|text| String::from_utf8_lossy(&text).lines().next().map(String::from));
    line.unwrap_or_else(|| program.to_string())
}

/// `YYYY-MM-DD` in UTC. Days to civil date as in Howard Hinnant, "chrono-Compatible Low-Level Date Algorithms".
pub fn date(unix_s: u64) -> String {
    let days = unix_s / 86_400 + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    format!("{year:04}-{month:02}-{day:02}")
}

/// A number with three significant digits.
pub fn number(value: f64) -> String {
    format!("{value:.*}", decimals(value))
}

/// Bytes as MiB.
pub fn mib(bytes: u64) -> String {
    number(bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_turn_over_where_the_calendar_does() {
        for (unix_s, text) in [
            (0, "1970-01-01"),
            (951_782_399, "2000-02-28"),
            (951_782_400, "2000-02-29"),
            (951_868_800, "2000-03-01"),
            (1_798_761_599, "2026-12-31"),
            (1_798_761_600, "2027-01-01"),
        ] {
            assert_eq!(date(unix_s), text);
        }
    }

    #[test]
    fn the_command_on_a_page_has_no_paths() {
        let args = "compare --valkey-command /a --baseline /b --rounds 5 --out-dir=/c --baseline-commit abc";
        let shown = measuring_args(args.split(' ').map(String::from));
        assert_eq!(shown, "compare --baseline PROGRAM --rounds 5 --baseline-commit abc");
    }

    #[test]
    fn a_table_is_markdown() {
        let mut table = Table::new(&["a", "b"]);
        table.row(["1".into(), "2".into()]);
        assert_eq!(table.to_string(), "| a | b |\n|---|---:|\n| 1 | 2 |\n");
    }
}
