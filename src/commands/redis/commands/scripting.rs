//! `EVALSHA`, and the interface to the interpreter that runs its scripts.
//!
//! Nodes don't store scripts. The gate does, and sends a script's source with each batch of
//! commands that calls it.
//!
//! `EVALSHA` finds the source by its digest, reads the flags in its header (the optional `#!lua`
//! line), and passes it to [`ScriptEngine::run`]. Each `redis.call` in the script calls back into
//! `run_script_command`, and runs on the same keyspace as any other command.

use std::time::Duration;

use bytes::Bytes;

use super::script_header::{ScriptHeader, split_header};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::table::{CommandSpec, KeySpec, NO_KEYS, find_command, read, write};
use crate::redis::{AbortError, ArgError, Args, Reply, Script, parse_integer, truncate_for_error};

const EVALSHA_USAGE: &str = "sha1 numkeys [key ...] [arg ...]";

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("evalsha", -3, KeySpec::Counted(2), evalsha,
        (EVALSHA_USAGE, "Runs a loaded script.")),
    read("evalsha_ro", -3, KeySpec::Counted(2), evalsha_ro,
        (EVALSHA_USAGE, "Runs a loaded script in read-only mode.")),
    read("raft.compile", 2, NO_KEYS, raft_compile,
        ("sha1", "Checks the syntax of a script.")),
];

/// The commands that scripts can't call: connection commands, commands that the gate handles
/// itself, and internal commands that only a gate may send.
const FORBIDDEN_COMMANDS: &str = "acl auth client command config discard eval eval_ro evalsha \
                                  evalsha_ro exec flushall flushdb hello info multi psubscribe \
                                  punsubscribe quit raft.admin raft.compile raft.flush \
                                  raft.keyspace raft.metrics raft.notifications raft.once \
                                  raft.watch reset script slowlog ssubscribe subscribe \
                                  sunsubscribe unsubscribe unwatch wait waitaof watch";

/// The length of a SHA-1 digest in hexadecimal.
const DIGEST_HEX_LEN: usize = 40;

/// Comparing this many digests costs one step of the work budget.
const DIGESTS_PER_STEP: usize = 4;

/// For a script, the free memory is split into this many equal shares: one for its Lua values, one
/// for executing its commands in the node, and one for the interpreter's copies of their replies.
const MEMORY_SHARES: usize = 3;

/// A script with its keys and arguments.
#[derive(Debug, Default)]
pub struct ScriptInvocation<'a> {
    /// The script's name. It is supplied by the client, so different sources may arrive with the
    /// same digest.
    pub digest: &'a [u8],
    /// The Lua source code.
    pub source: &'a [u8],
    pub keys: &'a [Bytes],
    pub args: &'a [Bytes],
    /// The seed for the script's random number generator.
    pub seed: u32,
    /// The Lua execution time limit, shared by all scripts of this command or transaction.
    pub max_time: Duration,
    /// The memory limit for Lua values. The script's reply may use twice as much on its way to the
    /// client.
    pub max_memory_bytes: usize,
    /// Whether to compile the script without running it. The reply is then [`Reply::Null`] or the
    /// compile error.
    pub compile_only: bool,
}

/// Runs Lua scripts for the executor. The engine also measures their run time, since the executor
/// has no clock. `()` is the implementation for a node built without Lua.
pub trait ScriptEngine: Send {
    /// Called when the executor thread has finished a job, which may consist of several batches.
    fn finish_job(&mut self) {}

    /// Stops the interpreter if it retains a lot of memory after running its scripts.
    fn stop_if_oversized(&mut self) {}

    /// Returns the approximate memory that the interpreter retains between jobs.
    fn retained_bytes(&self) -> usize {
        0
    }

    /// Takes the first `redis.log` lines written since this method was last called. Each line is a
    /// level, a space and a message.
    fn take_log_lines(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Takes the digest and run time of the slowest script since this method was last called.
    fn take_slowest_script(&mut self) -> Option<(String, Duration)> {
        None
    }

    /// Returns whether scripts have run for so long in this job that the executor should yield to
    /// other work.
    fn should_yield(&self) -> bool {
        false
    }

    /// Marks the start of a call. All of its scripts share one time limit.
    fn start_call(&mut self) {}

    /// Runs a script. An error raised by the script is returned as its reply. `execute` runs the
    /// commands that the script calls.
    fn run(
        &mut self,
        _: &ScriptInvocation<'_>,
        _execute: &mut dyn FnMut(&[Bytes]) -> std::result::Result<Reply, AbortError>,
    ) -> std::result::Result<Reply, AbortError> {
        Err(AbortError::WithReply(Reply::error("this node was built without scripts")))
    }
}

impl ScriptEngine for () {}

/// Whether a script may modify keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScriptAccess {
    ReadWrite,
    ReadOnly,
}

/// `EVALSHA sha1 numkeys [key ...] [arg ...]`
fn evalsha(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    execute_evalsha(keyspace, args, ScriptAccess::ReadWrite)
}

/// `EVALSHA_RO sha1 numkeys [key ...] [arg ...]`
fn evalsha_ro(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    execute_evalsha(keyspace, args, ScriptAccess::ReadOnly)
}

fn execute_evalsha(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    allowed_access: ScriptAccess,
) -> Result {
    let seed = keyspace.random_below(u32::MAX as usize) as u32;
    let (invocation, header) = parse_invocation(keyspace, args.remaining(), seed)?;
    keyspace.footprint.allows_oom |= header.is_some_and(|header| header.allows_oom);
    // A script with a header is assumed to write unless it declares `no-writes`, so `EVALSHA_RO`
    // rejects it up front.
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

/// Parses the arguments of `EVALSHA`. Also returns the script's header, if it has one.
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

/// Builds an invocation with no keys or arguments.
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
/// A gate sends this for `SCRIPT LOAD`. The reply is the digest or the compile error.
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

/// Finds a script among the scripts sent with the batch.
fn find_script<'a>(keyspace: &Keyspace<'a>, digest: &[u8]) -> Result<&'a Script> {
    // A longer argument can't be a digest, and comparing it would cost more than the steps charged
    // here.
    let candidates = if digest.len() <= DIGEST_HEX_LEN { &keyspace.batch.scripts[..] } else { &[] };
    keyspace.charge_steps(candidates.len() / DIGESTS_PER_STEP)?;
    match candidates.iter().find(|script| script.digest.eq_ignore_ascii_case(digest)) {
        Some(script) => Ok(script),
        None => {
            let error = Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into());
            Err(AbortError::WithReply(error).into())
        }
    }
}

/// Divides the free memory into shares, and runs a script and its commands within those limits.
fn run_script(
    keyspace: &mut Keyspace<'_>,
    invocation: &ScriptInvocation<'_>,
    access: ScriptAccess,
) -> Result {
    // Raise the memory limit to the minimum that a script gets even on a full node. The raised
    // limit stays in effect until the end of the call, because the call's reply must fit within it
    // too.
    keyspace.memory.limit = keyspace.memory.limit.max(keyspace.env.min_script_bytes);
    keyspace.charge_visit(invocation.source.len())?;
    // The interpreter gets its own copy of the keys and arguments.
    keyspace.reserve_args(invocation.keys)?;
    keyspace.reserve_args(invocation.args)?;
    let share_bytes = keyspace.free_memory() / MEMORY_SHARES;
    // Reserve the interpreter's shares, which leaves one share for the script's commands.
    keyspace.reserve_memory((MEMORY_SHARES - 1) * share_bytes)?;
    let invocation = &ScriptInvocation { max_memory_bytes: share_bytes, ..*invocation };
    // Move the engine out, because the script's commands need the rest of the keyspace while it
    // runs. The event loop has no engine: there, `BudgetExhausted` moves the read to the executor
    // thread.
    let engine =
        keyspace.script_engine.take().ok_or(AbortError::BudgetExhausted("has a script"))?;
    // A script can't block, and a `SELECT` in it doesn't affect the caller.
    let saved_database = keyspace.database;
    let saved_may_block = keyspace.may_block;
    keyspace.may_block = false;

    // Set if a command that Redis might have accepted is rejected, for example because its key
    // exceeds this store's length limit.
    let mut hit_unsupported = false;
    let result =
        engine.run(invocation, &mut |args| match run_script_command(keyspace, args, access) {
            Ok(reply) | Err(CommandError::Redis(reply)) => Ok(reply),
            Err(CommandError::Unsupported(error)) => {
                hit_unsupported = true;
                Ok(error)
            }
            Err(CommandError::Blocked(_)) => Ok(Reply::NullArray),
            Err(CommandError::ChunkedReply(_)) => {
                unreachable!("replies to a script are never chunked")
            }
            Err(CommandError::Abort(reason)) => Err(reason),
        });

    keyspace.script_engine = Some(engine);
    keyspace.database = saved_database;
    keyspace.may_block = saved_may_block;

    let reply = result?;
    if hit_unsupported && matches!(reply, Reply::Error(_)) {
        // Redis might have accepted the rejected command, so the script's author could not have
        // expected it to fail here. Roll back the script's writes.
        return Err(AbortError::WithReply(reply).into());
    }
    keyspace.charge_reply_bytes(reply.payload_len())?;
    Ok(reply)
}

/// Runs a command called by a script.
fn run_script_command(keyspace: &mut Keyspace<'_>, args: &[Bytes], access: ScriptAccess) -> Result {
    let name = args.first().map_or(&[][..], |name| name);
    let spec = find_command(name);
    if spec.is_some_and(|spec| !spec.accepts_arg_count(args.len())) {
        return Err(CommandError::generic(
            "Wrong number of args calling Redis command from script",
        ));
    }
    // No command with fixed key positions is forbidden, so most calls skip searching the list.
    let has_fixed_keys = spec.is_some_and(|spec| matches!(spec.keys, KeySpec::Range(1.., ..)));
    if !has_fixed_keys && is_forbidden(name) {
        return Err(CommandError::Unsupported(Reply::error(
            "This Redis command is not allowed from script",
        )));
    }
    let Some(spec) = spec else {
        let name = truncate_for_error(name);
        let error =
            Reply::error(format_args!("Unknown Redis command called from script: '{name}'"));
        return Err(CommandError::Unsupported(error));
    };
    if spec.is_write() && access == ScriptAccess::ReadOnly {
        return Err(CommandError::generic(
            "Write commands are not allowed from read-only scripts.",
        ));
    }
    // The reply goes to the interpreter, so the node can release the memory reserved for it.
    let reserved_before = keyspace.memory.reserved.get();
    let result = keyspace.run_command(args);
    keyspace.memory.reserved.set(reserved_before);
    result
}

fn is_forbidden(name: &[u8]) -> bool {
    FORBIDDEN_COMMANDS.split(' ').any(|forbidden| name.eq_ignore_ascii_case(forbidden.as_bytes()))
}
