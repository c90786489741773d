//! Lua scripts.
//!
//! A script runs here, not in the cluster, on keys that were read. If it needs another one, it is
//! ended, and runs again from its start once that was read too. So all runs have the same random
//! numbers, and a script can tell one run from another only by a clock or the use of memory.

mod bits;
mod cache;
mod calls;
mod errors;
mod header;
mod json;
mod library;
mod limits;
mod machine;
mod patterns;
mod state;
mod strings;
#[cfg(test)]
mod tests;
mod values;

use std::rc::Rc;

use bytes::Bytes;
use sha1_smol::Sha1;

use self::cache::Cache;
use self::limits::{Limit, MAX_SCRIPT_BYTES};
use self::machine::Machine;
pub(crate) use self::state::Start;
use crate::redis::command::{Database, Missing, View};
use crate::redis::resp::Reply;

/// A script with its keys and arguments.
#[derive(Clone, Debug)]
pub(crate) struct Invocation {
    pub(crate) script: Rc<Script>,
    /// What the script's random numbers are made from.
    pub(crate) seed: u32,
    /// The keys as the script names them.
    pub(crate) names: Vec<Bytes>,
    /// The same keys in the cluster.
    pub(crate) keys: Vec<Bytes>,
    pub(crate) arguments: Vec<Bytes>,
    pub(crate) database: Database,
}

impl Invocation {
    /// About how many bytes it takes.
    pub(crate) fn bytes(&self) -> usize {
        let words = self.keys.iter().chain(&self.names).chain(&self.arguments);
        size_of::<Invocation>() + self.script.text.len() + words.map(Bytes::len).sum::<usize>()
    }
}

/// A script that a client has sent.
#[derive(Debug)]
pub(crate) struct Script {
    /// The SHA-1 of what the client has sent, in hexadecimal digits.
    pub(crate) digest: String,
    text: Box<[u8]>,
    pub(crate) may_write: bool,
}

/// Why a script or a transaction didn't run to its end.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Halt {
    /// It needs a key that wasn't read.
    Missing,
    /// It has met a limit that Redis doesn't have. Its author couldn't expect that, so none of its changes
    /// may stay. This is the reply.
    Limit(Reply),
}

impl From<Missing> for Halt {
    fn from(_: Missing) -> Halt {
        Halt::Missing
    }
}

/// The scripts that clients have sent, and the machine that runs them.
#[derive(Debug)]
pub(crate) struct Scripts {
    /// Those of `SCRIPT LOAD`. As in Redis, `EVAL` doesn't evict them.
    loaded: Cache,
    /// Those that only `EVAL` has sent.
    evaluated: Cache,
    machine: Machine,
}

impl Default for Scripts {
    fn default() -> Scripts {
        Scripts { loaded: Cache::default(), evaluated: Cache::default(), machine: Machine::new() }
    }
}

impl Scripts {
    /// Keeps a script of `EVAL`. It is compiled when it runs. The error is for the client.
    pub(crate) fn add(&mut self, text: &[u8]) -> Result<Rc<Script>, Reply> {
        let script = self.read(text)?;
        if self.loaded.get(&script.digest).is_none() {
            self.evaluated.insert(&script);
        }
        Ok(script)
    }

    /// Keeps a script of `SCRIPT LOAD`, which [`Scripts::compile`] answers. The error is for the client.
    pub(crate) fn load(&mut self, text: &[u8]) -> Result<Rc<Script>, Reply> {
        let script = self.read(text)?;
        self.evaluated.remove(&script.digest);
        self.loaded.insert(&script);
        Ok(script)
    }

    fn read(&mut self, text: &[u8]) -> Result<Rc<Script>, Reply> {
        if text.len() > MAX_SCRIPT_BYTES {
            return Err(Reply::error(Limit::Script));
        }
        let digest = Sha1::from(text).digest().to_string();
        if let Some(script) = self.find(digest.as_bytes()) {
            return Ok(script);
        }
        let (may_write, text) = header::split(text).map_err(Reply::error)?;
        Ok(Rc::new(Script { digest, text: text.into(), may_write }))
    }

    /// The script with this digest, in upper or lower case.
    pub(crate) fn find(&mut self, digest: &[u8]) -> Option<Rc<Script>> {
        let digest = str::from_utf8(digest).ok()?.to_ascii_lowercase();
        self.loaded.get(&digest).or_else(|| self.evaluated.get(&digest))
    }

    /// Removes all scripts. Those that are queued or under way continue.
    pub(crate) fn flush(&mut self) {
        (self.loaded, self.evaluated) = Default::default();
    }

    /// Compiles a script. The reply is its digest, or says why the script isn't kept.
    pub(crate) fn compile(&mut self, script: &Script) -> Reply {
        let compiled = self.machine.compile(script, Start::now());
        self.renew();
        match compiled {
            Ok(Ok(_)) => Reply::bulk(script.digest.clone()),
            Ok(Err(error)) | Err(Halt::Limit(error)) => self.reject(script, error),
            Err(Halt::Missing) => unreachable!("the compiler reads no keys"),
        }
    }

    /// Runs a script on these keys. An error of the script is its reply.
    pub(crate) fn run(
        &mut self,
        invocation: &Invocation,
        view: &mut View<'_>,
        start: Start,
    ) -> Result<Reply, Halt> {
        let compiled = self.machine.compile(&invocation.script, start);
        let reply = compiled.and_then(|compiled| match compiled {
            Ok(function) => self.machine.run(function, invocation, view),
            Err(error) => Ok(self.reject(&invocation.script, error)),
        });
        self.renew();
        reply
    }

    /// Removes a script that can't be compiled.
    fn reject(&mut self, script: &Script, error: Reply) -> Reply {
        self.loaded.remove(&script.digest);
        self.evaluated.remove(&script.digest);
        error
    }

    /// Begins with a new machine if the present one has too little memory left. It compiles the scripts
    /// again when they run.
    fn renew(&mut self) {
        if !self.machine.has_room() {
            self.machine = Machine::new();
        }
    }
}
