//! INCREX: an increment with bounds and an expiry time.
//!
//! Source: behaviour of Redis 8.8.

use super::counters::{decimal_at, integer_at};
use super::options::{ExpiryWord, KeyExpiry, deadline};
use base::decimal::Decimal;
use base::number::{format_i64, parse_i64};
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;
use keyspace::Event;

#[derive(Default)]
struct Options<'a> {
    /// Its text, and whether it is a float.
    increment: Option<(&'a [u8], bool)>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    expiry: Option<KeyExpiry<'a>>,
    saturates: bool,
    /// ENX
    keeps_expiry: bool,
}

/// The texts of a counter after the command, and of its change.
struct Sum {
    value: Vec<u8>,
    change: Vec<u8>,
    /// False if the sum was out of bounds, and the counter stays as it is.
    is_applied: bool,
}

const CROSSED: Error = Error::text("ERR LBOUND can't be greater than UBOUND");

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>) -> Result<Options<'a>, Error> {
        let (mut options, mut args) = (Options::default(), call.args.iter().skip(2));
        while let Some(word) = args.next() {
            let mut value = || args.next().ok_or(Error::Syntax);
            let mut expire = |expiry| options.expiry.replace(expiry).is_some();
            let is_repeated = match &word.to_ascii_uppercase()[..] {
                b"BYINT" => options.increment.replace((value()?, false)).is_some(),
                b"BYFLOAT" => options.increment.replace((value()?, true)).is_some(),
                b"LBOUND" => options.lower.replace(value()?).is_some(),
                b"UBOUND" => options.upper.replace(value()?).is_some(),
                b"SATURATE" => std::mem::replace(&mut options.saturates, true),
                b"ENX" => std::mem::replace(&mut options.keeps_expiry, true),
                b"EX" => expire(KeyExpiry::Until(ExpiryWord::Seconds, value()?)),
                b"PX" => expire(KeyExpiry::Until(ExpiryWord::Milliseconds, value()?)),
                b"EXAT" => expire(KeyExpiry::Until(ExpiryWord::SecondsAt, value()?)),
                b"PXAT" => expire(KeyExpiry::Until(ExpiryWord::MillisecondsAt, value()?)),
                b"PERSIST" => expire(KeyExpiry::Persist),
                _ => return Err(Error::Syntax),
            };
            if is_repeated {
                return Err(Error::Syntax);
            }
        }
        match options.expiry {
            Some(KeyExpiry::Persist) if options.keeps_expiry => Err(Error::Syntax),
            None if options.keeps_expiry => Err(Error::text("ERR ENX flag requires an expiration")),
            _ => Ok(options),
        }
    }

    fn add_integer(&self, call: &mut Call<'_>, increment: &[u8]) -> Result<Sum, Error> {
        let parse = |text, name| parse_i64(text).ok_or_else(|| refuse!("ERR {name} is not an integer or out of range"));
        let increment = parse(increment, "Increment")?;
        let lower = self.lower.map_or(Ok(i64::MIN), |text| parse(text, "LBOUND"))?;
        let upper = self.upper.map_or(Ok(i64::MAX), |text| parse(text, "UBOUND"))?;
        if upper < lower {
            return Err(CROSSED);
        }
        let key = call.arg(1);
        let old = call.tx.find(key).map_or(Ok(0), |found| integer_at(call, key, found))?;
        let bounded = old.saturating_add(increment).clamp(lower, upper);
        let is_applied = self.saturates || old.checked_add(increment) == Some(bounded);
        let new = if is_applied { bounded } else { old };
        let change = new.checked_sub(old).ok_or(Error::text("ERR applied increment would overflow"))?;
        Ok(Sum { value: format_i64(new).to_vec(), change: format_i64(change).to_vec(), is_applied })
    }

    fn add_float(&self, call: &mut Call<'_>, increment: &[u8]) -> Result<Sum, Error> {
        let parse = |text, name| Decimal::parse(text).ok_or_else(|| refuse!("ERR {name} is not a valid float"));
        let increment = Some(parse(increment, "Increment")?).filter(Decimal::is_finite);
        let increment = increment.ok_or(Error::text("ERR BYFLOAT increment cannot be Infinity"))?;
        let lower = parse(self.lower.unwrap_or(b"-inf"), "LBOUND")?;
        let upper = parse(self.upper.unwrap_or(b"inf"), "UBOUND")?;
        if upper.is_below(&lower) {
            return Err(CROSSED);
        }
        let old = Some(decimal_at(call, call.arg(1))?).filter(Decimal::is_finite);
        let old = old.ok_or(Error::text("ERR value cannot be Infinity"))?;
        let overflow = || Error::text("ERR increment would produce NaN or Infinity");
        let sum = old.sum(&increment).ok_or_else(overflow)?;
        let bound = if sum.is_below(&lower) { Some(&lower) } else { upper.is_below(&sum).then_some(&upper) };
        let is_applied = self.saturates || bound.is_none();
        let new = if is_applied { bound.unwrap_or(&sum) } else { &old };
        let change = new.sum(&old.negated()).ok_or_else(overflow)?;
        Ok(Sum { value: new.to_text(), change: change.to_text(), is_applied })
    }
}

/// INCREX
pub(crate) fn increx(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, options) = (call.arg(1), Options::parse(call)?);
    let wanted = match options.expiry {
        Some(KeyExpiry::Until(unit, text)) => Some(deadline(text, unit, call.now(), "increx")?),
        _ => None,
    };
    let (increment, is_float) = options.increment.unwrap_or((b"1", false));
    let sum = if is_float { options.add_float(call, increment)? } else { options.add_integer(call, increment)? };
    let present = call.tx.peek(key).and_then(|found| call.tx.entry(found).expires());
    let is_kept = options.expiry.is_none() || (options.keeps_expiry && present.is_some());
    if sum.is_applied && !is_kept && wanted.is_some_and(|at| call.ends_at_once(at)) {
        if call.tx.delete(key) {
            call.notify(Event::Generic, "del", key);
        }
    } else if sum.is_applied {
        call.tx.put_string(key, &sum.value, if is_kept { present } else { wanted });
        call.notify(Event::String, if is_float { "incrbyfloat" } else { "incrby" }, key);
        if !is_kept && wanted.or(present).is_some() {
            call.notify(Event::Generic, if wanted.is_some() { "expire" } else { "persist" }, key);
        }
    }
    call.reply.array(2);
    for text in [sum.value, sum.change] {
        match parse_i64(&text).filter(|_| !is_float) {
            Some(integer) => call.reply.integer(integer),
            None => call.reply.double_text(&text),
        }
    }
    Ok(Flow::Done)
}
