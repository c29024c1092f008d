//! The sandbox's functions that are written in Rust, with their arguments and errors.
//!
//! A native function returns either its results or an error text. The text is raised as a Lua error with the script's
//! line in front.
//!
//! Deliberately not here: `cjson` and `cmsgpack`, which go past mlua (`codec.rs`).

use crate::engine::{Options, Shared};
use crate::limits::Budget;
use crate::{bit, cjson, cmsgpack, codec, structs};
use mlua::{Error, Function, Lua, LuaString, MultiValue, Result as LuaResult, Table, Value};
use std::rc::Rc;
use wire::args::Ranges;
use wire::reply::Protocol;

/// Why a native function failed.
pub(crate) enum Problem {
    /// The script made a mistake.
    Text(String),
    /// An error of Lua itself, nearly always a lack of memory.
    Lua(Error),
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        Problem::Lua(error)
    }
}

impl From<String> for Problem {
    fn from(text: String) -> Problem {
        Problem::Text(text)
    }
}

impl From<&str> for Problem {
    fn from(text: &str) -> Problem {
        Problem::Text(text.to_owned())
    }
}

/// The result of a native function.
pub(crate) type Given = Result<MultiValue, Problem>;

/// The arguments of a native function, numbered from 1.
pub(crate) struct Params {
    name: &'static str,
    values: MultiValue,
}

impl Params {
    pub fn count(&self) -> usize {
        self.values.len()
    }

    pub fn get(&self, index: usize) -> Option<&Value> {
        self.values.get(index - 1)
    }

    pub fn bad(&self, index: usize, why: &str) -> Problem {
        bad_argument(self.name, index, why)
    }

    fn mismatch(&self, index: usize, expected: &str) -> Problem {
        let got = self.get(index).map_or("no value", type_name);
        self.bad(index, &format!("{expected} expected, got {got}"))
    }

    /// A string, or a number as text.
    pub fn string(&self, lua: &Lua, index: usize) -> Result<LuaString, Problem> {
        match self.get(index) {
            Some(Value::String(text)) => Ok(text.clone()),
            Some(number @ (Value::Integer(_) | Value::Number(_))) => Ok(lua.create_string(bytes_of_value(number))?),
            _ => Err(self.mismatch(index, "string")),
        }
    }

    /// A number, or a string that contains one.
    pub fn number(&self, index: usize) -> Result<f64, Problem> {
        self.get(index).and_then(number_of).ok_or_else(|| self.mismatch(index, "number"))
    }

    /// As [`Params::number`], with a default.
    pub fn number_or(&self, index: usize, default: f64) -> Result<f64, Problem> {
        match self.get(index) {
            None | Some(Value::Nil) => Ok(default),
            Some(_) => self.number(index),
        }
    }
}

/// The error for a wrong argument of the function `name`.
pub(crate) fn bad_argument(name: &str, index: usize, why: &str) -> Problem {
    Problem::Text(format!("bad argument #{index} to '{name}' ({why})"))
}

/// The error for a call of `name` while another native function runs. Their stacks would add up, and they would share
/// the settings of cjson.
pub(crate) fn in_finalizer(name: &str) -> Problem {
    Problem::Text(format!("'{name}' cannot be called from this finalizer"))
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::LightUserData(_) => "userdata",
        Value::Integer(_) => "number",
        other => other.type_name(),
    }
}

/// The number in a value, which may be a string.
pub(crate) fn number_of(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        Value::String(text) => number_of_text(&text.as_bytes()),
        _ => None,
    }
}

/// The number that a string contains, apart from white space.
pub(crate) fn number_of_text(text: &[u8]) -> Option<f64> {
    let trimmed = text.trim_ascii();
    crate::number::parse_prefix(trimmed).filter(|(_, bytes)| *bytes == trimmed.len()).map(|(number, _)| number)
}

/// The bytes of a string, or of what `tostring` makes of a number; a name for what has no text.
pub(crate) fn bytes_of_value(value: &Value) -> Vec<u8> {
    match value {
        Value::String(text) => text.as_bytes().to_vec(),
        Value::Integer(number) => crate::number::format_general(*number as f64, 14).into_bytes(),
        Value::Number(number) => crate::number::format_general(*number, 14).into_bytes(),
        Value::Error(error) => text_of(error).into_bytes(),
        other => other.type_name().as_bytes().to_vec(),
    }
}

/// As [`bytes_of_value`], as text.
pub(crate) fn text_of_value(value: &Value) -> String {
    crate::convert::lossy(value)
}

/// An error of Lua's in one line, without where it passed through.
pub(crate) fn text_of(error: &Error) -> String {
    match error {
        Error::SyntaxError { message, .. } | Error::RuntimeError(message) => message.clone(),
        Error::MemoryError(_) => "not enough memory".to_owned(),
        Error::CallbackError { cause, .. } => text_of(cause),
        other => other.to_string(),
    }
}

/// A native function by its Lua name.
pub(crate) type Native = (&'static str, fn(&Lua, &Shared, &Params) -> Given);

fn put_all(lua: &Lua, shared: &Rc<Shared>, natives: &[Native]) -> LuaResult<Table> {
    let table = lua.create_table()?;
    for row in natives {
        table.raw_set(row.0, function(lua, shared, *row)?)?;
    }
    Ok(table)
}

/// A native function as scripts call it.
fn function(lua: &Lua, shared: &Rc<Shared>, (name, native): Native) -> LuaResult<Function> {
    let shared = Rc::clone(shared);
    let alone = move |lua: &Lua, params: &Params| {
        if shared.is_in_native.replace(true) {
            return Err(in_finalizer(name));
        }
        let given = native(lua, &shared, params);
        shared.is_in_native.set(false);
        given
    };
    let given = move |lua: &Lua, values: MultiValue| match alone(lua, &Params { name, values }) {
        Ok(mut given) => {
            given.push_front(Value::Boolean(true));
            Ok(given)
        }
        Err(Problem::Text(text)) => {
            Ok(MultiValue::from_iter([Value::Boolean(false), Value::String(lua.create_string(text)?)]))
        }
        Err(Problem::Lua(error)) => Err(error),
    };
    crate::raw::raising(lua, lua.create_function(given)?)
}

/// One value.
pub(crate) fn one(value: Value) -> MultiValue {
    MultiValue::from_iter([value])
}

/// What `sandbox.lua` takes.
pub(crate) fn functions(lua: &Lua, shared: &Rc<Shared>, options: &Options) -> LuaResult<Table> {
    let native = put_all(lua, shared, &[("random", random), ("randomseed", randomseed)])?;
    native.raw_set("bit", put_all(lua, shared, bit::FUNCTIONS)?)?;
    native.raw_set("struct", put_all(lua, shared, structs::FUNCTIONS)?)?;
    codec::install(lua)?;
    native.raw_set("cjson", cjson::LIBRARY.module(lua, shared)?)?;
    native.raw_set("cmsgpack", cmsgpack::LIBRARY.module(lua, shared)?)?;
    let sha1hex = |lua: &Lua, text: LuaString| lua.create_string(crate::sha1_hex(&text.as_bytes()));
    native.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    native.raw_set("describe", lua.create_function(|_, value: Value| Ok(format!("ERR {}", text_of_value(&value))))?)?;
    native.raw_set("call", crate::raw::call_function(lua, shared)?)?;
    native.raw_set("behind_caller", lua.create_function(crate::raw::behind_caller)?)?;
    let logging = Rc::clone(shared);
    let log = move |_: &Lua, (level, text): (u8, LuaString)| {
        logging.reach.with(|caller| caller.log(level, &text.as_bytes()));
        Ok(())
    };
    native.raw_set("log", lua.create_function(log)?)?;
    let asking = Rc::clone(shared);
    let permitted = move |lua: &Lua, values: MultiValue| {
        let args = arguments(&values, Budget::new(lua))?;
        Ok(asking.reach.with(|caller| caller.permitted(args.args(&[]))).flatten())
    };
    native.raw_set("permitted", lua.create_function(permitted)?)?;
    let speaking = Rc::clone(shared);
    let setresp = move |_: &Lua, version: u8| {
        speaking.protocol.set(if version == 3 { Protocol::Resp3 } else { Protocol::Resp2 });
        Ok(())
    };
    native.raw_set("setresp", lua.create_function(setresp)?)?;
    let stopping = Rc::clone(shared);
    native.raw_set("is_stopped", lua.create_function(move |_, ()| Ok(stopping.is_stopped()))?)?;
    let failing = Rc::clone(shared);
    let has_caught = move |_: &Lua, error: Value| {
        failing.note_error(&error);
        Ok(failing.is_stopped())
    };
    native.raw_set("must_stop_after", lua.create_function(has_caught)?)?;
    let raised = Rc::clone(shared);
    native.raw_set("is_raised", lua.create_function(move |_, ()| Ok(raised.is_raised.get()))?)?;
    native.raw_set("where", lua.create_function(|lua, ()| Ok(place(lua).unzip()))?)?;
    for (name, function) in crate::debugger::frames::functions(lua, shared)? {
        native.raw_set(name, function)?;
    }
    native.raw_set("version", options.version)?;
    native.raw_set("version_number", version_number(options.version))?;
    native.raw_set("server_name", "larder")?;
    Ok(native)
}

/// Lua values as the arguments of a command.
fn arguments(values: &MultiValue, mut budget: Budget) -> LuaResult<Ranges> {
    let mut args = Ranges::new();
    args.begin_own();
    for value in values {
        budget.spend_on(value)?;
        match value {
            Value::String(text) => args.add(&text.as_bytes()),
            Value::Integer(number) => args.add(&base::number::format_i64(*number)),
            Value::Number(number) => args.add(&base::number::format_f64(*number)),
            _ => return Err(Error::runtime("Lua redis lib command arguments must be strings or integers")),
        }
    }
    Ok(args)
}

/// `7.2.4` as 0x070204.
fn version_number(version: &str) -> u32 {
    version.split('.').filter_map(|part| part.parse::<u32>().ok()).fold(0, |number, part| number << 8 | part & 0xFF)
}

/// The innermost place in a script: its source and line.
fn place(lua: &Lua) -> Option<(String, usize)> {
    (1..)
        .map_while(|level| {
            lua.inspect_stack(level, |debug| {
                let source = debug.source().source?.into_owned();
                source.starts_with("@user_").then(|| Some((source, debug.current_line()?))).flatten()
            })
        })
        .flatten()
        .next()
}

/// The generator of `lrand48`, which Redis uses too: the same seed gives the same numbers everywhere.
fn next_random(shared: &Shared) -> f64 {
    const STATE_MASK: u64 = (1 << 48) - 1;
    const MAX: u64 = (1 << 31) - 1;
    let state = shared.seed.get().wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & STATE_MASK;
    shared.seed.set(state);
    ((state >> 17) % MAX) as f64 / MAX as f64
}

fn random(_: &Lua, shared: &Shared, params: &Params) -> Given {
    let drawn = next_random(shared);
    Ok(one(Value::Number(match params.count() {
        0 => drawn,
        1 => {
            let high = params.number(1)?.trunc();
            if high < 1.0 {
                return Err(params.bad(1, "interval is empty"));
            }
            (drawn * high).floor() + 1.0
        }
        2 => {
            let (low, high) = (params.number(1)?.trunc(), params.number(2)?.trunc());
            if high < low {
                return Err(params.bad(2, "interval is empty"));
            }
            (drawn * (high - low + 1.0)).floor() + low
        }
        _ => return Err("wrong number of arguments".into()),
    })))
}

fn randomseed(_: &Lua, shared: &Shared, params: &Params) -> Given {
    let seed = params.number(1)? as i64 as u32;
    shared.seed.set(u64::from(seed) << 16 | 0x330E);
    Ok(MultiValue::new())
}
