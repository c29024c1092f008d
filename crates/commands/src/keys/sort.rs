//! SORT: sorts the elements of a list, set or sorted set, by themselves or by the values of other keys. It can return
//! the values of other keys instead of the elements.
//!
//! The names of these other keys depend on the elements, so all partitions are locked.
//!
//! Deliberately not here: collation, since texts are compared as bytes, like Redis does in the C locale; hexadecimal
//! numbers, which Redis accepts only because its C library does.
//!
//! Source: behaviour of Redis 7.0 and Valkey 9.1 `sort.c`.

use crate::hashes::fields::live_field;
use crate::repetition::ensure_fits;
use engine::acl::{Categories, may_read_any_key};
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::room::{NO_MEMORY, UNCHECKED_BYTES_MAX, ensure_elements_fit};
use engine::route::{Data, Route};
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::index::entry::Stored;
use keyspace::{Event, Kind, Str, Value};
use std::cmp::Ordering;
use std::ops::{ControlFlow, Range};
use values::list::{End, List};
use values::pages::has_met_unreadable;
use values::set::Set;
use values::sorted_set::SortedSet;

const ROW: Spec = Spec {
    name: "sort",
    touches: Touches::keys(&[KeyUse::RO_ACCESS, KeyUse::OW_UPDATE]).also_in(Categories::OF_COLLECTIONS),
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLEKEYS).and(Flags::DANGEROUS),
    keys: Keys::OneAndBehind { words: &["STORE"], from: 2, options: &[("LIMIT", 2), ("BY", 1), ("GET", 1)] },
    scope: Scope::Whole,
    group: Group::Generic,
    since: "1.0.0",
    complexity: "O(N+M*log(M)) for N elements of which M are sorted, all partitions locked",
    summary: "Sorts the elements of a list, a set or a sorted set, and returns or stores them.",
    syntax: "key [BY by-pattern] [LIMIT offset count] [GET get-pattern [GET get-pattern ...]] [ASC | DESC] [ALPHA] \
             [STORE destination]",
    handler: |call| sort(call, Access::Write),
    subcommands: &[],
    route: Route::data(Data::KeysAndPatterns),
    elements: Elements::Unknown,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    ROW,
    Spec {
        name: "sort_ro",
        touches: Touches::keys(&[KeyUse::RO_ACCESS]).also_in(Categories::OF_COLLECTIONS),
        flags: Flags::READONLY.and(Flags::MOVABLEKEYS).and(Flags::DANGEROUS),
        keys: Keys::ONE,
        since: "7.0.0",
        summary: "Sorts the elements of a list, a set or a sorted set, and returns them.",
        syntax: "key [BY by-pattern] [LIMIT offset count] [GET get-pattern [GET get-pattern ...]] [ASC | DESC] [ALPHA]",
        handler: |call| sort(call, Access::Read),
        ..ROW
    },
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// Where to look up the value for an element: a pattern in which the element replaces the star.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// There is no star, so nothing is looked up.
    Constant,
    /// The string at a key.
    Key { before: &'a [u8], after: &'a [u8] },
    /// The field of a hash at a key.
    Field { before: &'a [u8], after: &'a [u8], name: &'a [u8] },
}

impl<'a> Pattern<'a> {
    fn of(text: &'a [u8]) -> Pattern<'a> {
        if text == b"#" {
            return Pattern::Element;
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else { return Pattern::Constant };
        let (before, after) = (&text[..star], &text[star + 1..]);
        match after.windows(2).position(|pair| pair == b"->") {
            Some(arrow) if arrow + 2 < after.len() => {
                Pattern::Field { before, after: &after[..arrow], name: &after[arrow + 2..] }
            }
            _ => Pattern::Key { before, after },
        }
    }

    /// Whether it reads other keys, which can be any.
    fn looks_up(self) -> bool {
        matches!(self, Pattern::Key { .. } | Pattern::Field { .. })
    }

    /// The value for `element`, if there is one of the right type.
    ///
    /// # Errors
    /// It must be read from disk first.
    fn look_up(self, call: &mut Call<'_>, element: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        call.tx.make_room();
        let found = match self {
            Pattern::Element => return Ok(Some(element.to_vec())),
            Pattern::Constant => return Ok(None),
            Pattern::Key { before, after } => {
                let string = call.tx.string(&[before, element, after].concat());
                string.map(|string| string.map(|string| string.bytes().to_vec()))
            }
            Pattern::Field { before, after, name } => {
                let now = call.expiry_cutoff();
                let hash = call.tx.hash(&[before, element, after].concat());
                hash.map(|hash| live_field(hash, name, now).map(|field| field.value.to_vec()))
            }
        };
        match found.map_err(Error::from) {
            Err(Error::WrongType) => Ok(None),
            found => found,
        }
    }
}

/// A paged collection is sorted in parts of at least this many elements.
const PART_COUNT: usize = 8192;

/// The options behind the key.
struct SortOptions<'a> {
    by: Option<Pattern<'a>>,
    get: Vec<Pattern<'a>>,
    offset: i64,
    count: i64,
    descending: bool,
    as_text: bool,
    target: Option<&'a [u8]>,
}

impl<'a> SortOptions<'a> {
    fn parse(call: &Call<'a>, access: Access) -> Result<SortOptions<'a>, Error> {
        let mut options = SortOptions {
            by: None,
            get: Vec::new(),
            offset: 0,
            count: -1,
            descending: false,
            as_text: false,
            target: None,
        };
        let mut index = 2;
        while index < call.arg_count() {
            let left = call.arg_count() - index - 1;
            if call.is_word(index, "ASC") {
                options.descending = false;
            } else if call.is_word(index, "DESC") {
                options.descending = true;
            } else if call.is_word(index, "ALPHA") {
                options.as_text = true;
            } else if call.is_word(index, "LIMIT") && left >= 2 {
                (options.offset, options.count) = (call.integer(index + 1)?, call.integer(index + 2)?);
                index += 2;
            } else if call.is_word(index, "STORE") && left >= 1 && access == Access::Write {
                index += 1;
                options.target = Some(call.arg(index));
            } else if call.is_word(index, "BY") && left >= 1 {
                index += 1;
                let pattern = Pattern::of(call.arg(index));
                if pattern.looks_up() && !may_read_any_key(call) {
                    return Err(Error::text("ERR BY option of SORT denied due to insufficient ACL permissions."));
                }
                options.by = Some(pattern);
            } else if call.is_word(index, "GET") && left >= 1 {
                index += 1;
                let pattern = Pattern::of(call.arg(index));
                if pattern.looks_up() && !may_read_any_key(call) {
                    return Err(Error::text("ERR GET option of SORT denied due to insufficient ACL permissions."));
                }
                options.get.push(pattern);
            } else {
                return Err(Error::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }

    /// The requested range of `count` elements.
    fn range(&self, count: usize) -> Range<usize> {
        let clamped = |number: i64| usize::try_from(number.max(0)).unwrap_or(usize::MAX).min(count);
        let start = clamped(self.offset);
        let end = if self.count < 0 { count } else { start.saturating_add(clamped(self.count)).min(count) };
        start..end
    }
}

/// The collection at the command's key.
struct Source {
    kind: Kind,
    count: usize,
}

impl Source {
    fn find(call: &mut Call<'_>) -> Result<Source, Error> {
        let key = call.arg(1);
        let Some(found) = call.tx.find(key) else { return Ok(Source { kind: Kind::List, count: 0 }) };
        let kind = call.tx.entry(found).kind();
        let count = match kind {
            Kind::List => call.tx.list(key)?.map_or(0, List::len),
            Kind::Set => call.tx.set(key)?.map_or(0, Set::len),
            Kind::SortedSet => call.tx.sorted_set(key)?.map_or(0, SortedSet::len),
            _ => return Err(Error::WrongType),
        };
        Ok(Source { kind, count })
    }

    /// Copies of the elements with these ranks.
    fn read(call: &mut Call<'_>, ranks: Range<usize>) -> Result<Vec<Vec<u8>>, Error> {
        call.ensure_loadable(call.arg(1), ranks.len())?;
        call.ensure_copyable(call.arg(1), ranks.len(), 1)?;
        call.ensure_memory(ranks.len() * size_of::<Vec<u8>>())?;
        let mut elements = Vec::with_capacity(ranks.len());
        let count = ranks.len();
        let mut add = |element: &[u8]| {
            elements.push(element.to_vec());
            if elements.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        match call.tx.peek_value(call.args.at(1))?.filter(|_| 0 < count) {
            Some(Stored::Boxed(Value::List(list))) => _ = list.walk(End::Front, ranks, |element| add(&element.bytes())),
            Some(Stored::Boxed(Value::Set(set))) => _ = set.visit(ranks.start, add),
            Some(Stored::Boxed(Value::SortedSet(set))) => _ = set.visit(ranks, |scored| add(scored.member)),
            _ => {}
        }
        if has_met_unreadable() { Err(Error::Unreadable) } else { Ok(elements) }
    }

    /// The elements of `range` in their own order, or in reverse.
    fn unsorted(&self, call: &mut Call<'_>, range: Range<usize>, descending: bool) -> Result<Vec<Vec<u8>>, Error> {
        if !descending || self.kind == Kind::Set {
            return Source::read(call, range);
        }
        let mut elements = Source::read(call, self.count - range.end..self.count - range.start)?;
        elements.reverse();
        Ok(elements)
    }
}

/// The value by which an element is sorted.
#[derive(Debug, PartialEq)]
enum Weight {
    Number(f64),
    /// A missing text comes before every other.
    Text(Option<Vec<u8>>),
}

impl Weight {
    fn of_number(text: Option<&[u8]>) -> Result<Weight, Error> {
        let text = text.unwrap_or_default();
        let number = if text.is_empty() { Some(0.0) } else { base::number::parse_f64(text.trim_ascii_start()) };
        let number = number.filter(|number| !number.is_nan());
        number.map(Weight::Number).ok_or(Error::text("ERR One or more scores can't be converted into double"))
    }

    fn order(&self, other: &Weight) -> Ordering {
        match (self, other) {
            (Weight::Number(one), Weight::Number(other)) => one.partial_cmp(other).expect("no weight is NaN"),
            (Weight::Text(one), Weight::Text(other)) => one.cmp(other),
            _ => unreachable!("all elements are weighed alike"),
        }
    }
}

/// Continues after a value that must be read from disk, so that all missing values are requested at once.
fn and_on<T>(found: Result<T, Error>, spilled: &mut bool) -> Result<Option<T>, Error> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(Error::Spilled) => {
            *spilled = true;
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The elements of `range` in the requested order. Of a paged collection, only those before its end are held.
fn sorted(
    call: &mut Call<'_>,
    options: &SortOptions<'_>,
    source: &Source,
    range: Range<usize>,
) -> Result<Vec<Vec<u8>>, Error> {
    let key = call.arg(1);
    let part_count = if call.tx.is_paged(key) { PART_COUNT.max(range.end / 2) } else { source.count.max(1) };
    let held_count = source.count.min(range.end.saturating_add(part_count));
    call.ensure_loadable(key, held_count)?;
    ensure_elements_fit(&call.reply, held_count, 2 * size_of::<(Weight, Vec<u8>)>())?;
    let (mut weighed, mut spilled) = (Vec::with_capacity(held_count), false);
    let (mut limit, mut weight_bytes) = (call.result_limit(), 0);
    for start in (0..source.count).step_by(part_count) {
        for element in Source::read(call, start..source.count.min(start + part_count))? {
            let found = match options.by {
                Some(by) => and_on(by.look_up(call, &element), &mut spilled)?.flatten(),
                None => Some(element.clone()),
            };
            if !spilled {
                let weight = if options.as_text { Weight::Text(found) } else { Weight::of_number(found.as_deref())? };
                if let Weight::Text(Some(text)) = &weight {
                    weight_bytes += text.len();
                    limit.ensure_growth(weight_bytes)?;
                }
                weighed.push((weight, element));
            }
        }
        if spilled {
            return Err(Error::Spilled);
        }
        // Running again would repeat the earlier parts.
        if source.count > part_count {
            call.tx.read_in_place();
        }
        weighed.sort_by(|(one, one_element), (other, other_element)| {
            // If the texts of other keys are equal, the elements keep their order.
            let by_other_text = options.as_text && options.by.is_some();
            let order = one.order(other);
            let order = if by_other_text { order } else { order.then_with(|| one_element.cmp(other_element)) };
            if options.descending { order.reverse() } else { order }
        });
        weighed.truncate(range.end);
    }
    Ok(weighed.into_iter().skip(range.start).map(|(_, element)| element).collect())
}

/// The results for the elements: themselves, or the values that were requested instead.
fn results(
    call: &mut Call<'_>,
    options: &SortOptions<'_>,
    elements: Vec<Vec<u8>>,
) -> Result<Vec<Option<Vec<u8>>>, Error> {
    if options.get.is_empty() {
        return Ok(elements.into_iter().map(Some).collect());
    }
    let count = elements.len().saturating_mul(options.get.len());
    let mut bytes = count.saturating_mul(size_of::<Option<Vec<u8>>>());
    ensure_fits(bytes)?;
    ensure_elements_fit(&call.reply, count, size_of::<Option<Vec<u8>>>())?;
    let mut checked_bytes = bytes;
    let (mut results, mut spilled) = (Vec::with_capacity(count), false);
    for element in &elements {
        for pattern in &options.get {
            let found = and_on(pattern.look_up(call, element), &mut spilled)?;
            bytes += found.iter().flatten().map(Vec::len).sum::<usize>();
            ensure_fits(bytes)?;
            if checked_bytes + UNCHECKED_BYTES_MAX < bytes {
                // The reply, or the stored list, is a second copy.
                checked_bytes = if call.reply.has_room(2 * bytes) { bytes } else { return Err(NO_MEMORY) };
            }
            results.extend(found);
        }
    }
    if spilled { Err(Error::Spilled) } else { Ok(results) }
}

fn sort(call: &mut Call<'_>, access: Access) -> Result<Flow, Error> {
    let mut options = SortOptions::parse(call, access)?;
    let is_ordered = matches!(options.by, Some(Pattern::Constant | Pattern::Element));
    let source = Source::find(call)?;
    // A result that is stored, or used by a script or transaction, must not depend on the internal form of a set.
    let orders_set = source.kind == Kind::Set && (options.target.is_some() || !call.may_wait);
    if is_ordered && orders_set {
        (options.by, options.as_text) = (None, true);
    }
    let range = options.range(source.count);
    let elements = if is_ordered && !orders_set {
        source.unsorted(call, range, options.descending)?
    } else {
        sorted(call, &options, &source, range)?
    };
    let results = results(call, &options, elements)?;
    if let Some(target) = options.target {
        store(call, target, results)?;
        return Ok(Flow::Done);
    }
    call.reply.array(results.len());
    for result in &results {
        match result {
            Some(bytes) => call.reply.bulk(bytes),
            None => call.reply.null(),
        }
    }
    Ok(Flow::Done)
}

/// Replaces `target` with a list of the results. Missing ones become empty strings. Without any result, the key is
/// deleted.
fn store(call: &mut Call<'_>, target: &[u8], results: Vec<Option<Vec<u8>>>) -> Result<(), Error> {
    let count = results.len();
    if count == 0 {
        if call.tx.delete(target) {
            call.notify(Event::Generic, "del", target);
        }
    } else {
        // The results are freed while the list grows, but their memory may not return to the system.
        let bytes = results.iter().flatten().map(Vec::len).sum::<usize>();
        call.ensure_memory(2 * bytes)?;
        let mut list = List::new();
        for result in results {
            list.push(End::Back, Str::of(&result.unwrap_or_default()));
        }
        let mut image = Vec::new();
        Value::List(list).encode_image(&mut image);
        call.ensure_room(target.len() + image.len())?;
        call.ensure_memory(2 * image.len())?;
        call.tx.put_image(target, Kind::List, &image, None);
        call.notify(Event::List, "sortstore", target);
    }
    call.reply.count(count);
    Ok(())
}
