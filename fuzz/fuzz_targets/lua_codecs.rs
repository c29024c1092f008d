//! Any bytes as JSON or as MessagePack in a script: never a panic, and what decodes can be encoded and returned as a
//! reply that decodes. `FUZZ_CODEC=cjson` or `cmsgpack` selects one library.

#![no_main]

use libfuzzer_sys::fuzz_target;
use script::{Called, Engine, Kind, Options, Run, ScriptHost, Stop, Target, sha1_hex};
use std::cell::RefCell;
use wire::args::{Args, Ranges};
use wire::{Protocol, Reply, Value};

const CJSON: &str = "cjson.decode_max_depth(1e6) cjson.encode_max_depth(1e6)
    local value = cjson.decode(ARGV[1])
    return {value, pcall(cmsgpack.pack, value), pcall(cjson.encode, value)}";
// With many results, `pcall` uses the spare slots of the stack, which the API checks of a debug build of Lua 5.1 report.
const CMSGPACK: &str = "local value = {cmsgpack.unpack(ARGV[1])}
    pcall(function() cmsgpack.unpack_limit(ARGV[1], ARGV[1]:byte(-1), ARGV[1]:byte(-2)) end)
    return {value, cmsgpack.pack(value), pcall(cjson.encode, value)}";

struct NoServer;

impl ScriptHost for NoServer {
    fn call(&mut self, _args: Args<'_>, _protocol: Protocol, _reply: &mut Vec<u8>) -> Called {
        unreachable!("these scripts call no command")
    }

    fn permitted(&mut self, _args: Args<'_>) -> Option<bool> {
        None
    }

    fn log(&mut self, _level: u8, _text: &[u8]) {}

    fn tick(&mut self) -> Option<Stop> {
        None
    }
}

thread_local! {
    static ENGINE: RefCell<Engine> =
        RefCell::new(Engine::new(&Options { kind: Kind::Script, insecure: false, version: "7.2.4", seed: 1 }));
}

fuzz_target!(|input: &[u8]| {
    let selected = std::env::var("FUZZ_CODEC").ok();
    for (name, body) in [("cjson", CJSON), ("cmsgpack", CMSGPACK)] {
        if selected.as_ref().is_some_and(|selected| selected != name) {
            continue;
        }
        let (mut params, mut out, sha) = (Ranges::new(), Vec::new(), sha1_hex(body.as_bytes()));
        params.begin_own();
        params.add(input);
        let run =
            Run { target: Target::Script { sha: &sha, body: body.as_bytes() }, params: params.args(&[]), key_count: 0 };
        let outcome =
            ENGINE.with_borrow_mut(|lua| lua.run(&run, &mut NoServer, &mut Reply::new(&mut out, Protocol::Resp3)));
        let is_error = outcome.expect("the script compiles and is not stopped").is_error;
        assert_eq!(matches!(Value::of_reply(&out), Value::Error(_)), is_error);
    }
});
