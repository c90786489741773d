//! Finds the lines of a script where `redis.call` needn't wait for its reply, which saves two switches between
//! the processes.
//!
//! A call that is a statement drops its result. So only an error could change what the script does next, and
//! unless the script can catch it, that error ends it. The node then ignores all that the script sent later.

use std::collections::BTreeMap;

use mlua::Function;

/// The globals through which a script can catch an error, or run code with other lines.
const CATCHING: [&[u8]; 6] = [b"_G", b"coroutine", b"load", b"loadstring", b"pcall", b"xpcall"];

/// The lines on which all calls are statements, in order. A script that may catch errors has none.
pub(super) fn statement_lines(script: &Function) -> Vec<u32> {
    const HEADER_BYTES: usize = 12;
    let (bytecode, mut lines) = (script.dump(false), BTreeMap::new());
    match bytecode.get(HEADER_BYTES..).and_then(|rest| Bytecode(rest).function(&mut lines)) {
        Some(()) => lines.into_iter().filter_map(|(line, drops)| drops.then_some(line)).collect(),
        None => Vec::new(),
    }
}

/// The rest of what `ldump.c` of Lua 5.1 has written.
struct Bytecode<'a>(&'a [u8]);

impl<'a> Bytecode<'a> {
    /// Notes for each line with calls whether all drop their results. `None` if the function may catch errors.
    fn function(&mut self, lines: &mut BTreeMap<u32, bool>) -> Option<()> {
        const GET_GLOBAL: u32 = 5;
        const CALL: u32 = 28;
        const TAIL_CALL: u32 = 29;
        const CALL_ITERATOR: u32 = 33;
        // Its source, its first and last line, and four sizes.
        self.string().and(self.bytes(12))?;
        let code = self.list(Self::number)?;
        let constants = self.list(Self::constant)?;
        self.list(|it| it.function(lines))?;
        for (instruction, line) in code.into_iter().zip(self.list(Self::number)?) {
            let (operation, operands) = (instruction & 63, instruction >> 14);
            match operation {
                GET_GLOBAL if CATCHING.contains(constants.get(operands as usize)?) => return None,
                // The operand C is one more than the number of results.
                CALL => *lines.entry(line).or_insert(true) &= operands & 511 == 1,
                TAIL_CALL | CALL_ITERATOR => _ = lines.insert(line, false),
                _ => {}
            }
        }
        // The local variables with their scopes, and the upvalues.
        self.list(|it| it.string().and(it.bytes(8)))?;
        self.list(Self::string).map(drop)
    }

    fn constant(&mut self) -> Option<&'a [u8]> {
        match self.bytes(1)? {
            [0] => self.bytes(0),
            [1] => self.bytes(1),
            [3] => self.bytes(8),
            _ => self.string(),
        }
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).map(|_| item(self)).collect()
    }

    /// A string, without the zero that ends it.
    fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::from_ne_bytes(self.bytes(size_of::<usize>())?.try_into().ok()?);
        self.bytes(length)?.get(..length.saturating_sub(1))
    }

    fn number(&mut self) -> Option<u32> {
        self.bytes(4)?.try_into().ok().map(u32::from_ne_bytes)
    }

    fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }
}
