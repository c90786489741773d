//! `EVALSHA`, and what it needs of an interpreter.

use bytes::Bytes;

use crate::redis::table::Entry;
use crate::redis::{Halt, Reply, Script};

pub(super) const COMMANDS: &[Entry] = &[];

/// A script with its keys and arguments.
#[derive(Debug)]
pub struct Invocation<'a> {
    pub script: &'a Script,
    pub keys: &'a [Bytes],
    pub arguments: &'a [Bytes],
    /// What the script's random numbers are made from.
    pub seed: u32,
}

/// Runs Lua. It alone knows how long that takes. `()` stands for a node without it.
pub trait Scripts: Send {
    /// The executor begins a piece of work.
    fn begin_turn(&mut self) {}

    /// Whether scripts have run for so long since then that other work should have its turn.
    fn has_had_its_turn(&self) -> bool {
        false
    }

    /// A command or a transaction begins. Its scripts share the time that they may take.
    fn begin_call(&mut self) {}

    /// Runs a script, whose own error is its reply. `call` carries out its commands.
    fn run(
        &mut self,
        _: &Invocation<'_>,
        _call: &mut dyn FnMut(&[Bytes]) -> Result<Reply, Halt>,
    ) -> Result<Reply, Halt> {
        Err(Halt::Limit(Reply::error("this node was built without scripts")))
    }
}

impl Scripts for () {}
