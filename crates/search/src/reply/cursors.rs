//! The cursors of FT.AGGREGATE. A cursor holds the remaining rows of its result, so later writes do not change them.

use super::Context;
use super::rows::Table;
use crate::aggregate::Row;
use crate::arguments::{Arguments, unknown_argument};
use crate::error::{Error, invalid};
use crate::request::CursorOptions;
use base::{DbId, TimeMs};
use budget::{Charge, Part};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use wire::reply::Reply;

/// An ID has at most so many bits, which every client can hold as a number.
const ID_BITS: u32 = 48;
/// What a cursor counts beside its rows. That also limits their number.
const CURSOR_BYTES: usize = 4 << 10;

/// The user that may read a cursor, and its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner<'a> {
    /// The name of the user.
    pub user: &'a [u8],
    /// The database.
    pub db: DbId,
}

struct Cursor {
    user: Box<[u8]>,
    db: DbId,
    table: Table,
    options: CursorOptions,
    expires: TimeMs,
    charge: Charge,
}

/// The open cursors of a node.
#[derive(Default)]
pub struct Cursors(Mutex<BTreeMap<u64, Cursor>>);

impl Cursors {
    /// Those of this process, whichever shard has made them.
    pub fn of_process() -> &'static Cursors {
        static CURSORS: Cursors = Cursors(Mutex::new(BTreeMap::new()));
        &CURSORS
    }

    /// Closes the cursors that have been idle for too long.
    pub fn close_idle(&self, now: TimeMs) {
        let idle: Vec<_> = self.0.lock().extract_if(.., |_, cursor| cursor.expires <= now).collect();
        drop(idle);
    }

    /// Writes the first rows, and keeps the others.
    pub(super) fn open(
        &self,
        table: Table,
        options: CursorOptions,
        context: &Context<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Error> {
        let Owner { user, db } = context.owner;
        let mut charge = Charge::new(Part::Cursors, 0);
        if options.batch_count < table.rows.len() {
            self.close_idle(context.now);
            let bytes = CURSOR_BYTES + table.rows.as_slice().iter().map(Row::bytes).sum::<usize>();
            let own_bytes =
                self.0.lock().values().filter(|cursor| *cursor.user == *user).map(|cursor| cursor.charge.bytes()).sum();
            if !Part::Cursors.admits(own_bytes, bytes) {
                return Err(Error::NoMemory);
            }
            charge.set(bytes);
        }
        let cursor = Cursor { user: user.into(), db, table, options, expires: context.now, charge };
        self.put_batch(context.random >> (u64::BITS - ID_BITS) | 1, cursor, context.now, reply);
        Ok(())
    }

    /// Runs FT.CURSOR READ, or DEL, with the arguments after the name of the index.
    pub fn run(
        &self,
        is_read: bool,
        all: &[&[u8]],
        owner: Owner<'_>,
        now: TimeMs,
        reply: &mut Reply<'_>,
    ) -> Result<(), Error> {
        let mut arguments = Arguments(all);
        let id = arguments.count("the cursor")? as u64;
        let count = (is_read && arguments.take("COUNT")).then(|| arguments.count("COUNT")).transpose()?;
        arguments.keyword().map_or(Ok(()), |word| Err(unknown_argument(&word)))?;
        let is_usable =
            |_: &u64, cursor: &mut Cursor| owner == Owner { user: &cursor.user, db: cursor.db } && now < cursor.expires;
        let found = self.0.lock().extract_if(id..=id, is_usable).next();
        let (_, mut cursor) = found.ok_or_else(|| invalid!("Cursor not found, id: {id}"))?;
        if is_read {
            cursor.options.batch_count = count.filter(|count| *count != 0).unwrap_or(cursor.options.batch_count);
            self.put_batch(id, cursor, now, reply);
        } else {
            reply.ok();
        }
        Ok(())
    }

    fn put_batch(&self, mut id: u64, mut cursor: Cursor, now: TimeMs, reply: &mut Reply<'_>) {
        reply.array(2);
        cursor.table.put_rows(cursor.options.batch_count, reply);
        // If the rows are not delivered, a further batch would leave a gap.
        if cursor.table.rows.as_slice().is_empty() || reply.is_refused() {
            return reply.integer(0);
        }
        cursor.expires = TimeMs(now.0 + cursor.options.idle_ms as i64);
        let mut cursors = self.0.lock();
        while cursors.contains_key(&id) {
            id += 1;
        }
        cursors.insert(id, cursor);
        reply.integer(id as i64);
    }
}
