//! Writes the log to stderr, with one line of text or one JSON object per event. The level can change while the server
//! runs.
//!
//! Deliberately not here: the queue in front of stderr (`config::stderr`); files, rotation, syslog. Redirect stderr instead.
//!
//! Source: the twelve-factor rule for logs; `tracing-subscriber` does the work.

use config::one_line::escaped;
use config::redact::without_credentials;
use config::{LogFormat, LogLevel};
use std::io::{IsTerminal, Write, stderr};
use tracing::Subscriber;
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, Registry, reload};

pub use config::stderr::flush;

/// Changes the log's level.
#[derive(Clone, Debug)]
pub struct LogControl {
    filter: reload::Handle<LevelFilter, Registry>,
}

impl LogControl {
    /// Logs events at `level` and above.
    pub fn set_level(&self, level: LogLevel) {
        // This fails only if the log no longer exists, and then the error could not be logged either.
        let _ = self.filter.reload(filter_of(level));
    }
}

/// Starts logging for the whole process.
///
/// # Panics
/// If called twice.
pub fn start(format: LogFormat, level: LogLevel) -> LogControl {
    // https://no-color.org
    let wants_colours = std::env::var_os("NO_COLOR").is_none_or(|text| text.is_empty());
    start_queue();
    let (subscriber, control) = subscriber(format, level, || Queued, stderr().is_terminal() && wants_colours);
    let started = tracing::subscriber::set_global_default(subscriber);
    assert!(started.is_ok(), "logging is started once");
    control
}

/// Keeps a blocked stderr from blocking this process.
pub(crate) fn start_queue() {
    if config::stderr::start() {
        crate::stderr_watchdog::start();
    }
}

/// Queues each write as one line for stderr.
struct Queued;

impl Write for Queued {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        config::stderr::write(String::from_utf8_lossy(line).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn subscriber<W>(
    format: LogFormat,
    level: LogLevel,
    writer: W,
    is_coloured: bool,
) -> (Box<dyn Subscriber + Send + Sync>, LogControl)
where
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    let (filter, handle) = reload::Layer::new(filter_of(level));
    let lines = fmt::layer().with_target(false).with_ansi(is_coloured);
    let lines = match format {
        LogFormat::Text => lines.with_writer(Lines { writer, is_coloured, is_json: false }).compact().boxed(),
        LogFormat::Json => lines
            .with_writer(Lines { writer, is_coloured: false, is_json: true })
            .json()
            .flatten_event(true)
            .with_ansi(false)
            .boxed(),
    };
    // `s3s` logs what clients do wrong as errors of the server.
    let ours = filter_fn(|event| !event.target().starts_with("s3s"));
    (Box::new(Registry::default().with(filter).with(ours).with(lines)), LogControl { filter: handle })
}

/// Makes writers that write each event as one line, whatever text of scripts and clients it contains, and
/// without the credentials of URLs.
struct Lines<W> {
    writer: W,
    is_coloured: bool,
    is_json: bool,
}

struct Line<W> {
    writer: W,
    is_coloured: bool,
    is_json: bool,
}

impl<'w, W: MakeWriter<'w>> MakeWriter<'w> for Lines<W> {
    type Writer = Line<W::Writer>;

    fn make_writer(&'w self) -> Self::Writer {
        Line { writer: self.writer.make_writer(), is_coloured: self.is_coloured, is_json: self.is_json }
    }
}

impl<W: Write> Write for Line<W> {
    fn write(&mut self, event: &[u8]) -> std::io::Result<usize> {
        // The formatter adds the colour codes. It has already escaped those in other text.
        let is_escaped = |char: char| char.is_control() && !self.is_json && !(self.is_coloured && char == '\x1b');
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        self.writer.write_all(format!("{}\n", escaped(&without_credentials(&text), is_escaped)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.writer.flush()
    }
}

fn filter_of(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Trace => LevelFilter::TRACE,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Off => LevelFilter::OFF,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Captured(Arc<Mutex<Vec<u8>>>);

    impl Write for Captured {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(bytes)
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn lines_of(format: LogFormat, log: impl Fn(&LogControl)) -> Vec<String> {
        let captured = Captured::default();
        let writer = captured.clone();
        let (subscriber, control) = subscriber(format, LogLevel::Info, move || writer.clone(), false);
        tracing::subscriber::with_default(subscriber, || log(&control));
        let text = String::from_utf8(captured.0.lock().clone()).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn text_is_one_line_with_its_fields() {
        let lines = lines_of(LogFormat::Text, |_| tracing::warn!(port = 6379, "port is taken"));
        assert_eq!(lines.len(), 1);
        assert!(lines[0].ends_with("WARN port is taken port=6379"), "{lines:?}");
    }

    #[test]
    fn an_event_is_one_line_whatever_is_in_it() {
        for format in [LogFormat::Text, LogFormat::Json] {
            let forged = "done\n2026-01-01T00:00:00Z ERROR all is lost\r\x1b[2J";
            let lines = lines_of(format, |_| tracing::info!(value = forged, "{forged}"));
            assert_eq!(lines.len(), 1, "{lines:?}");
            assert!(!lines[0].contains(char::is_control) && lines[0].contains("all is lost\\r"), "{lines:?}");
        }
    }

    #[test]
    fn json_is_one_object_with_its_fields_on_top() {
        let lines = lines_of(LogFormat::Json, |_| tracing::info!(port = 6379, "ready"));
        let part = r#""level":"INFO","message":"ready","port":6379}"#;
        assert!(lines[0].starts_with("{\"timestamp\":") && lines[0].ends_with(part), "{lines:?}");
    }

    #[test]
    fn the_level_can_be_changed_in_between() {
        let lines = lines_of(LogFormat::Text, |control| {
            tracing::debug!("too quiet");
            control.set_level(LogLevel::Debug);
            tracing::debug!("heard");
            control.set_level(LogLevel::Off);
            tracing::error!("not wanted");
        });
        assert_eq!(lines.len(), 1);
        assert!(lines[0].ends_with("heard"));
    }
}
