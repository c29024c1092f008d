//! Compiles Lua 5.1 from the source in the crate `lua-src`, with the changes in [`CHANGES`].
//!
//! Deliberately not here: Lua's source, which is copied to `OUT_DIR` and changed there, and the changes of Redis that
//! `sandbox.lua` or our own libraries make unnecessary. docs/adr/0012-scripts-and-their-locks.md lists them.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

/// A replacement in Lua's source. The build fails unless `before` occurs exactly once in `file`.
struct Change {
    file: &'static str,
    before: &'static str,
    after: &'static str,
}

const CHANGES: &[Change] = &[
    // Lua hashes about 32 bytes of a string, so strings that differ only in other bytes share one chain. Hash all bytes.
    // Up to 128 bytes the result is that of Redis, so that `pairs` and `cjson.encode` have the same order of keys. The
    // bytes after these are hashed eight at a time, which is faster.
    Change {
        file: "lstring.c",
        before: "size_t step = (l>>5)+1;",
        after: "size_t step = 1, head = l;
                unsigned long long word, sum = l;
                for (; head > 128; head -= sizeof word) {
                  memcpy(&word, str + head - sizeof word, sizeof word);
                  sum = (sum ^ word) * 0x9E3779B97F4A7C15ULL;
                  sum ^= sum >> 32;
                }
                h = cast(unsigned int, sum);",
    },
    Change { file: "lstring.c", before: "for (l1=l;", after: "for (l1=head;" },
    // Long strings in one chain often have a long common prefix.
    Change {
        file: "lstring.c",
        before: "if (ts->tsv.len == l &&",
        after: "if (ts->tsv.hash == h && ts->tsv.len == l &&",
    },
    // The parser refers to the name of a chunk from C only, so a collection could free it (CVE-2025-49844). Keep it on the stack.
    Change {
        file: "ldo.c",
        before: "tf = ((c == LUA_SIGNATURE[0])",
        after: "setsvalue2s(L, L->top, luaS_new(L, p->name));
                incr_top(L);
                tf = ((c == LUA_SIGNATURE[0])",
    },
    Change { file: "ldo.c", before: "cl = luaF_newLclosure(", after: "L->top--; cl = luaF_newLclosure(" },
];

/// With this argument, the program only lets `lua-src` compile its source.
const STOCK: &str = "--stock";

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    let stock = out.join("stock");
    if env::args().any(|argument| argument == STOCK) {
        return lua_src::Build::new().out_dir(stock).opt_level("0").try_build(lua_src::Lua51).map(drop);
    }
    println!("cargo::rerun-if-changed=build.rs");

    let changed = out.join("changed");
    create_empty(&changed)?;
    let mut c_files = Vec::new();
    for entry in fs::read_dir(find_source(&stock)?)? {
        let entry = entry?;
        let copy = changed.join(entry.file_name());
        // Unlike `fs::copy`, this makes a writable file of a read-only one.
        fs::write(&copy, fs::read(entry.path())?)?;
        c_files.extend(copy.extension().is_some_and(|extension| extension == "c").then_some(copy));
    }
    c_files.sort();
    for Change { file, before, after } in CHANGES {
        let text = fs::read_to_string(changed.join(file))?;
        if text.matches(before).count() != 1 {
            return Err(format!("Lua's {file} does not have `{before}` exactly once").into());
        }
        fs::write(changed.join(file), text.replace(before, after))?;
    }

    let mut build = cc::Build::new();
    build.files(c_files).warnings(false).define("LUA_USE_POSIX", None);
    // Lua's checks of indexes rely on signed overflow, and a compiler may otherwise remove them (CVE-2025-46817).
    build.flag("-fwrapv");
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        build.define("LUA_USE_APICHECK", None);
    }
    // The linker reads this crate before mlua, and would skip the objects that only mlua uses.
    build.link_lib_modifier("+whole-archive");
    Ok(build.try_compile("lua")?)
}

/// The folder with Lua's source. `lua-src` does not reveal it, so this lets it compile into `stock`, and has the C compiler list
/// the files that it reads. Unlike `cargo metadata`, that works offline and with vendored crates.
fn find_source(stock: &Path) -> Result<PathBuf, Box<dyn Error>> {
    const FILE: &str = "/lstring.c";
    create_empty(stock)?;
    let mut flags = env::var_os("CFLAGS").unwrap_or_default();
    flags.push(" -MMD");
    if !Command::new(env::current_exe()?).arg(STOCK).env("CFLAGS", flags).stdout(Stdio::null()).status()?.success() {
        return Err("cannot compile Lua".into());
    }
    for entry in fs::read_dir(stock.join("lib"))? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with("lstring.d") {
            // A rule for make: `OBJECT: SOURCE HEADER...`
            let rule = fs::read_to_string(path)?.replace("\\\n", " ");
            let (folder, _) =
                rule.split_once(": ").and_then(|(_, files)| files.split_once(FILE)).ok_or(rule.as_str())?;
            return Ok(folder.trim_start().replace("\\ ", " ").replace("\\#", "#").replace("$$", "$").into());
        }
    }
    Err("the C compiler has not listed Lua's files, although it got -MMD".into())
}

fn create_empty(folder: &Path) -> std::io::Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    fs::create_dir(folder)
}
