//! The line that describes a connection in CLIENT LIST, CLIENT INFO and ACL LOG.

use crate::context::host::{ClientView, Host};
use crate::context::table::Table;
use wire::reply::Protocol;

/// The line of a connection in CLIENT LIST, without a line end; empty if the connection is closed.
pub(crate) fn line_of(host: &dyn Host, id: u64) -> Vec<u8> {
    let mut line = Vec::new();
    if let Some(view) = host.clients().view(id) {
        put_line(host.users().table(), &view, &mut line);
        line.pop();
    }
    line
}

/// Writes a connection's line of CLIENT LIST. Fields for features that this server lacks have the value for "none".
pub(crate) fn put_line(table: &Table, view: &ClientView, out: &mut Vec<u8>) {
    let mut text = |text: &str| out.extend_from_slice(text.as_bytes());
    text(&format!("id={} addr={} laddr={} fd={} name=", view.id, view.address, view.local_address, view.fd));
    out.extend_from_slice(&view.name);
    let command = view.command.map_or_else(|| "NULL".to_owned(), |number| table.full_name(number));
    let protocol = match view.protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    let multi = view.queued_count.map_or(-1, |count| count as i64);
    let middle = format!(
        " age={} idle={} flags={} capa={} db={} sub={} psub={} ssub={} multi={multi} watch={} qbuf={} qbuf-free={} \
         argv-mem=0 multi-mem={} rbs={} rbp={} obl={} oll=0 omem={} tot-mem={} events=r cmd={command} user={} redir={} \
         resp={protocol} lib-name=",
        view.age_seconds,
        view.idle_seconds,
        view.flags,
        view.capabilities,
        view.db.0,
        view.subscriptions.channels,
        view.subscriptions.patterns,
        view.subscriptions.shards,
        view.watched_count,
        view.query_bytes,
        view.query_free_bytes,
        view.queued_bytes,
        view.output_bytes,
        view.output_bytes,
        view.output_bytes,
        view.output_bytes,
        view.memory_bytes,
        String::from_utf8_lossy(&view.user),
        view.tracking.map_or(-1, |tracking| tracking.redirect as i64),
    );
    out.extend_from_slice(middle.as_bytes());
    out.extend_from_slice(&view.lib_name);
    out.extend_from_slice(b" lib-ver=");
    out.extend_from_slice(&view.lib_version);
    let end = format!(
        " tot-net-in={} tot-net-out={} tot-cmds={}\n",
        view.received_bytes, view.sent_bytes, view.command_count
    );
    out.extend_from_slice(end.as_bytes());
}
