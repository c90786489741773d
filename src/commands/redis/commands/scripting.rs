//! `EVALSHA`, and the interface to the interpreter that runs its scripts.
//!
//! Nodes don't store scripts. The gate does, and sends the text of each one with the batch that
//! calls it.
//!
//! `EVALSHA` finds the text by its digest, reads the flags in its header, and hands it to [`ScriptEngine::run`]. Each
//! `redis.call` of the script comes back to `run_command`, and runs on the same keyspace as any other command.

use std::time::Duration;

use bytes::Bytes;

use super::script_header::{ScriptHeader, split_header};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::table::{CommandSpec, KeySpec, NO_KEYS, find_command, read, write};
use crate::redis::{AbortError, ArgError, Args, Reply, Script, parse_integer, quote_arg};

const EVALSHA_USAGE: &str = "sha1 numkeys [key ...] [arg ...]";

/// A row has the name, the [arity](CommandSpec::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("evalsha", -3, KeySpec::Counted(2), evalsha,
        (EVALSHA_USAGE, "Runs a script that was loaded.")),
    read("evalsha_ro", -3, KeySpec::Counted(2), evalsha_ro,
        (EVALSHA_USAGE, "Runs a script that was loaded, and lets it only read.")),
    read("raft.compile", 2, NO_KEYS, raft_compile,
        ("sha1", "Checks the syntax of a script.")),
];

/// What scripts can't use: the commands of a connection or a gate, and those that only a gate may send.
const FORBIDDEN_COMMANDS: &str = "acl auth client command config discard eval eval_ro evalsha \
                                  evalsha_ro exec flushall flushdb hello info multi psubscribe \
                                  punsubscribe quit raft.admin raft.compile raft.flush \
                                  raft.keyspace raft.metrics raft.notifications raft.once \
                                  raft.watch reset script slowlog ssubscribe subscribe \
                                  sunsubscribe unsubscribe unwatch wait waitaof watch";

/// The length of a SHA-1 digest in hexadecimal.
const DIGEST_HEX_LEN: usize = 40;

/// Comparing this many digests is one step of the budget.
const DIGESTS_PER_STEP: usize = 4;

/// The free memory is split into so many equal shares for a script: one for the values in Lua, one for its
/// commands in the node, and one for the copies of their replies in the interpreter.
const MEMORY_SHARES: usize = 3;

/// A script with its keys and arguments.
#[derive(Debug, Default)]
pub struct ScriptInvocation<'a> {
    /// The script's name. A client chooses it, so another text may come with the same one.
    pub digest: &'a [u8],
    /// Its Lua code.
    pub source: &'a [u8],
    pub keys: &'a [Bytes],
    pub args: &'a [Bytes],
    /// The seed of the script's random numbers.
    pub seed: u32,
    /// How long Lua may compute for all scripts of this command or transaction.
    pub max_time: Duration,
    /// The most memory for the values in Lua. The script's reply may take twice as much on its way to the client.
    pub max_memory_bytes: usize,
    /// Whether the script is only compiled, and not run. Then the reply is [`Reply::Null`], or the compiler's error.
    pub compile_only: bool,
}

/// Runs Lua scripts for the executor. It also measures their time, since the executor has no clock. `()` is the
/// implementation for a node that was built without Lua.
pub trait ScriptEngine: Send {
    /// Ends a *turn*: the executor thread has finished a job, which may have had several batches.
    fn finish_job(&mut self) {}

    /// Ends an interpreter that keeps much memory after its scripts.
    fn stop_if_oversized(&mut self) {}

    /// About how much memory the interpreter keeps between two turns.
    fn retained_bytes(&self) -> usize {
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
    fn should_yield(&self) -> bool {
        false
    }

    /// A command or a transaction begins. Its scripts share the time that they may take.
    fn start_call(&mut self) {}

    /// Runs a script, whose own error is its reply. `call` carries out its commands.
    fn run(
        &mut self,
        _: &ScriptInvocation<'_>,
        _execute: &mut dyn FnMut(&[Bytes]) -> std::result::Result<Reply, AbortError>,
    ) -> std::result::Result<Reply, AbortError> {
        Err(AbortError::LimitExceeded(Reply::error("this node was built without scripts")))
    }
}

impl ScriptEngine for () {}

/// Whether a script may change keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScriptAccess {
    ReadWrite,
    ReadOnly,
}

/// `EVALSHA sha1 numkeys [key ...] [arg ...]`
fn evalsha(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    evaluate(keyspace, args, ScriptAccess::ReadWrite)
}

/// `EVALSHA_RO sha1 numkeys [key ...] [arg ...]`
fn evalsha_ro(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    evaluate(keyspace, args, ScriptAccess::ReadOnly)
}

fn evaluate(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    allowed_access: ScriptAccess,
) -> Result {
    let seed = keyspace.random_below(u32::MAX as usize) as u32;
    let (invocation, header) = parse_invocation(keyspace, args.remaining(), seed)?;
    keyspace.footprint.allows_oom |= header.is_some_and(|header| header.allows_oom);
    // A script with a header counts as writing unless it says `no-writes`, so `EVALSHA_RO` refuses it at once.
    let access = match header {
        None => allowed_access,
        Some(header) if header.is_read_only => ScriptAccess::ReadOnly,
        Some(_) if allowed_access == ScriptAccess::ReadWrite => ScriptAccess::ReadWrite,
        Some(_) => {
            return Err(CommandError::generic(
                "Can not execute a script with write flag using *_ro command.",
            ));
        }
    };
    run_script(keyspace, &invocation, access)
}

/// Parses the words after `EVALSHA`. Also returns the script's header, if it has one.
fn parse_invocation<'k: 'a, 'a>(
    keyspace: &Keyspace<'k>,
    command_args: &'a [Bytes],
    seed: u32,
) -> Result<(ScriptInvocation<'a>, Option<ScriptHeader>)> {
    let [digest, key_count, keys_and_args @ ..] = command_args else {
        return Err(ArgError::Syntax.into());
    };
    let key_count = parse_integer(key_count).ok_or(ArgError::NotAnInteger)?;
    let Ok(key_count) = usize::try_from(key_count) else {
        return Err(CommandError::generic("Number of keys can't be negative"));
    };
    let Some((keys, args)) = keys_and_args.split_at_checked(key_count) else {
        return Err(CommandError::generic("Number of keys can't be greater than number of args"));
    };
    let script = find_script(keyspace, digest)?;
    let (header, code) = split_header(&script.text)?;
    let invocation =
        ScriptInvocation { keys, args, seed, ..base_invocation(keyspace, &script.digest, code) };
    Ok((invocation, header))
}

/// An invocation without keys and arguments.
fn base_invocation<'a>(
    keyspace: &Keyspace<'_>,
    digest: &'a [u8],
    source: &'a [u8],
) -> ScriptInvocation<'a> {
    ScriptInvocation {
        digest,
        source,
        max_time: keyspace.env.max_script_time,
        ..ScriptInvocation::default()
    }
}

/// `RAFT.COMPILE sha1`
///
/// A gate sends this for `SCRIPT LOAD`. The reply is the digest, or the error of the compiler.
fn raft_compile(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let script = find_script(keyspace, &args.next()?)?;
    let (_, code) = split_header(&script.text)?;
    let invocation =
        ScriptInvocation { compile_only: true, ..base_invocation(keyspace, &script.digest, code) };
    match run_script(keyspace, &invocation, ScriptAccess::ReadOnly)? {
        Reply::Null => keyspace.bulk_reply(&script.digest),
        error => Ok(error),
    }
}

/// Finds a script among those that came with the batch.
fn find_script<'a>(keyspace: &Keyspace<'a>, digest: &[u8]) -> Result<&'a Script> {
    // A longer word is no digest, and comparing it would take more than the steps that are charged.
    let candidates = if digest.len() <= DIGEST_HEX_LEN { &keyspace.batch.scripts[..] } else { &[] };
    keyspace.charge_steps(candidates.len() / DIGESTS_PER_STEP)?;
    match candidates.iter().find(|script| script.digest.eq_ignore_ascii_case(digest)) {
        Some(script) => Ok(script),
        None => {
            let error = Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into());
            Err(AbortError::LimitExceeded(error).into())
        }
    }
}

/// Shares out the free memory, and runs a script and the commands that it calls within it.
fn run_script(
    keyspace: &mut Keyspace<'_>,
    invocation: &ScriptInvocation<'_>,
    access: ScriptAccess,
) -> Result {
    // The larger room lasts until the end of the call, whose reply must fit it, too.
    keyspace.memory.limit = keyspace.memory.limit.max(keyspace.env.min_script_bytes);
    keyspace.charge_visit(invocation.source.len())?;
    // The interpreter gets a copy of the words.
    keyspace.reserve_args(invocation.keys)?;
    keyspace.reserve_args(invocation.args)?;
    let share_bytes = keyspace.free_memory() / MEMORY_SHARES;
    keyspace.reserve((MEMORY_SHARES - 1) * share_bytes)?;
    let invocation = &ScriptInvocation { max_memory_bytes: share_bytes, ..*invocation };
    // The interpreter is taken out, because the script's commands need the rest of the keyspace
    // meanwhile. The event loop has none: there, `BudgetExhausted` moves the read to the executor thread.
    let interpreter = keyspace.scripts.take().ok_or(AbortError::BudgetExhausted("has a script"))?;
    // A script can't block, and its `SELECT` doesn't outlast it.
    let saved_database = keyspace.database;
    let saved_may_block = keyspace.may_block;
    keyspace.may_block = false;

    // Set if a command fails that Redis might have run, for example because its key is too long here.
    let mut was_rejected = false;
    let result =
        interpreter.run(invocation, &mut |args| match run_command(keyspace, args, access) {
            Ok(reply) | Err(CommandError::Redis(reply)) => Ok(reply),
            Err(CommandError::Unsupported(error)) => {
                was_rejected = true;
                Ok(error)
            }
            Err(CommandError::Blocked(_)) => Ok(Reply::NullArray),
            Err(CommandError::ChunkedReply(_)) => unreachable!("a script gets whole replies"),
            Err(CommandError::Abort(reason)) => Err(reason),
        });

    keyspace.scripts = Some(interpreter);
    keyspace.database = saved_database;
    keyspace.may_block = saved_may_block;

    let reply = result?;
    if was_rejected && matches!(reply, Reply::Error(_)) {
        // Redis might have run that command, so the script's author couldn't expect to end here.
        // Undo its changes.
        return Err(AbortError::LimitExceeded(reply).into());
    }
    keyspace.charge_reply_bytes(reply.payload_len())?;
    Ok(reply)
}

/// Runs a command that a script has called.
fn run_command(keyspace: &mut Keyspace<'_>, args: &[Bytes], access: ScriptAccess) -> Result {
    let name = args.first().map_or(&[][..], |name| name);
    let command = find_command(name);
    if command.is_some_and(|command| !command.accepts_arg_count(args.len())) {
        return Err(CommandError::generic(
            "Wrong number of args calling Redis command from script",
        ));
    }
    // No command with keys in fixed places is forbidden, so most calls skip the search of the list.
    let has_fixed_keys =
        command.is_some_and(|command| matches!(command.keys, KeySpec::Range(1.., ..)));
    if !has_fixed_keys && is_forbidden(name) {
        return Err(CommandError::Unsupported(Reply::error(
            "This Redis command is not allowed from script",
        )));
    }
    let Some(command) = command else {
        let name = quote_arg(name);
        let error =
            Reply::error(format_args!("Unknown Redis command called from script: '{name}'"));
        return Err(CommandError::Unsupported(error));
    };
    if command.is_write() && access == ScriptAccess::ReadOnly {
        return Err(CommandError::generic(
            "Write commands are not allowed from read-only scripts.",
        ));
    }
    // The reply goes to the interpreter, so the node needn't keep memory for it.
    let reserved_before = keyspace.memory.reserved.get();
    let result = keyspace.run_command(args);
    keyspace.memory.reserved.set(reserved_before);
    result
}

fn is_forbidden(name: &[u8]) -> bool {
    FORBIDDEN_COMMANDS.split(' ').any(|forbidden| name.eq_ignore_ascii_case(forbidden.as_bytes()))
}
