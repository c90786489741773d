//! The table of commands. The executor finds a command's handler in it, and the gate what it needs to check and
//! route a request, and to answer `COMMAND`. The rows are in the modules of `commands`, next to their handlers.

use std::sync::LazyLock;

use bytes::Bytes;

use super::commands::TABLES;
use super::keyspace::Keyspace;
use super::stop::Result;
use super::words::{Words, integer};

/// The version of Redis that is reported to clients and scripts. Clients choose their commands by it. It stays
/// below 7.4, because that has added times to live for the fields of a hash, which aren't supported here.
pub const VERSION: &str = "7.2.4";

/// The same, with a byte for each part.
pub const VERSION_NUMBER: u32 = 0x0007_0204;

/// The handler of a command. It gets the words after the command's name.
pub(super) type Run = fn(&mut Keyspace<'_>, &mut Words<'_>) -> Result;

/// A row of the table: one command.
#[derive(Debug)]
pub struct Entry {
    /// Its name, in lower case.
    pub name: &'static str,
    /// How many words a request has, its name included. Negative: at least that many.
    pub arity: i8,
    pub mode: Mode,
    pub keys: Keys,
    /// The syntax of its arguments.
    pub usage: &'static str,
    pub summary: &'static str,
    /// `None` for a command of the gate itself.
    pub(super) run: Option<Run>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// It changes nothing.
    Read,
    /// It may change keys or publish, so it needs an entry of the log.
    Write,
    /// Like `Write`, and it may block its client.
    Wait,
}

/// Which words of a request are keys. The name is word 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    /// The first one, the last one (negative: counted from the end), and the distance between two.
    Range(i8, i8, i8),
    /// The word at this position is the number of keys, and the keys follow it.
    Counted(usize),
    /// Word 1 is a key, word 2 the number of further keys, and these follow it, as in `ZUNIONSTORE`.
    DestinationAndCounted,
    /// The first half of the words after the option `STREAMS`. The options begin at this word.
    Streams(usize),
}

/// The usual cases: no key, the first argument, the first two arguments, and all arguments.
pub const NO: Keys = Keys::Range(0, 0, 0);
pub const ONE: Keys = Keys::Range(1, 1, 1);
pub const TWO: Keys = Keys::Range(1, 2, 1);
pub const ALL: Keys = Keys::Range(1, -1, 1);

/// [`Entry::usage`] and [`Entry::summary`].
type Docs = (&'static str, &'static str);

/// The row of a command with [`Mode::Read`]. `write` and `wait` make those of the other modes.
pub(super) const fn read(name: &'static str, arity: i8, keys: Keys, run: Run, docs: Docs) -> Entry {
    Entry { run: Some(run), ..Entry::of_gate(name, arity, keys, docs) }
}

pub(super) const fn write(
    name: &'static str,
    arity: i8,
    keys: Keys,
    run: Run,
    docs: Docs,
) -> Entry {
    Entry { mode: Mode::Write, ..read(name, arity, keys, run, docs) }
}

pub(super) const fn wait(name: &'static str, arity: i8, keys: Keys, run: Run, docs: Docs) -> Entry {
    Entry { mode: Mode::Wait, ..read(name, arity, keys, run, docs) }
}

/// The commands that nodes execute, each with the group that Redis has for it.
pub fn all() -> impl Iterator<Item = (&'static str, &'static Entry)> {
    TABLES.iter().flat_map(|(group, entries)| entries.iter().map(|entry| (*group, entry)))
}

/// Finds a command that nodes execute by its name, in upper or lower case.
pub fn find(name: &[u8]) -> Option<&'static Entry> {
    static BY_NAME: LazyLock<[Vec<&Entry>; BUCKETS]> = LazyLock::new(|| {
        let mut buckets = [const { Vec::new() }; BUCKETS];
        for (_, entry) in all() {
            buckets[bucket_of(entry.name.as_bytes())].push(entry);
        }
        buckets
    });
    let mut candidates = BY_NAME[bucket_of(name)].iter().copied();
    candidates.find(|entry| name.eq_ignore_ascii_case(entry.name.as_bytes()))
}

/// The size of the hash table of [`find`]: a prime, and enough for most commands to have a bucket of their own.
const BUCKETS: usize = 509;

/// Hashes the beginning of a name. The table never changes, so no client can cause collisions.
fn bucket_of(name: &[u8]) -> usize {
    let head = name.iter().take(size_of::<usize>()).map(u8::to_ascii_lowercase);
    head.fold(0, |number, byte| number << u8::BITS | usize::from(byte)) % BUCKETS
}

impl Entry {
    /// A command that the gate carries out itself.
    pub const fn of_gate(name: &'static str, arity: i8, keys: Keys, docs: Docs) -> Entry {
        let (usage, summary) = docs;
        Entry { name, arity, mode: Mode::Read, keys, usage, summary, run: None }
    }

    /// Whether nodes execute it.
    pub const fn is_executed(&self) -> bool {
        self.run.is_some()
    }

    pub const fn writes(&self) -> bool {
        !matches!(self.mode, Mode::Read)
    }

    /// Whether a request of this many words, the name included, can be complete.
    pub const fn takes(&self, words: usize) -> bool {
        fits(self.arity, words)
    }

    /// The keys among the words of a request, its name included.
    pub fn keys_of(&self, words: &[Bytes]) -> Vec<Bytes> {
        let counted = |at: usize| {
            // A missing, malformed or negative count means no keys.
            let count = words.get(at).and_then(|word| integer(word)).unwrap_or(0);
            words.iter().skip(at + 1).take(usize::try_from(count).unwrap_or(0))
        };
        match self.keys {
            // This is `NO`: word 0 is the name, and never a key.
            Keys::Range(0, ..) => Vec::new(),
            Keys::Range(first, last, step) => {
                let counted_from = if last < 0 { words.len() as i64 } else { 0 };
                let end = counted_from + i64::from(last) + 1;
                let range = words.iter().take(end as usize).skip(first as usize);
                range.step_by(step as usize).cloned().collect()
            }
            Keys::Counted(at) => counted(at).cloned().collect(),
            Keys::DestinationAndCounted => words[1..2].iter().chain(counted(2)).cloned().collect(),
            Keys::Streams(from) => {
                let options = words.get(from..).unwrap_or_default();
                let at = options.iter().position(|word| word.eq_ignore_ascii_case(b"streams"));
                let rest = &options[at.map_or(options.len(), |at| at + 1)..];
                rest[..rest.len() / 2].to_vec()
            }
        }
    }
}

/// Whether a request of so many words can be complete, given [`Entry::arity`].
pub const fn fits(arity: i8, words: usize) -> bool {
    let needed = arity.unsigned_abs() as usize;
    if arity < 0 { words >= needed } else { words == needed }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_found_by_its_name_alone() {
        for (_, entry) in all() {
            assert!(std::ptr::eq(find(entry.name.to_uppercase().as_bytes()).unwrap(), entry));
        }
        for name in [&b""[..], b"get\0", &[b'a'; 100]] {
            assert!(find(name).is_none());
        }
    }
}
