//! `larder backup`: requests a backup from a running server.

use crate::remote::{ConnectOptions, Failure};
use config::Loaded;
use config::exit::Exit;
use std::io::{self, Write};
use std::path::Path;
use wire::value::Value;

/// Requests a backup into `target`, and prints its path and size.
pub fn request(server: &ConnectOptions, target: &Path, is_kept: bool, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    let address = server.address(&loaded.settings);
    let is_url = datadir::backup::as_url(target).is_some();
    let target = if is_url { Ok(target.to_owned()) } else { std::path::absolute(target) };
    let done = target.map_err(Failure::Io).and_then(|target| {
        let target = target.into_os_string().into_encoded_bytes();
        let mut command: Vec<&[u8]> = vec![b"BACKUP", &target];
        command.extend(is_kept.then_some(&b"KEEP"[..]));
        server.connect(&loaded.settings, None)?.execute(&command)
    });
    match done {
        Ok(reply) => print_result(out, &reply),
        Err(failure) => {
            eprintln!("larder: {}", failure.message(&address));
            Exit::Failed
        }
    }
}

fn print_result(out: &mut dyn Write, reply: &Value) -> Exit {
    let Value::Array(parts) = reply else { return Exit::Failed };
    let text = |at: usize| parts.get(at).and_then(Value::as_bytes).map_or_default(String::from_utf8_lossy);
    let bytes = |at: usize| match parts.get(at) {
        Some(Value::Integer(bytes)) => *bytes,
        _ => 0,
    };
    let result: io::Result<()> =
        writeln!(out, "{}: {} bytes copied, {} bytes shared with earlier files", text(1), bytes(3), bytes(5));
    if let Some(Value::Integer(count)) = parts.get(7) {
        eprintln!(
            "larder: the backup lacks {count} blob files, which are lost or on no member that answers; the server's log names them"
        );
        return Exit::Incomplete;
    }
    if result.is_ok() { Exit::Success } else { Exit::Failed }
}
