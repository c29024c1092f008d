//! Turns what the shards have found into the reply of a command, in the shapes of Redis 8.

mod cursors;
mod info;
mod marking;
mod rows;

use crate::aggregate::{Row, sort_rows};
use crate::definition::Definition;
use crate::error::Error;
use crate::guard::Guard;
use crate::index::Summary;
use crate::request::{Output, Request};
use crate::run::Found;
use crate::value::Rank;
use base::TimeMs;
use rows::Table;
use std::collections::BTreeSet;
use std::sync::Arc;
use wire::reply::{Protocol, Reply};

pub use cursors::{Cursors, Owner};

/// What a database has for a command.
pub enum Answer {
    /// For FT.INFO.
    Summary(Summary),
    /// For FT.TAGVALS.
    Tags(BTreeSet<Box<[u8]>>),
    /// For a query.
    Found(Arc<Request>, Found),
}

/// What a reply needs of the server.
pub struct Context<'a> {
    /// The cursors of this node.
    pub cursors: &'a Cursors,
    /// The client's user and database.
    pub owner: Owner<'a>,
    /// The time.
    pub now: TimeMs,
    /// The time that the command has taken so far.
    pub elapsed_us: u64,
    /// A random number.
    pub random: u64,
}

impl Answer {
    /// Writes the reply. After an error, the caller discards what was written.
    pub fn reply(
        self,
        definition: &Definition,
        context: &Context<'_>,
        guard: &Guard<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Error> {
        match self {
            Answer::Summary(summary) => info::put_info(definition, &summary, reply),
            Answer::Tags(tags) => {
                reply.set(tags.len());
                for tag in &tags {
                    reply.bulk(tag);
                }
            }
            Answer::Found(request, found) if request.is_profiled => {
                if reply.protocol() == Protocol::Resp3 {
                    reply.map(2);
                    reply.simple("Results");
                } else {
                    reply.array(2);
                }
                put_found(&request, found, context, guard, reply)?;
                put_profile(&request, context, reply);
            }
            Answer::Found(request, found) => put_found(&request, found, context, guard, reply)?,
        }
        Ok(())
    }
}

/// The rows of the page in their order, and the number of all results.
fn page_of(request: &Request, Found { mut total_count, skipped_count, mut rows }: Found) -> (Vec<Row>, u64) {
    if let Some(nearest) = request.query.nearest {
        let by_distance =
            |one: &Row, other: &Row| Rank::Number(one.distance).compare(Rank::Number(other.distance), false);
        sort_rows(&mut rows, &|one, other| by_distance(one, other).then_with(|| one.key.cmp(&other.key)));
        rows.truncate(nearest.count);
        total_count = rows.len() as u64;
    }
    let by_rank = |one: &Row, other: &Row| one.rank.rank().compare(other.rank.rank(), request.is_descending);
    sort_rows(&mut rows, &|one, other| by_rank(one, other).then_with(|| one.key.cmp(&other.key)));
    rows.drain(..rows.len().min(request.page.start - skipped_count));
    rows.truncate(request.page.len());
    (rows, total_count)
}

fn put_found(
    request: &Request,
    found: Found,
    context: &Context<'_>,
    guard: &Guard<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Error> {
    let (mut rows, mut total_count) = page_of(request, found);
    match &request.output {
        Output::Documents(listing) => {
            rows.iter_mut().try_for_each(|row| marking::mark(request, listing, row, guard))?;
            rows::put_documents(request, listing, &rows, total_count, reply);
        }
        Output::Rows { steps, cursor } => {
            for step in steps {
                rows = step.run(rows, context.random, guard)?;
                total_count = if step.changes_total() { rows.len() as u64 } else { total_count };
            }
            let mut table = Table { shown: request.shown.clone(), rows: rows.into_iter(), total_count };
            match cursor {
                Some(options) => context.cursors.open(table, *options, context, reply)?,
                None => table.put_rows(usize::MAX, reply),
            }
        }
    }
    Ok(())
}

fn put_profile(request: &Request, context: &Context<'_>, reply: &mut Reply<'_>) {
    if reply.protocol() == Protocol::Resp3 {
        reply.simple("Profile");
    }
    reply.map(2);
    reply.simple("Shards");
    reply.array(1);
    reply.map(2);
    reply.simple("Total profile time");
    reply.double(context.elapsed_us as f64 / 1000.0);
    reply.simple("Query");
    reply.bulk(request.explain().as_bytes());
    reply.simple("Coordinator");
    reply.map(0);
}
