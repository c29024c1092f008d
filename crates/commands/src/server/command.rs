//! COMMAND: the table, told to clients.
//!
//! Everything here is computed from the rows; nothing is stated again. COMMAND DOCS is in `command_docs.rs`.

use crate::server::command_docs::docs;
use base::glob::{Case, glob_matches};
use base::number::parse_u64;
use engine::acl::Categories;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::help::HELP;
use engine::modules::MODULES;
use engine::route::Route;
use engine::spec::{Arity, Flags, Group, Keys, ROW, Share, Spec};
use engine::table::Table;
use engine::touches::{KeyUse, KeyUses, Secrets, Touches};
use wire::args::Args;
use wire::reply::Reply;

const LINEAR: &str = "O(N) where N is the number of commands";

/// What the rows here have in common: clients ask when they connect.
const CLIENTS: Spec =
    Spec { touches: Touches::BY_FLAGS.also_in(Categories::CONNECTION), route: Route::NODE_REPORT, ..ROW };

/// The row of COMMAND.
pub const COMMAND: Spec = Spec {
    name: "command",
    arity: Arity::AtLeast(1),
    since: "2.8.13",
    complexity: LINEAR,
    summary: "Returns what there is to know of all commands.",
    syntax: "[subcommand [arg [arg ...]]]",
    handler: command,
    subcommands: &[
        Spec {
            name: "count",
            arity: Arity::Exactly(2),
            since: "2.8.13",
            summary: "Returns the number of commands.",
            handler: count,
            ..CLIENTS
        },
        Spec {
            name: "docs",
            arity: Arity::AtLeast(2),
            since: "7.0.0",
            complexity: LINEAR,
            summary: "Returns what commands are for.",
            syntax: "[command-name [command-name ...]]",
            handler: docs,
            ..CLIENTS
        },
        Spec {
            name: "getkeys",
            arity: Arity::AtLeast(3),
            since: "2.8.13",
            complexity: "O(N) where N is the number of arguments",
            summary: "Returns the keys of a command.",
            syntax: "command [arg [arg ...]]",
            handler: getkeys,
            touches: Touches { secrets: Secrets::OfCommandAt(2), ..CLIENTS.touches },
            ..CLIENTS
        },
        Spec {
            name: "getkeysandflags",
            arity: Arity::AtLeast(3),
            since: "7.0.0",
            complexity: "O(N) where N is the number of arguments",
            summary: "Returns the keys of a command and what it does with them.",
            syntax: "command [arg [arg ...]]",
            handler: getkeysandflags,
            touches: Touches { secrets: Secrets::OfCommandAt(2), ..CLIENTS.touches },
            ..CLIENTS
        },
        Spec { touches: CLIENTS.touches, route: CLIENTS.route, ..HELP },
        Spec {
            name: "info",
            arity: Arity::AtLeast(2),
            since: "2.8.13",
            complexity: LINEAR,
            summary: "Returns what there is to know of some commands.",
            syntax: "[command-name [command-name ...]]",
            handler: info,
            ..CLIENTS
        },
        Spec {
            name: "list",
            arity: Arity::AtLeast(2),
            since: "7.0.0",
            complexity: LINEAR,
            summary: "Returns the names of commands.",
            syntax: "[FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>]",
            handler: list,
            ..CLIENTS
        },
    ],
    ..CLIENTS
};

fn write_key_use(key_use: KeyUse, reply: &mut Reply<'_>) {
    reply.set(key_use.names().count());
    key_use.names().for_each(|name| reply.simple(name));
}

/// What is done with the keys of the key specification number `ordinal`.
fn key_use(spec: &Spec, ordinal: usize) -> KeyUse {
    match spec.touches.keys {
        KeyUses::InOrder(uses) => uses[ordinal.min(uses.len() - 1)],
        // Where it varies, the most there may be.
        KeyUses::ByFlags | KeyUses::Varying(_) => spec.key_use_by_flags(),
    }
}

fn command(call: &mut Call<'_>) -> Result<Flow, Error> {
    write_all_infos(call.table, &mut call.reply);
    Ok(Flow::Done)
}

fn count(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.count(top_numbers(call.table).len());
    Ok(Flow::Done)
}

fn write_all_infos(table: &Table, reply: &mut Reply<'_>) {
    let tops = top_numbers(table);
    reply.array(tops.len());
    for number in tops {
        write_info(table, number, reply);
    }
}

/// Numbers of the listed rows that are not subcommands.
pub(crate) fn top_numbers(table: &Table) -> Vec<u16> {
    table.all().iter().filter_map(|spec| table.find_for_client(spec.name.as_bytes())).map(|row| row.index).collect()
}

/// Numbers of the subcommands of the row with this number.
pub(crate) fn subcommand_numbers(table: &Table, number: u16) -> std::ops::Range<u16> {
    number + 1..number + 1 + table.by_number(number).subcommands.len() as u16
}

fn info(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.arg_count() == 2 {
        return command(call);
    }
    call.reply.array(call.arg_count() - 2);
    for name in call.args.skip(2).iter() {
        match call.table.number_for_client(name) {
            Some(number) => write_info(call.table, number, &mut call.reply),
            None => call.reply.null(),
        }
    }
    Ok(Flow::Done)
}

/// The commands whose reply can change although no key does. A client-side cache must not keep it.
const NONDETERMINISTIC: &str = "dump hpttl hrandfield hscan httl info lastsave migrate pttl randomkey scan spop srandmember sscan time \
                                ttl xadd xautoclaim xclaim xpending xtrim zrandmember zscan";

fn write_info(table: &Table, number: u16, reply: &mut Reply<'_>) {
    let spec = table.by_number(number);
    reply.array(10);
    reply.bulk(table.full_name(number).as_bytes());
    reply.integer(spec.arity.as_redis());
    reply.set(spec.flags.names().count());
    spec.flags.names().for_each(|name| reply.simple(name));
    let (first, last, step) = key_range(spec);
    for number in [first, last, step] {
        reply.integer(number);
    }
    let categories = Categories::of(spec);
    reply.set(categories.names().count());
    categories.names().for_each(|name| reply.simple(&format!("@{name}")));
    let varies = NONDETERMINISTIC.split(' ').any(|name| name == table.full_name(number));
    reply.set(varies.into());
    if varies {
        reply.bulk(b"nondeterministic_output");
    }
    write_key_specs(spec, reply);
    let subcommands = subcommand_numbers(table, number);
    reply.array(subcommands.len());
    subcommands.for_each(|number| write_info(table, number, reply));
}

/// First key, last key and step, as far as these three can say where keys are.
fn key_range(spec: &Spec) -> (i64, i64, i64) {
    match spec.keys {
        // Clients route by this argument. It has no key specification, because the server neither locks nor checks it.
        Keys::None if spec.group == Group::Transactions && spec.name == "atomic" => (1, 1, 1),
        Keys::Range { first, last, step } => (i64::from(first), i64::from(last), i64::from(step)),
        Keys::Counted { also: also @ 1.., .. } => (i64::from(also), i64::from(also), 1),
        Keys::OneAndBehind { .. } => (1, 1, 1),
        Keys::OneOrList { at, .. } => (i64::from(at), i64::from(at), 1),
        Keys::None | Keys::Counted { .. } | Keys::After { .. } | Keys::InIds => (0, 0, 0),
    }
}

fn write_key_specs(spec: &Spec, reply: &mut Reply<'_>) {
    match spec.keys {
        // No specification of Redis describes a key that is a part of an argument.
        Keys::None | Keys::InIds => reply.set(0),
        Keys::Range { first, last, step } => write_ranges(spec, first, last, step, reply),
        Keys::Counted { count_at, also, step } => {
            let ordinal = usize::from(also != 0);
            reply.set(1 + ordinal);
            if also != 0 {
                write_key_spec(key_use(spec, 0), also, "range", [("lastkey", 0), ("keystep", 1), ("limit", 0)], reply);
            }
            let find = [("keynumidx", 0), ("firstkey", 1), ("keystep", i64::from(step))];
            write_key_spec(key_use(spec, ordinal), count_at, "keynum", find, reply);
        }
        Keys::After { word, share, from, .. } => {
            reply.set(1);
            let (last, limit) = match share {
                Share::One => (0, 0),
                Share::Half => (-1, 2),
                Share::All => (-1, 0),
            };
            let find = [("lastkey", last), ("keystep", 1), ("limit", limit)];
            write_key_spec_behind(key_use(spec, 0), word, from, &find, reply);
        }
        Keys::OneOrList { at, word, from, .. } => {
            reply.set(2);
            write_key_spec(key_use(spec, 0), at, "range", [("lastkey", 0), ("keystep", 1), ("limit", 0)], reply);
            let find = [("lastkey", -1), ("keystep", 1), ("limit", 0)];
            write_key_spec_behind(key_use(spec, 0), word, from, &find, reply);
        }
        Keys::OneAndBehind { words, from, .. } => {
            reply.set(1 + words.len());
            let find = [("lastkey", 0), ("keystep", 1), ("limit", 0)];
            write_key_spec(key_use(spec, 0), 1, "range", find, reply);
            for word in words {
                write_key_spec_behind(key_use(spec, 1), word, from, &find, reply);
            }
        }
    }
}

/// The keys of a range: one specification, or one for each that is used in another way.
fn write_ranges(spec: &Spec, first: u8, last: i8, step: u8, reply: &mut Reply<'_>) {
    let alone = match spec.touches.keys {
        KeyUses::InOrder(uses) => uses.len() as u8 - 1,
        KeyUses::ByFlags | KeyUses::Varying(_) => 0,
    };
    reply.set(usize::from(alone) + 1);
    for ordinal in 0..alone {
        let find = [("lastkey", 0), ("keystep", 1), ("limit", 0)];
        write_key_spec(key_use(spec, usize::from(ordinal)), first + ordinal * step, "range", find, reply);
    }
    let first = first + alone * step;
    let last = if last < 0 { i64::from(last) } else { i64::from(last) - i64::from(first) };
    let find = [("lastkey", last), ("keystep", i64::from(step)), ("limit", 0)];
    write_key_spec(key_use(spec, usize::from(alone)), first, "range", find, reply);
}

fn write_key_spec_behind(key_use: KeyUse, word: &str, from: u8, find: &[(&str, i64)], reply: &mut Reply<'_>) {
    write_key_spec_head(key_use, reply);
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(b"keyword");
    reply.bulk(b"spec");
    reply.map(2);
    reply.bulk(b"keyword");
    reply.bulk(word.as_bytes());
    reply.bulk(b"startfrom");
    reply.integer(i64::from(from));
    reply.bulk(b"find_keys");
    write_search("range", find, reply);
}

fn write_key_spec_head(key_use: KeyUse, reply: &mut Reply<'_>) {
    reply.map(3);
    reply.bulk(b"flags");
    write_key_use(key_use, reply);
    reply.bulk(b"begin_search");
}

fn write_key_spec(key_use: KeyUse, begin: u8, find_type: &str, find: [(&str, i64); 3], reply: &mut Reply<'_>) {
    write_key_spec_head(key_use, reply);
    write_search("index", &[("index", i64::from(begin))], reply);
    reply.bulk(b"find_keys");
    write_search(find_type, &find, reply);
}

fn write_search(kind: &str, fields: &[(&str, i64)], reply: &mut Reply<'_>) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.integer(*value);
    }
}

/// The keys of the command that the arguments are, and what is done with them.
fn keys_of<'a>(table: &Table, args: &Args<'a>) -> Result<Vec<(&'a [u8], KeyUse)>, Error> {
    let row =
        args.nth(0).and_then(|name| table.find_for_client(name)).ok_or(Error::text("ERR Invalid command specified"))?;
    let spec = match args.nth(1) {
        Some(name) if !row.spec.subcommands.is_empty() => {
            row.spec.subcommand(name).ok_or(Error::text("ERR Invalid command specified"))?
        }
        _ => row.spec,
    };
    if matches!(spec.keys, Keys::None) {
        return Err(Error::text("ERR The command has no key arguments"));
    }
    if !spec.arity.allows(args.count()) {
        return Err(Error::text("ERR Invalid number of arguments specified for command"));
    }
    let mut keys = Vec::new();
    spec.each_key_use(args, |position, key_use| keys.push((spec.keys.name_at(args, position), key_use)));
    if let Keys::Counted { count_at, also, .. } = spec.keys
        && args.nth(usize::from(count_at)).and_then(parse_u64) != Some((keys.len() - usize::from(also != 0)) as u64)
    {
        keys.clear();
    }
    // A script may well have no key.
    if keys.is_empty() && !spec.flags.has(Flags::RUNS_OTHERS) {
        return Err(Error::text("ERR Invalid arguments specified for command"));
    }
    Ok(keys)
}

fn getkeys(call: &mut Call<'_>) -> Result<Flow, Error> {
    let args = call.args.skip(2);
    let keys = keys_of(call.table, &args)?;
    call.reply.array(keys.len());
    for (key, _) in keys {
        call.reply.bulk(key);
    }
    Ok(Flow::Done)
}

fn getkeysandflags(call: &mut Call<'_>) -> Result<Flow, Error> {
    let args = call.args.skip(2);
    let keys = keys_of(call.table, &args)?;
    call.reply.array(keys.len());
    for (key, key_use) in keys {
        call.reply.array(2);
        call.reply.bulk(key);
        write_key_use(key_use, &mut call.reply);
    }
    Ok(Flow::Done)
}

fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let table = call.table;
    let numbers = (0..table.number_count() as u16).filter(|number| table.is_listed(*number));
    let names: Vec<String> = match call.arg_count() {
        2 => numbers.map(|number| table.full_name(number)).collect(),
        5 if call.is_word(2, "FILTERBY") => {
            let filter = list_filter(call)?;
            numbers.filter(|number| filter(*number)).map(|number| table.full_name(number)).collect()
        }
        _ => return Err(Error::Syntax),
    };
    call.reply.array(names.len());
    for name in &names {
        call.reply.bulk(name.as_bytes());
    }
    Ok(Flow::Done)
}

fn list_filter<'c>(call: &Call<'c>) -> Result<Box<dyn Fn(u16) -> bool + 'c>, Error> {
    let (table, wanted) = (call.table, call.arg(4));
    if call.is_word(3, "PATTERN") {
        return Ok(Box::new(move |number| glob_matches(wanted, table.full_name(number).as_bytes(), Case::Insensitive)));
    }
    if call.is_word(3, "ACLCAT") {
        let wanted = Categories::named(wanted).unwrap_or_default();
        return Ok(Box::new(move |number| Categories::of(table.by_number(number)).overlap(wanted)));
    }
    let group = MODULES.iter().find(|(name, _)| name.as_bytes() == wanted).map(|(_, group)| *group);
    let is_of_module = move |number| Some(table.by_number(number).group) == group;
    if call.is_word(3, "MODULE") { Ok(Box::new(is_of_module)) } else { Err(Error::Syntax) }
}
