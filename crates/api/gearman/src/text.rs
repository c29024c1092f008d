//! The administrative text protocol: `status`, `workers` and others. Most responses end with a line that has only a
//! dot.

use crate::connection::GearmanConnection;
use crate::handle;
use base::number::parse_i64;
use service::executor::{ErrorCode, ErrorReply};
use service::socket::End;
use std::collections::BTreeSet;
use std::io::Write;
use wire::value::Value;

/// Page size for JSCAN.
const PAGE_JOBS: &[u8] = b"1000";
/// Page size for QSCAN.
const PAGE_KEYS: &[u8] = b"10000";

impl GearmanConnection {
    /// Handles an administrative command.
    pub(super) async fn handle_line(&mut self, line: &[u8]) -> Result<(), End> {
        let args: Vec<&[u8]> = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
        match &args[..] {
            [b"status"] => self.write_functions(false).await?,
            [b"prioritystatus"] => self.write_functions(true).await?,
            [b"workers"] => self.write_workers(),
            [b"version"] => self.write_text(format_args!("OK {}\n", env!("CARGO_PKG_VERSION"))),
            [b"getpid"] => self.write_text(format_args!("OK {}\n", std::process::id())),
            [b"maxqueue", function] => self.set_length_max(function, b"0").await?,
            [b"maxqueue", function, length] => self.set_length_max(function, length).await?,
            [b"show", b"jobs"] => self.write_jobs(false).await?,
            [b"show", b"unique", b"jobs"] => self.write_jobs(true).await?,
            [b"cancel", b"job", handle] => self.cancel(handle).await?,
            [b"maxqueue", ..] => self.write_text(format_args!(
                "ERR INVALID_ARGUMENTS maxqueue+takes+a+function+and+one+length+for+all+priorities\r\n"
            )),
            _ => {
                let name = String::from_utf8_lossy(args.first().copied().unwrap_or_default()).into_owned();
                self.write_text(format_args!("ERR UNKNOWN_COMMAND Unknown+server+command{name}\r\n"));
            }
        }
        Ok(())
    }

    fn write_text(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing to memory cannot fail.
        let _ = self.out.write_fmt(line);
    }

    /// The names of all queues.
    pub(super) async fn queues(&mut self) -> Result<Vec<Vec<u8>>, End> {
        let (mut cursor, mut queues) = (b"0".to_vec(), Vec::new());
        loop {
            let page = self.look_up(&[b"QSCAN", &cursor, b"COUNT", PAGE_KEYS]).await?;
            let Value::Array(parts) = page else { return Ok(queues) };
            let [Value::Bulk(next), Value::Array(names)] = &parts[..] else { return Ok(queues) };
            queues.extend(names.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec));
            cursor.clone_from(next);
            if cursor == b"0" {
                queues.sort();
                queues.dedup();
                return Ok(queues);
            }
        }
    }

    /// `status`: function, jobs, running ones, workers. `prioritystatus`: function, waiting jobs by priority, workers.
    async fn write_functions(&mut self, by_priority: bool) -> Result<(), End> {
        let workers = self.hub.workers();
        let mut functions: BTreeSet<Vec<u8>> = self.queues().await?.into_iter().collect();
        functions.extend(workers.values().flat_map(|worker| worker.functions.iter().cloned()));
        functions.retain(|function| self.may(&[b"QSTAT", function]));
        for function in functions {
            let worker_count = workers.values().filter(|worker| worker.functions.contains(&function)).count();
            self.out.extend_from_slice(&function);
            if by_priority {
                let [low, normal, high] = self.waiting_counts(&function).await?;
                self.write_text(format_args!("\t{high}\t{normal}\t{low}\t{worker_count}\n"));
            } else {
                let found = self.look_up(&[b"QSTAT", &function]).await?;
                let number = |name| found.field(name).map_or(0, Value::integer);
                let running = number("leased");
                let all = number("len") + number("delayed") + running;
                self.write_text(format_args!("\t{all}\t{running}\t{worker_count}\n"));
            }
        }
        self.write_text(format_args!(".\n"));
        Ok(())
    }

    async fn waiting_counts(&mut self, function: &[u8]) -> Result<[i64; 3], End> {
        let mut counts = [0; 3];
        if let Value::Array(parts) = self.look_up(&[b"HUSTMQ", b"STAT", function]).await?
            && let [_, Value::Array(figures)] = &parts[..]
        {
            counts.iter_mut().zip(figures).for_each(|(count, figure)| *count = figure.integer());
        }
        Ok(counts)
    }

    fn write_workers(&mut self) {
        for (number, mut worker) in self.hub.workers() {
            worker.functions.retain(|function| self.may(&[b"QSTAT", function]));
            let address = worker.address.rsplit_once(':').map_or(&*worker.address, |(address, _)| address);
            let name = if worker.name.is_empty() { b"-" } else { &worker.name[..] };
            // Writing to memory cannot fail.
            let _ = write!(self.out, "{number} {address} ");
            self.out.extend_from_slice(name);
            self.out.extend_from_slice(b" :");
            for function in &worker.functions {
                self.out.push(b' ');
                self.out.extend_from_slice(function);
            }
            self.out.push(b'\n');
        }
        self.out.extend_from_slice(b".\n");
    }

    /// `show jobs`: handle, failures, 0, whether it waits. `show unique jobs`: the unique id.
    async fn write_jobs(&mut self, by_unique: bool) -> Result<(), End> {
        for queue in self.queues().await? {
            let mut cursor = b"0".to_vec();
            loop {
                let args = [b"JSCAN", &cursor[..], b"COUNT", PAGE_JOBS, b"QUEUE", &queue, b"REPLY", b"all"];
                let Value::Array(parts) = self.look_up(&args).await? else { break };
                let [Value::Bulk(next), Value::Array(jobs)] = &parts[..] else { break };
                for job in jobs {
                    let text = |name| job.field(name).and_then(Value::as_bytes).unwrap_or_default();
                    if by_unique {
                        self.out.extend_from_slice(text("key"));
                        self.out.push(b'\n');
                    } else {
                        self.out.extend_from_slice(&handle::of_id(text("id")));
                        let (nacks, waits) =
                            (job.field("nacks").map_or(0, Value::integer), u8::from(text("state") == b"queued"));
                        self.write_text(format_args!("\t{nacks}\t0\t{waits}\n"));
                    }
                }
                self.flush().await?;
                cursor.clone_from(next);
                if cursor == b"0" {
                    break;
                }
            }
        }
        self.write_text(format_args!(".\n"));
        Ok(())
    }

    async fn set_length_max(&mut self, function: &[u8], length: &[u8]) -> Result<(), End> {
        let Some(length) = parse_i64(length) else {
            self.write_text(format_args!("ERR INVALID_ARGUMENTS The+length+must+be+an+integer\r\n"));
            return Ok(());
        };
        // A length below 1 is no limit.
        let length = length.max(0).to_string();
        match self.execute(&[b"QSET", function, b"MAXLEN", length.as_bytes()]).await? {
            Err(error) => self.write_error(&error),
            Ok(_) => self.write_text(format_args!("OK\n")),
        }
        Ok(())
    }

    fn write_error(&mut self, error: &ErrorReply) {
        let text = error.to_string().replace(' ', "+");
        self.write_text(format_args!("ERR SERVER_ERROR {text}\r\n"));
    }

    async fn cancel(&mut self, handle: &[u8]) -> Result<(), End> {
        let reply = match self.id_of(handle).await? {
            Some(id) => Some(self.execute_after_script(&[b"DELJOB", &id]).await?),
            None => None,
        };
        match reply {
            // The other errors say that the handle names no job.
            Some(Err(error)) if !matches!(error.code(), ErrorCode::Err | ErrorCode::Other | ErrorCode::WrongType) => {
                self.write_error(&error);
            }
            Some(Ok(count)) if count.integer() == 1 => self.write_text(format_args!("OK\r\n")),
            _ => self.write_text(format_args!("ERR UNKNOWN_JOB\r\n")),
        }
        Ok(())
    }
}
