//! COMPACT and SCRUB, which start background work on every replica of the client's node. `INFO persistence` shows its progress.

use engine::call::{Call, Flow};
use engine::error::Error;
use engine::spec::{Flags, ROW, Spec};

const MAINTAINING: Flags = Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::DANGEROUS);

pub(super) const COMPACT: Spec = Spec {
    name: "compact",
    flags: MAINTAINING,
    since: "larder 0.3",
    summary: "Starts to free the disk space of deleted and overwritten values on this node.",
    handler: compact,
    ..ROW
};

pub(super) const SCRUB: Spec = Spec {
    name: "scrub",
    flags: MAINTAINING,
    since: "larder 0.3",
    summary: "Starts to verify the checksums of all data on this node, and to repair what is damaged.",
    handler: scrub,
    ..ROW
};

fn compact(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.host.request_compaction();
    call.reply.simple("OK");
    Ok(Flow::Done)
}

fn scrub(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.host.request_scrub();
    call.reply.simple("OK");
    Ok(Flow::Done)
}
