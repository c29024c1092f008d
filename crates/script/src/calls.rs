//! Finds every `redis.call` of a compiled script, and which of its arguments are declared keys, without running it.
//!
//! This is a forward data-flow analysis of the bytecode. It knows what each register holds before each instruction, on
//! all paths that lead there. It follows `KEYS`, `redis` and `redis.call` through local variables, and gives up if one of
//! them goes anywhere else: into a table, a closure or another function. It also gives up on the globals through which a
//! script could reach them unseen.
//!
//! Invariant: if it returns a list, the script calls commands only as the list says, and does not change `KEYS`.
//!
//! Deliberately not here: which arguments of a command are keys (`commands`).

use crate::bytecode::{self, Instruction, Op, Prototype, constant_index};
use crate::engine::Kind;

/// Longest function that is analyzed. This bounds the time of the analysis.
const INSTRUCTION_COUNT_MAX: usize = 1000;
/// Longest script, in bytes of bytecode, that is analyzed.
const DUMP_BYTES_MAX: usize = 64 << 10;
/// Longest literal that is reported. No command has a longer name.
const LITERAL_BYTES_MAX: usize = 32;

/// What is known about an argument of a command before the script runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operand {
    /// It is always this string.
    Literal(Vec<u8>),
    /// It is always one of the declared keys, or nil, which `redis.call` refuses.
    DeclaredKey,
    /// It can be anything.
    Unknown,
}

/// A place where a script calls a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSite {
    /// The command's name and its arguments.
    pub operands: Vec<Operand>,
    /// Any number of unknown arguments follows, such as the results of `unpack`.
    pub has_more: bool,
}

/// Lists all calls of commands in a script or a registered function. Returns `None` if they cannot be determined.
pub(crate) fn call_sites(function: &mlua::Function, kind: Kind) -> Option<Vec<CallSite>> {
    // Only functions written in Lua have bytecode.
    let dump = (function.info().what != "C").then(|| function.dump(false))?;
    // The upvalues of a registered function belong to its library, whose other functions can store anything there.
    let prototype = bytecode::read(&dump).filter(|read| dump.len() <= DUMP_BYTES_MAX && read.upvalue_count == 0)?;
    let has_keys_parameter = kind == Kind::Function && 0 < prototype.parameter_count;
    let mut sites = Vec::new();
    analyze(&prototype, if has_keys_parameter { Held::Keys } else { Held::Unknown }, &mut sites)?;
    Some(sites)
}

/// What a register holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Held {
    /// Anything that is not [tracked](Held::is_tracked).
    Unknown,
    /// As `Unknown`. A closure shares the register and can change it at any time.
    Captured,
    /// The constant with this index.
    Constant(usize),
    /// An element of `KEYS`.
    Key,
    /// The function `ipairs`, and the iterator that it returns.
    Ipairs,
    Iterator,
    /// The table `KEYS`.
    Keys,
    /// The table `redis` or `server`.
    Api,
    /// `redis.call` or `redis.pcall`.
    Call,
    /// On some paths, one of the three above.
    Mixed,
}

impl Held {
    /// Whether the analysis must see every use of the value.
    fn is_tracked(self) -> bool {
        matches!(self, Held::Keys | Held::Api | Held::Call | Held::Mixed)
    }

    /// What a register holds once closures no longer share it.
    fn closed(self) -> Held {
        if self == Held::Captured { Held::Unknown } else { self }
    }

    /// What a register holds where two paths meet.
    fn join(self, other: Held) -> Option<Held> {
        match (self == Held::Captured || other == Held::Captured, self.is_tracked() || other.is_tracked()) {
            _ if self == other => Some(self),
            (true, true) => None,
            (true, false) => Some(Held::Captured),
            (false, true) => Some(Held::Mixed),
            (false, false) => Some(Held::Unknown),
        }
    }
}

/// Adds the call sites of a function and of those inside it. `first` is the first parameter.
fn analyze(prototype: &Prototype<'_>, first: Held, sites: &mut Vec<CallSite>) -> Option<()> {
    let count = Some(prototype.code.len()).filter(|count| *count <= INSTRUCTION_COUNT_MAX)?;
    let mut entry = vec![Held::Unknown; prototype.register_count];
    *entry.first_mut()? = first;
    let (mut before, mut found) = (vec![None; count], vec![None; count]);
    *before.first_mut()? = Some(entry);
    let mut pending = std::collections::BTreeSet::from([0]);
    while let Some(index) = pending.pop_first() {
        let mut frame = Frame { prototype, registers: before[index].clone()?, site: None };
        for next in frame.step(index)?.into_iter().flatten() {
            let joined = match before.get(next)? {
                Some(known) => known.iter().zip(&frame.registers).map(|(a, b)| a.join(*b)).collect::<Option<_>>()?,
                None => frame.registers.clone(),
            };
            if before[next].as_ref() != Some(&joined) {
                before[next] = Some(joined);
                pending.insert(next);
            }
        }
        // The last visit knows all paths to the instruction.
        found[index] = frame.site;
    }
    sites.extend(found.into_iter().flatten());
    prototype.children.iter().try_for_each(|child| analyze(child, Held::Unknown, sites))
}

/// The registers of a function at one instruction. The methods return `None` to give up.
struct Frame<'f> {
    prototype: &'f Prototype<'f>,
    registers: Vec<Held>,
    site: Option<CallSite>,
}

impl<'f> Frame<'f> {
    /// The value of an operand, which is a register or a constant.
    fn get(&self, operand: usize) -> Option<Held> {
        match constant_index(operand) {
            Some(index) => Some(Held::Constant(index)),
            None => self.registers.get(operand).map(|held| held.closed()),
        }
    }

    /// Passes operands to code that the analysis does not follow.
    fn escape(&self, operands: impl IntoIterator<Item = usize>) -> Option<()> {
        operands.into_iter().all(|operand| self.get(operand).is_some_and(|held| !held.is_tracked())).then_some(())
    }

    fn set(&mut self, register: usize, held: Held) -> Option<()> {
        let slot = self.registers.get_mut(register)?;
        if *slot == Held::Captured {
            return (!held.is_tracked()).then_some(());
        }
        *slot = held;
        Some(())
    }

    /// Overwrites `register` and all after it, as a call does.
    fn clobber(&mut self, register: usize) -> Option<()> {
        (register..self.registers.len()).try_for_each(|register| self.set(register, Held::Unknown))
    }

    fn literal(&self, held: Held) -> Option<&'f [u8]> {
        let Held::Constant(index) = held else { return None };
        *self.prototype.constants.get(index)?
    }

    /// The end of a list of registers. A `fixed` end is missing if the list continues with all results of the
    /// instruction before `index`.
    fn end_of_list(&self, index: usize, fixed: Option<usize>) -> Option<usize> {
        fixed.or_else(|| Some(self.prototype.code.get(index.checked_sub(1)?)?.a()))
    }

    /// Applies an instruction, and returns the instructions that can follow it.
    fn step(&mut self, index: usize) -> Option<[Option<usize>; 2]> {
        let instruction = self.prototype.code[index];
        let (a, b, c, next) = (instruction.a(), instruction.b(), instruction.c(), index + 1);
        let (only, may_skip) = (|to: usize| Some([Some(to), None]), Some([Some(next), Some(next + 1)]));
        match instruction.op()? {
            Op::Move => self.set(a, self.get(b)?)?,
            Op::LoadConstant => self.set(a, Held::Constant(instruction.bx()))?,
            Op::LoadBoolean => return self.set(a, Held::Unknown).and(only(next + usize::from(c != 0))),
            Op::LoadNil => (a..=b).try_for_each(|register| self.set(register, Held::Unknown))?,
            Op::GetUpvalue | Op::NewTable => self.set(a, Held::Unknown)?,
            Op::GetGlobal => self.set(a, global(self.literal(Held::Constant(instruction.bx()))?)?)?,
            Op::GetTable => self.set(a, self.element(b, c)?)?,
            Op::SetGlobal | Op::SetUpvalue => self.escape([a])?,
            Op::SetTable => self.escape([a, b, c])?,
            Op::Method => self.escape([b, c]).and(self.set(a, Held::Unknown)).and(self.set(a + 1, Held::Unknown))?,
            Op::Arithmetic => self.escape([b, c]).and(self.set(a, Held::Unknown))?,
            Op::Length if self.get(b)? == Held::Keys => self.set(a, Held::Unknown)?,
            Op::Negate | Op::Length => self.escape([b]).and(self.set(a, Held::Unknown))?,
            // Concatenation keeps its partial results in the registers of its operands.
            Op::Concat => self.escape(b..=c).and(self.clobber(b)).and(self.set(a, Held::Unknown))?,
            Op::Jump => return only(instruction.target(next)?),
            Op::Compare => return self.escape([b, c]).and(may_skip),
            Op::Test => return may_skip,
            Op::TestSet => return self.set(a, self.get(a)?.join(self.get(b)?)?).and(may_skip),
            Op::Call => self.call(instruction, self.end_of_list(index, (b != 0).then_some(a + b))?)?,
            Op::Return => {
                let end = self.end_of_list(index, b.checked_sub(1).map(|count| a + count))?;
                return self.escape(a..end).and(Some([None; 2]));
            }
            Op::ForPrepare => return self.escape(a..a + 3).and(self.clobber(a)).and(only(instruction.target(next)?)),
            Op::ForLoop => return self.clobber(a).and(Some([Some(next), Some(instruction.target(next)?)])),
            Op::Iterate => return self.iterate(a).and(may_skip),
            Op::SetList => {
                self.escape(a..self.end_of_list(index, (b != 0).then_some(a + b + 1))?)?;
                // Without C, the next word is an operand.
                return only(next + usize::from(c == 0));
            }
            Op::Close => self.registers.iter_mut().skip(a).for_each(|held| *held = held.closed()),
            Op::Closure => return only(self.closure(instruction, next)?),
            Op::Vararg if b == 0 => self.clobber(a)?,
            // Its target can be a local variable, below others that are in use.
            Op::Vararg => (a..a + b - 1).try_for_each(|register| self.set(register, Held::Unknown))?,
        }
        only(next)
    }

    /// The value of `table[key]`.
    fn element(&self, table: usize, key: usize) -> Option<Held> {
        self.escape([key])?;
        match self.get(table)? {
            Held::Keys => Some(Held::Key),
            Held::Api if matches!(self.literal(self.get(key)?)?, b"call" | b"pcall") => Some(Held::Call),
            Held::Api => Some(Held::Unknown),
            _ => self.escape([table]).and(Some(Held::Unknown)),
        }
    }

    /// Calls the function in register A with the registers after it, up to `end`.
    fn call(&mut self, instruction: Instruction, end: usize) -> Option<()> {
        let (function, has_more) = (instruction.a(), instruction.b() == 0);
        let (args, has_three_results) = (function + 1..end, instruction.c() == 4);
        match self.get(function)? {
            Held::Ipairs if has_three_results && !args.is_empty() && self.get(args.start)? == Held::Keys => {
                self.escape(args.start + 1..end).and(self.clobber(function))?;
                return self.set(function, Held::Iterator).and(self.set(function + 1, Held::Keys));
            }
            Held::Call => {
                let operands = args.clone().map(|register| self.operand(register)).collect::<Option<_>>()?;
                self.site = Some(CallSite { operands, has_more });
            }
            _ => self.escape([function])?,
        }
        self.escape(args).and(self.clobber(function))
    }

    fn operand(&self, register: usize) -> Option<Operand> {
        let held = self.get(register)?;
        Some(match self.literal(held) {
            Some(text) if text.len() <= LITERAL_BYTES_MAX => Operand::Literal(text.to_vec()),
            _ if held == Held::Key => Operand::DeclaredKey,
            _ => Operand::Unknown,
        })
    }

    /// One step of a generic `for`, whose function, state and control variable begin at register `first`.
    fn iterate(&mut self, first: usize) -> Option<()> {
        let is_over_keys = (self.get(first)?, self.get(first + 1)?) == (Held::Iterator, Held::Keys);
        if is_over_keys {
            return self.escape([first + 2]).and(self.clobber(first + 2)).and(self.set(first + 4, Held::Key));
        }
        self.escape(first..first + 3).and(self.clobber(first + 2))
    }

    /// Creates a closure. One word for each upvalue follows from index `next` on. Returns the index after them.
    fn closure(&mut self, instruction: Instruction, next: usize) -> Option<usize> {
        let end = next + self.prototype.children.get(instruction.bx())?.upvalue_count;
        self.set(instruction.a(), Held::Unknown)?;
        for upvalue in self.prototype.code.get(next..end)?.iter().filter(|word| word.op() == Some(Op::Move)) {
            self.escape([upvalue.b()]).and(self.set(upvalue.b(), Held::Captured))?;
        }
        Some(end)
    }
}

/// The value of a global, or `None` if a script could reach `redis` or `KEYS` through it.
fn global(name: &[u8]) -> Option<Held> {
    match name {
        b"KEYS" => Some(Held::Keys),
        b"redis" | b"server" => Some(Held::Api),
        b"ipairs" => Some(Held::Ipairs),
        b"_G" | b"load" | b"loadstring" | b"getfenv" | b"setfenv" | b"newproxy" => None,
        _ => Some(Held::Unknown),
    }
}
