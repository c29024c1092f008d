//! Reads the bytecode that Lua 5.1's compiler has produced in this process.
//!
//! Deliberately not here: bytecode from clients, which is never loaded, and what the instructions do (`calls.rs`).
//!
//! Source: `ldump.c` and `lopcodes.h` of Lua 5.1.5.

use std::ffi::c_int;

const HEADER_BYTES: usize = 12;
/// An operand from this value on is the index of a constant instead of a register.
const CONSTANT_OPERAND_MIN: usize = 256;

/// A compiled function.
pub(crate) struct Prototype<'d> {
    pub upvalue_count: usize,
    pub parameter_count: usize,
    pub register_count: usize,
    pub code: Vec<Instruction>,
    /// `None` for a constant that is not a string.
    pub constants: Vec<Option<&'d [u8]>>,
    /// The functions that are defined inside this one. The compiler limits their nesting to 200.
    pub children: Vec<Prototype<'d>>,
}

/// The operation of an instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Move,
    LoadConstant,
    LoadBoolean,
    LoadNil,
    GetUpvalue,
    GetGlobal,
    GetTable,
    SetGlobal,
    SetUpvalue,
    SetTable,
    NewTable,
    Method,
    Arithmetic,
    Negate,
    Length,
    Concat,
    Jump,
    Compare,
    Test,
    TestSet,
    Call,
    Return,
    ForLoop,
    ForPrepare,
    Iterate,
    SetList,
    Close,
    Closure,
    Vararg,
}

/// One instruction. Its operands have the names that Lua gives them.
#[derive(Clone, Copy)]
pub(crate) struct Instruction(u32);

impl Instruction {
    /// The operation; `None` if Lua 5.1 has no such opcode.
    pub fn op(self) -> Option<Op> {
        Some(match self.0 & 0x3F {
            0 => Op::Move,
            1 => Op::LoadConstant,
            2 => Op::LoadBoolean,
            3 => Op::LoadNil,
            4 => Op::GetUpvalue,
            5 => Op::GetGlobal,
            6 => Op::GetTable,
            7 => Op::SetGlobal,
            8 => Op::SetUpvalue,
            9 => Op::SetTable,
            10 => Op::NewTable,
            11 => Op::Method,
            12..=17 => Op::Arithmetic,
            18 | 19 => Op::Negate,
            20 => Op::Length,
            21 => Op::Concat,
            22 => Op::Jump,
            23..=25 => Op::Compare,
            26 => Op::Test,
            27 => Op::TestSet,
            28 | 29 => Op::Call,
            30 => Op::Return,
            31 => Op::ForLoop,
            32 => Op::ForPrepare,
            33 => Op::Iterate,
            34 => Op::SetList,
            35 => Op::Close,
            36 => Op::Closure,
            37 => Op::Vararg,
            _ => return None,
        })
    }

    pub fn a(self) -> usize {
        (self.0 >> 6 & 0xFF) as usize
    }

    pub fn b(self) -> usize {
        (self.0 >> 23) as usize
    }

    pub fn c(self) -> usize {
        (self.0 >> 14 & 0x1FF) as usize
    }

    pub fn bx(self) -> usize {
        (self.0 >> 14) as usize
    }

    /// Where a jump leads, if `next` is the index of the instruction after it.
    pub fn target(self, next: usize) -> Option<usize> {
        const BIAS: usize = (1 << 17) - 1;
        (next + self.bx()).checked_sub(BIAS)
    }
}

/// The index of the constant that an operand names, or `None` if it names a register.
pub(crate) fn constant_index(operand: usize) -> Option<usize> {
    operand.checked_sub(CONSTANT_OPERAND_MIN)
}

/// Reads the result of `lua_dump`. Returns `None` if it is incomplete, as for a function that is not written in Lua.
pub(crate) fn read(dump: &[u8]) -> Option<Prototype<'_>> {
    Dump(dump.get(HEADER_BYTES..)?).prototype()
}

/// The rest of a dump. Its numbers have the sizes and the byte order of this machine.
struct Dump<'d>(&'d [u8]);

impl<'d> Dump<'d> {
    fn take(&mut self, bytes: usize) -> Option<&'d [u8]> {
        self.0.split_off(..bytes)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn int(&mut self) -> Option<c_int> {
        self.array().map(c_int::from_ne_bytes)
    }

    /// A string, without the zero byte after it.
    fn string(&mut self) -> Option<&'d [u8]> {
        let bytes = usize::from_ne_bytes(self.array()?);
        self.take(bytes)?.get(..bytes.saturating_sub(1))
    }

    fn list<T>(&mut self, mut element: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.int()?).map(|_| element(self)).collect()
    }

    fn prototype(&mut self) -> Option<Prototype<'d>> {
        let _source_and_lines = (self.string()?, self.int()?, self.int()?);
        let [upvalue_count, parameter_count, _is_vararg, register_count] = self.array()?.map(usize::from);
        let code = self.list(|dump| dump.array().map(|word| Instruction(u32::from_ne_bytes(word))))?;
        let constants = self.list(|dump| match dump.array()? {
            [0] => Some(None),
            [1] => dump.take(1).map(|_boolean| None),
            [3] => dump.take(size_of::<f64>()).map(|_number| None),
            [4] => dump.string().map(Some),
            _ => None,
        })?;
        let children = self.list(Self::prototype)?;
        let _lines = self.list(Self::int)?;
        let _locals = self.list(|dump| Some((dump.string()?, dump.int()?, dump.int()?)))?;
        let _upvalue_names = self.list(Self::string)?;
        Some(Prototype { upvalue_count, parameter_count, register_count, code, constants, children })
    }
}
