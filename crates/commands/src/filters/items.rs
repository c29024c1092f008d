//! Commands that create Bloom filters, add items and look them up.

use crate::documents::INEXACT;
use base::number::{parse_f64, parse_i64};
use bloom::{ItemHash, Shape};
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::host::Host;
use engine::modules::ensure_enabled;
use engine::room::ensure_elements_fit;
use keyspace::{Event, Kind, Stop};
use values::effect::FilterChange;

/// Releases before 0.4 cannot read a larger filter.
const EARLIER_BYTES_MAX: u64 = 512 << 20;
const EXPANSION_MAX: i64 = 32768;
/// What an item takes in the journal, apart from the key.
const ITEM_BYTES: usize = 24;

pub(super) const NOT_FOUND: Error = Error::text("ERR not found");
const FULL: Error = Error::text("ERR non scaling filter is full");
const TOO_LARGE: Error = Error::at(Limit::Size, "ERR the filter would exceed 2 GiB or the smallest error rate");

/// How an absent filter is created.
#[derive(Clone, Copy)]
struct Options {
    capacity: u64,
    error_rate: f64,
    expansion: Option<u32>,
    is_scaling: bool,
    may_create: bool,
}

const DEFAULTS: Options =
    Options { capacity: 100, error_rate: 0.01, expansion: None, is_scaling: true, may_create: true };

fn capacity(arg: &[u8]) -> Result<u64, Error> {
    let capacity = parse_i64(arg).ok_or(Error::text("ERR bad capacity"))?;
    if 0 < capacity { Ok(capacity as u64) } else { Err(Error::text("ERR (capacity should be larger than 0)")) }
}

fn error_rate(arg: &[u8]) -> Result<f64, Error> {
    let rate = parse_f64(arg).ok_or(Error::text("ERR bad error rate"))?;
    if 0.0 < rate && rate < 1.0 { Ok(rate) } else { Err(Error::text("ERR (0 < error rate range < 1)")) }
}

fn expansion(arg: &[u8]) -> Result<u32, Error> {
    let factor = parse_i64(arg).filter(|factor| (0..=EXPANSION_MAX).contains(factor));
    Ok(factor.ok_or(Error::text("ERR bad expansion"))? as u32)
}

impl Options {
    /// Reads options from argument `at` on. Returns the position of ITEMS, or the number of arguments.
    fn parse(&mut self, call: &Call<'_>, mut at: usize) -> Result<usize, Error> {
        while let Some(option) = call.args.nth(at) {
            let mut operand = || {
                at += 1;
                call.args.nth(at).ok_or(Error::Syntax)
            };
            match &option.to_ascii_uppercase()[..] {
                b"CAPACITY" => self.capacity = capacity(operand()?)?,
                b"ERROR" => self.error_rate = error_rate(operand()?)?,
                b"EXPANSION" => self.expansion = Some(expansion(operand()?)?),
                b"NONSCALING" => self.is_scaling = false,
                b"NOCREATE" => self.may_create = false,
                b"ITEMS" => break,
                _ => return Err(Error::Syntax),
            }
            at += 1;
        }
        Ok(at)
    }

    fn create(self, call: &mut Call<'_>) -> Result<(), Error> {
        if !self.may_create {
            return Err(NOT_FOUND);
        }
        // The settings of a primary supply the missing options, and can override the others.
        if call.session.is_exact {
            return Err(INEXACT);
        }
        put_shape(call, &self.shape().ok_or(TOO_LARGE)?)
    }

    fn shape(self) -> Option<Shape> {
        let expansion = Some(self.expansion.unwrap_or(2)).filter(|factor| self.is_scaling && 0 < *factor);
        Shape::new(self.capacity, self.error_rate, expansion)
    }
}

/// Whether a filter of this shape may be stored.
///
/// # Errors
/// Another member may run a release that cannot read it.
pub fn ensure_storable(host: &dyn Host, shape: &Shape) -> Result<(), Error> {
    if EARLIER_BYTES_MAX < shape.bytes() && !host.has_redis_8() {
        return Err(Error::at(
            Limit::Feature,
            "ERR a filter above 512 MiB is available after `larder cluster upgrade`",
        ));
    }
    ensure_enabled(host, Kind::Bloom)
}

/// Creates the filter at the command's key, or lets it grow.
pub(super) fn put_shape(call: &mut Call<'_>, shape: &Shape) -> Result<(), Error> {
    ensure_storable(call.host, shape)?;
    call.tx.change_filter(call.args.at(1), FilterChange::Shape(&shape.encode()));
    Ok(())
}

/// BF.RESERVE
pub(super) fn reserve(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut options = Options { error_rate: error_rate(call.arg(2))?, capacity: capacity(call.arg(3))?, ..DEFAULTS };
    if options.parse(call, 4)? < call.arg_count() {
        return Err(Error::Syntax);
    }
    if !options.is_scaling && options.expansion.is_some_and(|factor| 0 < factor) {
        return Err(Error::text("ERR nonscaling filters cannot expand"));
    }
    if call.tx.filter(call.args.at(1))?.is_some() {
        return Err(Error::text("ERR item exists"));
    }
    options.create(call)?;
    call.notify(Event::Module, "bf.reserve", call.arg(1));
    call.reply.ok();
    Ok(Flow::Done)
}

/// Refuses items that would allocate more of a sparse filter than there is memory for. Each bit can take a new block.
fn ensure_blocks_fit(call: &mut Call<'_>, options: Options) -> Result<(), Error> {
    let item_count = call.arg_count();
    let bytes_of = |shape: &Shape, allocated: usize| {
        let bit_count = shape.layers.last().map_or(0, |layer| layer.hash_count as usize) * item_count;
        (bit_count * values::bloom_filter::BLOCK_BYTES).min((shape.bytes() as usize).saturating_sub(allocated))
    };
    let bytes = match call.tx.filter(call.args.at(1))? {
        Some(filter) => bytes_of(filter.shape(), filter.heap_bytes()),
        None => options.shape().map_or(0, |shape| bytes_of(&shape, 0)),
    };
    ensure_elements_fit(&call.reply, 1, bytes)
}

/// Adds an item to a filter that exists. Returns whether it is new.
fn add_item(call: &mut Call<'_>, item: &[u8]) -> Result<bool, Error> {
    let (key, item) = (call.arg(1), ItemHash::of(item));
    let filter = call.tx.filter(key)?.ok_or(NOT_FOUND)?;
    if filter.contains(item) {
        return Ok(false);
    }
    if filter.shape().is_full() {
        match filter.shape().grown() {
            Some(grown) => put_shape(call, &grown)?,
            None if filter.shape().is_scaling() => return Err(TOO_LARGE),
            // The primary has refused the item, too. That is no reason to stop following it.
            None if call.session.is_primary => return Ok(false),
            None => return Err(FULL),
        }
    }
    call.tx.change_filter(key, FilterChange::Add(item));
    Ok(true)
}

/// BF.ADD
pub(super) fn add(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.tx.filter(call.args.at(1))?.is_none() {
        DEFAULTS.create(call)?;
    }
    let is_new = add_item(call, call.arg(2))?;
    if is_new {
        call.notify(Event::Module, "bf.add", call.arg(1));
    }
    call.reply.boolean(is_new);
    Ok(Flow::Done)
}

/// Adds the arguments from `first` on. If one does not fit, its error ends the reply.
fn add_all(call: &mut Call<'_>, options: Options, first: usize) -> Result<Flow, Error> {
    // Each item may need a layer, too.
    call.ensure_room((2 * call.arg(1).len() + ITEM_BYTES).saturating_mul(call.arg_count()))?;
    let exists = call.tx.filter(call.args.at(1))?.is_some();
    ensure_blocks_fit(call, options)?;
    if !exists {
        options.create(call)?;
    }
    let (start, mut count, mut has_added) = (call.reply.mark(), 0, false);
    for at in first..call.arg_count() {
        count += 1;
        match add_item(call, call.arg(at)) {
            Ok(is_new) => {
                has_added |= is_new;
                call.reply.boolean(is_new);
            }
            // A primary has stored the item, and nobody reads the reply.
            Err(error) if call.session.is_primary || call.aborts_at(&error) => return Err(error),
            Err(error) => {
                call.reply.error(error.reply());
                break;
            }
        }
    }
    call.reply.array_since(start, count);
    if has_added {
        call.notify(Event::Module, "bf.add", call.arg(1));
    }
    Ok(Flow::Done)
}

/// BF.MADD
pub(super) fn madd(call: &mut Call<'_>) -> Result<Flow, Error> {
    add_all(call, DEFAULTS, 2)
}

/// BF.INSERT
pub(super) fn insert(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut options = DEFAULTS;
    let first = options.parse(call, 2)? + 1;
    if first < call.arg_count() { add_all(call, options, first) } else { Err(Error::Syntax) }
}

/// BF.EXISTS. As in Redis, a key of another type contains nothing.
pub(super) fn exists(call: &mut Call<'_>) -> Result<Flow, Error> {
    let filter = match call.tx.filter(call.args.at(1)) {
        Err(Stop::WrongType) => None,
        filter => filter?,
    };
    for item in call.args.iter().skip(2) {
        call.reply.boolean(filter.is_some_and(|filter| filter.contains(ItemHash::of(item))));
    }
    Ok(Flow::Done)
}

/// BF.MEXISTS
pub(super) fn mexists(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.array(call.args.count() - 2);
    exists(call)
}
