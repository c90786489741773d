//! `EVALSHA`, and the interface to the interpreter that runs its scripts.
//!
//! Nodes don't store scripts. The gate does, and sends the text of each one with the batch that
//! calls it.
//!
//! `EVALSHA` finds the text by its digest, reads the flags in its header, and hands it to [`Scripts::run`]. Each
//! `redis.call` of the script comes back to `run_command`, and runs on the same keyspace as any other command.

use std::time::Duration;

use bytes::Bytes;

use super::script_header::{Header, split_header};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, Keys, NO, find, read, write};
use crate::redis::{Halt, Mistake, Reply, Script, Words, integer, quoted};

const USAGE: &str = "sha1 numkeys [key ...] [arg ...]";

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("evalsha", -3, Keys::Counted(2), evalsha,
        (USAGE, "Runs a script that was loaded.")),
    read("evalsha_ro", -3, Keys::Counted(2), evalsha_ro,
        (USAGE, "Runs a script that was loaded, and lets it only read.")),
    read("raft.compile", 2, NO, raft_compile,
        ("sha1", "Checks the syntax of a script.")),
];

/// What scripts can't use: the commands of a connection or a gate, and those that only a gate may send.
const FORBIDDEN: &str = "acl auth client command config discard eval eval_ro evalsha evalsha_ro exec \
    flushall flushdb hello info multi psubscribe punsubscribe quit raft.admin raft.compile raft.flush raft.keyspace \
    raft.metrics raft.notifications raft.once raft.watch reset script slowlog ssubscribe subscribe sunsubscribe \
    unsubscribe unwatch wait waitaof watch";

/// The length of a SHA-1 digest in hexadecimal.
const DIGEST_BYTES: usize = 40;

/// Comparing this many digests is one step of the budget.
const DIGESTS_PER_STEP: usize = 4;

/// The free memory is split into so many equal shares for a script: one for the values in Lua, one for its
/// commands in the node, and one for the copies of their replies in the interpreter.
const MEMORY_SHARES: usize = 3;

/// A script with its keys and arguments.
#[derive(Debug, Default)]
pub struct Invocation<'a> {
    /// The script's name. A client chooses it, so another text may come with the same one.
    pub digest: &'a [u8],
    /// Its Lua code.
    pub text: &'a [u8],
    pub keys: &'a [Bytes],
    pub arguments: &'a [Bytes],
    /// The seed of the script's random numbers.
    pub seed: u32,
    /// How long Lua may compute for all scripts of this command or transaction.
    pub max_time: Duration,
    /// The most memory for the values in Lua. The script's reply may take twice as much on its way to the client.
    pub memory_bytes: usize,
    /// Whether the script is only compiled, and not run. Then the reply is [`Reply::Null`], or the compiler's error.
    pub only_compiles: bool,
}

/// Runs Lua scripts for the executor. It also measures their time, since the executor has no clock. `()` is the
/// implementation for a node that was built without Lua.
pub trait Scripts: Send {
    /// Ends a *turn*: the executor thread has finished a job, which may have had several batches.
    fn end_turn(&mut self) {}

    /// Ends an interpreter that keeps much memory after its scripts.
    fn end_if_large(&mut self) {}

    /// About how much memory the interpreter keeps between two turns.
    fn kept_bytes(&self) -> usize {
        0
    }

    /// Takes the first lines of `redis.log` since the last time. Each is a level, a space and a text.
    fn take_log(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Takes the digest of the script with the longest run since the last time, and the time of that run.
    fn take_slowest(&mut self) -> Option<(String, Duration)> {
        None
    }

    /// Whether scripts have run for so long in this turn that the executor should let other work in.
    fn has_had_its_turn(&self) -> bool {
        false
    }

    /// A command or a transaction begins. Its scripts share the time that they may take.
    fn begin_call(&mut self) {}

    /// Runs a script, whose own error is its reply. `call` carries out its commands.
    fn run(
        &mut self,
        _: &Invocation<'_>,
        _call: &mut dyn FnMut(&[Bytes]) -> std::result::Result<Reply, Halt>,
    ) -> std::result::Result<Reply, Halt> {
        Err(Halt::Limit(Reply::error("this node was built without scripts")))
    }
}

impl Scripts for () {}

/// Whether a script may change keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    ReadWrite,
    ReadOnly,
}

/// `EVALSHA sha1 numkeys [key ...] [arg ...]`
fn evalsha(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    evaluate(keyspace, words, Access::ReadWrite)
}

/// `EVALSHA_RO sha1 numkeys [key ...] [arg ...]`
fn evalsha_ro(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    evaluate(keyspace, words, Access::ReadOnly)
}

fn evaluate(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>, allowed: Access) -> Result {
    let seed = keyspace.random_below(u32::MAX as usize) as u32;
    let (invocation, header) = parse_invocation(keyspace, words.rest(), seed)?;
    keyspace.footprint.allows_oom |= header.is_some_and(|header| header.allows_oom);
    // A script with a header counts as writing unless it says `no-writes`, so `EVALSHA_RO` refuses it at once.
    let access = match header {
        None => allowed,
        Some(header) if header.is_read_only => Access::ReadOnly,
        Some(_) if allowed == Access::ReadWrite => Access::ReadWrite,
        Some(_) => {
            return Err(Stop::error(
                "Can not execute a script with write flag using *_ro command.",
            ));
        }
    };
    run_script(keyspace, &invocation, access)
}

/// Parses the words after `EVALSHA`. Also returns the script's header, if it has one.
fn parse_invocation<'k: 'a, 'a>(
    keyspace: &Keyspace<'k>,
    words: &'a [Bytes],
    seed: u32,
) -> Result<(Invocation<'a>, Option<Header>)> {
    let [digest, key_count, keys_and_arguments @ ..] = words else {
        return Err(Mistake::Syntax.into());
    };
    let key_count = integer(key_count).ok_or(Mistake::NotAnInteger)?;
    let Ok(key_count) = usize::try_from(key_count) else {
        return Err(Stop::error("Number of keys can't be negative"));
    };
    let Some((keys, arguments)) = keys_and_arguments.split_at_checked(key_count) else {
        return Err(Stop::error("Number of keys can't be greater than number of args"));
    };
    let script = find_script(keyspace, digest)?;
    let (header, code) = split_header(&script.text)?;
    let invocation =
        Invocation { keys, arguments, seed, ..bare_invocation(keyspace, &script.digest, code) };
    Ok((invocation, header))
}

/// An invocation without keys and arguments.
fn bare_invocation<'a>(
    keyspace: &Keyspace<'_>,
    digest: &'a [u8],
    text: &'a [u8],
) -> Invocation<'a> {
    Invocation {
        digest,
        text,
        max_time: keyspace.environment.max_script_time,
        ..Invocation::default()
    }
}

/// `RAFT.COMPILE sha1`
///
/// A gate sends this for `SCRIPT LOAD`. The reply is the digest, or the error of the compiler.
fn raft_compile(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let script = find_script(keyspace, &words.next()?)?;
    let (_, code) = split_header(&script.text)?;
    let invocation =
        Invocation { only_compiles: true, ..bare_invocation(keyspace, &script.digest, code) };
    match run_script(keyspace, &invocation, Access::ReadOnly)? {
        Reply::Null => keyspace.bulk(&script.digest),
        error => Ok(error),
    }
}

/// Finds a script among those that came with the batch.
fn find_script<'a>(keyspace: &Keyspace<'a>, digest: &[u8]) -> Result<&'a Script> {
    // A longer word is no digest, and comparing it would take more than the steps that are charged.
    let candidates = if digest.len() <= DIGEST_BYTES { &keyspace.batch.scripts[..] } else { &[] };
    keyspace.spend(candidates.len() / DIGESTS_PER_STEP)?;
    match candidates.iter().find(|script| script.digest.eq_ignore_ascii_case(digest)) {
        Some(script) => Ok(script),
        None => {
            let error = Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into());
            Err(Halt::Limit(error).into())
        }
    }
}

/// Shares out the free memory, and runs a script and the commands that it calls within it.
fn run_script(keyspace: &mut Keyspace<'_>, invocation: &Invocation<'_>, access: Access) -> Result {
    // The larger room lasts until the end of the call, whose reply must fit it, too.
    keyspace.room.total = keyspace.room.total.max(keyspace.environment.least_script_bytes);
    keyspace.visit(invocation.text.len())?;
    // The interpreter gets a copy of the words.
    keyspace.reserve_words(invocation.keys)?;
    keyspace.reserve_words(invocation.arguments)?;
    let share = keyspace.free_memory() / MEMORY_SHARES;
    keyspace.reserve((MEMORY_SHARES - 1) * share)?;
    let invocation = &Invocation { memory_bytes: share, ..*invocation };
    // The interpreter is taken out, because the script's commands need the rest of the keyspace
    // meanwhile. The event loop has none: there, `Exhausted` moves the read to the executor thread.
    let interpreter = keyspace.scripts.take().ok_or(Halt::Exhausted("has a script"))?;
    // A script can't block, and its `SELECT` doesn't outlast it.
    let outer_database = keyspace.database;
    let outer_may_wait = keyspace.may_wait;
    keyspace.may_wait = false;

    // Set if a command fails that Redis might have run, for example because its key is too long here.
    let mut was_refused = false;
    let result =
        interpreter.run(invocation, &mut |words| match run_command(keyspace, words, access) {
            Ok(reply) | Err(Stop::Error(reply)) => Ok(reply),
            Err(Stop::Refused(error)) => {
                was_refused = true;
                Ok(error)
            }
            Err(Stop::Wait(_)) => Ok(Reply::NullArray),
            Err(Stop::Long(_)) => unreachable!("a script gets whole replies"),
            Err(Stop::Halt(halt)) => Err(halt),
        });

    keyspace.scripts = Some(interpreter);
    keyspace.database = outer_database;
    keyspace.may_wait = outer_may_wait;

    let reply = result?;
    if was_refused && matches!(reply, Reply::Error(_)) {
        // Redis might have run that command, so the script's author couldn't expect to end here.
        // Undo its changes.
        return Err(Halt::Limit(reply).into());
    }
    keyspace.count_reply_bytes(reply.bytes())?;
    Ok(reply)
}

/// Runs a command that a script has called.
fn run_command(keyspace: &mut Keyspace<'_>, words: &[Bytes], access: Access) -> Result {
    let name = words.first().map_or(&[][..], |name| name);
    let command = find(name);
    if command.is_some_and(|command| !command.takes(words.len())) {
        return Err(Stop::error("Wrong number of args calling Redis command from script"));
    }
    // No command with keys in fixed places is forbidden, so most calls skip the search of the list.
    let has_fixed_keys =
        command.is_some_and(|command| matches!(command.keys, Keys::Range(1.., ..)));
    if !has_fixed_keys && is_forbidden(name) {
        return Err(Stop::Refused(Reply::error("This Redis command is not allowed from script")));
    }
    let Some(command) = command else {
        let name = quoted(name);
        let error =
            Reply::error(format_args!("Unknown Redis command called from script: '{name}'"));
        return Err(Stop::Refused(error));
    };
    if command.writes() && access == Access::ReadOnly {
        return Err(Stop::error("Write commands are not allowed from read-only scripts."));
    }
    // The reply goes to the interpreter, so the node needn't keep memory for it.
    let held_before = keyspace.room.held.get();
    let ran = keyspace.run(words);
    keyspace.room.held.set(held_before);
    ran
}

fn is_forbidden(name: &[u8]) -> bool {
    FORBIDDEN.split(' ').any(|forbidden| name.eq_ignore_ascii_case(forbidden.as_bytes()))
}
