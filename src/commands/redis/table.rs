//! The command table. The executor looks up handlers in it. The gate uses it to validate and route
//! requests, and to serve `COMMAND`. The rows are defined in the modules of `commands`, next to
//! their handlers.

use std::sync::LazyLock;

use bytes::Bytes;

use super::args::{Args, parse_integer};
use super::commands::COMMAND_TABLES;
use super::error::Result;
use super::keyspace::Keyspace;

/// The Redis version reported to clients and scripts. Clients choose their commands by it. It stays
/// below 7.4, which added TTLs for hash fields; those aren't supported here.
pub const REDIS_VERSION: &str = "7.2.4";

/// The reported version as a number, with one byte per component.
pub const REDIS_VERSION_NUMBER: u32 = 0x0007_0204;

/// The handler of a command. It receives the arguments after the command name.
pub(super) type CommandHandler = fn(&mut Keyspace<'_>, &mut Args<'_>) -> Result;

/// The description of one command.
#[derive(Debug)]
pub struct CommandSpec {
    /// The command name, in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative arity `-n` means at least `n`.
    pub arity: i8,
    pub mode: CommandMode,
    pub keys: KeySpec,
    /// The argument syntax.
    pub usage: &'static str,
    pub summary: &'static str,
    /// `None` for a command that the gate handles itself.
    pub(super) handler: Option<CommandHandler>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandMode {
    /// The command is read-only.
    Read,
    /// The command may modify keys or publish, so it needs a log entry.
    Write,
    /// Like `Write`, but the command may also block its client.
    Blocking,
}

/// Which arguments of a command are keys. The command name is argument 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeySpec {
    /// The position of the first key, the position of the last key (counted from the end if
    /// negative), and the step.
    Range(i8, i8, i8),
    /// The argument at this position is the number of keys, and the keys follow it.
    Counted(usize),
    /// Argument 1 is a key, and argument 2 is the number of further keys that follow, as in
    /// `ZUNIONSTORE`.
    DestinationAndCounted,
    /// The first half of the arguments after the `STREAMS` option. The options start at this
    /// position.
    Streams(usize),
}

/// The usual cases: no key, the first argument, the first two arguments, and all arguments.
pub const NO_KEYS: KeySpec = KeySpec::Range(0, 0, 0);
pub const ONE_KEY: KeySpec = KeySpec::Range(1, 1, 1);
pub const TWO_KEYS: KeySpec = KeySpec::Range(1, 2, 1);
pub const ALL_KEYS: KeySpec = KeySpec::Range(1, -1, 1);

/// [`CommandSpec::usage`] and [`CommandSpec::summary`].
type CommandDocs = (&'static str, &'static str);

/// Creates the table row of a command with [`CommandMode::Read`]. `write` and `blocking` do so for
/// the other modes.
pub(super) const fn read(
    name: &'static str,
    arity: i8,
    keys: KeySpec,
    handler: CommandHandler,
    docs: CommandDocs,
) -> CommandSpec {
    // `gate_command` supplies the remaining fields, including `CommandMode::Read`.
    CommandSpec { handler: Some(handler), ..CommandSpec::gate_command(name, arity, keys, docs) }
}

pub(super) const fn write(
    name: &'static str,
    arity: i8,
    keys: KeySpec,
    handler: CommandHandler,
    docs: CommandDocs,
) -> CommandSpec {
    CommandSpec { mode: CommandMode::Write, ..read(name, arity, keys, handler, docs) }
}

pub(super) const fn blocking(
    name: &'static str,
    arity: i8,
    keys: KeySpec,
    handler: CommandHandler,
    docs: CommandDocs,
) -> CommandSpec {
    CommandSpec { mode: CommandMode::Blocking, ..read(name, arity, keys, handler, docs) }
}

/// Iterates over the commands that nodes execute, each with its Redis command group.
pub fn all_commands() -> impl Iterator<Item = (&'static str, &'static CommandSpec)> {
    COMMAND_TABLES.iter().flat_map(|(group, specs)| specs.iter().map(|spec| (*group, spec)))
}

/// Looks up a command that nodes execute by its case-insensitive name.
pub fn find_command(name: &[u8]) -> Option<&'static CommandSpec> {
    static BY_NAME: LazyLock<[Vec<&CommandSpec>; BUCKET_COUNT]> = LazyLock::new(|| {
        let mut buckets = [const { Vec::new() }; BUCKET_COUNT];
        for (_, spec) in all_commands() {
            buckets[bucket_index(spec.name.as_bytes())].push(spec);
        }
        buckets
    });
    let mut candidates = BY_NAME[bucket_index(name)].iter().copied();
    candidates.find(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()))
}

/// The size of the hash table of `find_command`: a prime, and enough for most commands to have a
/// bucket of their own.
const BUCKET_COUNT: usize = 509;

/// Hashes the beginning of a name. The table never changes, so no client can cause collisions.
fn bucket_index(name: &[u8]) -> usize {
    let head = name.iter().take(size_of::<usize>()).map(u8::to_ascii_lowercase);
    head.fold(0, |hash, byte| hash << u8::BITS | usize::from(byte)) % BUCKET_COUNT
}

impl CommandSpec {
    /// Describes a command that the gate handles itself.
    pub const fn gate_command(
        name: &'static str,
        arity: i8,
        keys: KeySpec,
        docs: CommandDocs,
    ) -> CommandSpec {
        let (usage, summary) = docs;
        CommandSpec { name, arity, mode: CommandMode::Read, keys, usage, summary, handler: None }
    }

    /// Whether the command is executed by nodes rather than by the gate.
    pub const fn runs_on_node(&self) -> bool {
        self.handler.is_some()
    }

    pub const fn is_write(&self) -> bool {
        !matches!(self.mode, CommandMode::Read)
    }

    /// Whether `arg_count`, which includes the command name, matches the arity.
    pub const fn accepts_arg_count(&self, arg_count: usize) -> bool {
        matches_arity(self.arity, arg_count)
    }

    /// Returns the keys among `args`, which start with the command name.
    pub fn extract_keys(&self, args: &[Bytes]) -> Vec<Bytes> {
        let counted_keys = |index: usize| {
            // A missing, malformed or negative count means no keys.
            let count = args.get(index).and_then(|arg| parse_integer(arg)).unwrap_or(0);
            args.iter().skip(index + 1).take(usize::try_from(count).unwrap_or(0))
        };
        match self.keys {
            // This is `NO_KEYS`: argument 0 is the name, and never a key.
            KeySpec::Range(0, ..) => Vec::new(),
            KeySpec::Range(first, last, step) => {
                let base = if last < 0 { args.len() as i64 } else { 0 };
                let end = base + i64::from(last) + 1;
                let range = args.iter().take(end as usize).skip(first as usize);
                range.step_by(step as usize).cloned().collect()
            }
            KeySpec::Counted(index) => counted_keys(index).cloned().collect(),
            KeySpec::DestinationAndCounted => {
                args[1..2].iter().chain(counted_keys(2)).cloned().collect()
            }
            KeySpec::Streams(start) => {
                let options = args.get(start..).unwrap_or_default();
                let index = options.iter().position(|arg| arg.eq_ignore_ascii_case(b"streams"));
                let rest = &options[index.map_or(options.len(), |index| index + 1)..];
                rest[..rest.len() / 2].to_vec()
            }
        }
    }
}

/// Whether `arg_count` satisfies `arity`; see [`CommandSpec::arity`].
pub const fn matches_arity(arity: i8, arg_count: usize) -> bool {
    let required = arity.unsigned_abs() as usize;
    if arity < 0 { arg_count >= required } else { arg_count == required }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_ignores_case_and_rejects_unknown_names() {
        for (_, spec) in all_commands() {
            assert!(std::ptr::eq(find_command(spec.name.to_uppercase().as_bytes()).unwrap(), spec));
        }
        for name in [&b""[..], b"get\0", &[b'a'; 100]] {
            assert!(find_command(name).is_none());
        }
    }
}
