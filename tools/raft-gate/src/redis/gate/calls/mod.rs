//! *Calls*, the Redis commands that the leader executes: what the gate sends for a client's command.
//!
//! 1. [`Calls::start_call`] rewrites a client's command for the nodes, and wraps it in a
//!    [`CallJob`].
//! 2. [`Outboxes::submit`] adds the job to a batch.
//! 3. When that batch completes, `Gate::finish_call` runs the job's [`Continuation`] on the
//!    reply.

mod once;
mod transactions;

use bytes::Bytes;
use raft_commands::redis::table::{CommandMode, CommandSpec};
use raft_commands::redis::{ArgError, Args, Call, CursorCache, ErrorCode, Reply, Script};

pub(crate) use self::once::reused_seq_error;
pub(crate) use self::transactions::{handle_discard, handle_exec, handle_multi, handle_watch};
use super::clients::Clients;
use super::environment::Environment;
use super::outbox::Outboxes;
use super::types::{
    BatchKind, BlockingCall, CallJob, Continuation, HandlerResult, NO_SCRIPT, ReplyResult,
};
use super::users::UserId;
use crate::redis::command::{effective_mode, help_reply, parse_subcommand};
use crate::redis::scripts::ScriptCache;

/// The `RAFT.FLUSH` cursor that means the start in a command, and the end in a reply.
pub(crate) const FLUSH_CURSOR_ZERO: &str = "0";

/// What the gate remembers in order to rewrite commands for the nodes, which keep neither.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    scripts: ScriptCache,
    /// Maps numeric `SCAN` cursors to keys.
    cursors: CursorCache,
}

impl Calls {
    /// Replaces the key in the cursor of a `SCAN` page with a number.
    pub(crate) fn shorten_cursor(&mut self, user: UserId, reply: &mut Reply) {
        self.cursors.shorten(user.serial(), reply);
    }

    /// Starts a command that the nodes execute.
    pub(crate) fn start_call(
        &mut self,
        slot: usize,
        spec: &CommandSpec,
        args: &[Bytes],
        clients: &mut Clients,
        outboxes: &mut Outboxes,
        env: &Environment,
    ) -> HandlerResult {
        let mode = effective_mode(spec, args);
        let mut job = CallJob::new(clients[slot].database, args.to_vec(), Continuation::Reply);
        let args = &mut job.call.commands[0];
        let is_runnable = self.prepare_command(spec, args, &mut job.scripts, env)?;
        if !is_runnable {
            return Ok(NO_SCRIPT.into());
        }
        match spec.name {
            "scan" => {
                // Replace the client's numeric cursor with the corresponding key, if the gate knows
                // the cursor.
                self.cursors.expand(clients[slot].user.serial(), &mut args[1]);
                job.continuation = Continuation::Scan;
            }
            // One entry can delete only a limited number of keys, so the gate repeats `RAFT.FLUSH`
            // with a cursor.
            "flushdb" | "flushall" => {
                if !take_flush_mode(&mut Args::new(&args[1..], job.call.database)) {
                    return Err(ArgError::Syntax);
                }
                let scope = if spec.name == "flushall" { "all" } else { "db" };
                *args = ["raft.flush", scope, FLUSH_CURSOR_ZERO].map(Bytes::from).into();
                job.continuation = Continuation::Flush;
            }
            _ if mode == CommandMode::Blocking => {
                let call = BlockingCall::new(spec, &job.call, env.now());
                job.continuation = Continuation::Block(call);
                // The first attempt must not take elements that are reserved for clients that are
                // already blocked.
                job.call.is_first_attempt = true;
                // Later commands never join this one's batch, so only earlier ones affect its kind.
                if clients[slot].is_idle() {
                    let kind = outboxes.busy_queues.attempt_kind(call, None, env.now());
                    return Ok(outboxes.submit(slot, kind, job, clients, env));
                }
            }
            _ => {}
        }
        // A `Read` batch is read-only, whereas an `Executed` batch goes through the log.
        // `preferred_kind` suits the command on its own, but in a pipeline that mixes reads and
        // writes, a read joins an `Executed` batch.
        let preferred_kind =
            if mode == CommandMode::Read { BatchKind::Read } else { BatchKind::Executed };
        let kind = outboxes.choose_batch_kind(slot, preferred_kind, clients);
        Ok(outboxes.submit(slot, kind, job, clients, env))
    }

    /// Rewrites a command for the nodes: a script's text becomes its digest, and the script is added to
    /// `scripts`. Returns false if the command names a digest that the gate doesn't know.
    fn prepare_command(
        &mut self,
        spec: &CommandSpec,
        args: &mut Vec<Bytes>,
        scripts: &mut Vec<Script>,
        env: &Environment,
    ) -> Result<bool, ArgError> {
        let (name, script) = match spec.name {
            "eval" => ("evalsha", Some(self.scripts.insert_from_eval(&args[1])?)),
            "eval_ro" => ("evalsha_ro", Some(self.scripts.insert_from_eval(&args[1])?)),
            "evalsha" | "evalsha_ro" => (spec.name, self.scripts.find(&args[1])),
            // `LOAD` is the only subcommand that needs the nodes.
            "script" => {
                // This removes the source from `SCRIPT LOAD source`. The rest is overwritten below.
                let script = self.scripts.insert_from_load(&args.remove(2))?;
                ("raft.compile", Some(script))
            }
            "flushdb" | "flushall" if !env.settings().allows_flush => {
                let message =
                    "this command deletes all keys and is off; raft-gate --allow-flush turns it on";
                return Err(ArgError::Other(message));
            }
            _ => return Ok(true),
        };
        let Some(script) = script else { return Ok(false) };
        args[0] = name.into();
        args[1] = script.digest.clone();
        scripts.push(script);
        Ok(true)
    }

    /// Removes the scripts that failed to compile from the cache, as Redis does.
    pub(crate) fn evict_invalid_scripts(&mut self, call: &Call, reply: &Reply) {
        let replies = match reply {
            Reply::Array(replies) if call.is_transaction => replies,
            reply => std::slice::from_ref(reply),
        };
        for (args, reply) in call.commands.iter().zip(replies) {
            // Any general error of `SCRIPT LOAD` means a broken script. That doesn't hold in a transaction,
            // where the error may belong to another command.
            let is_compile_only = args[0] == "raft.compile" && !call.is_transaction;
            let is_invalid = reply.is_invalid_script_error()
                || (is_compile_only && reply.error_code() == Some(ErrorCode::Generic));
            if is_invalid && let Some(digest) = args.get(1) {
                self.scripts.remove(digest);
            }
        }
    }

    /// Executes any subcommand of `SCRIPT` except `LOAD`.
    pub(crate) fn handle_script_command(&mut self, args: &mut Args<'_>) -> ReplyResult {
        match parse_subcommand("script", args)? {
            "script|exists" => {
                let mut is_known = |digest| i64::from(self.scripts.find(digest).is_some());
                let replies =
                    args.remaining().iter().map(|digest| Reply::Integer(is_known(digest)));
                Ok(Reply::Array(replies.collect()))
            }
            "script|help" => Ok(help_reply("script")),
            // `SCRIPT FLUSH`. Queued and in-flight commands hold their own copies of their scripts.
            _ if take_flush_mode(args) => {
                self.scripts = ScriptCache::default();
                Ok(Reply::OK)
            }
            _ => Err(ArgError::Other("SCRIPT FLUSH only support SYNC|ASYNC option")),
        }
    }
}

fn is_script_load(spec: &CommandSpec, args: &[Bytes]) -> bool {
    spec.name == "script" && args.len() == 3 && args[1].eq_ignore_ascii_case(b"load")
}

/// Whether nodes execute a command, perhaps after [`Calls::prepare_command`].
pub(crate) fn is_call(spec: &CommandSpec, args: &[Bytes]) -> bool {
    spec.runs_on_node() || matches!(spec.name, "eval" | "eval_ro") || is_script_load(spec, args)
}

/// Consumes the optional `ASYNC` or `SYNC` of a flush, which makes no difference here. Returns
/// false if there are other arguments.
fn take_flush_mode(args: &mut Args<'_>) -> bool {
    if args.is_empty() {
        return true;
    }
    let has_mode = args.consume_option("ASYNC") || args.consume_option("SYNC");
    has_mode && args.is_empty()
}
