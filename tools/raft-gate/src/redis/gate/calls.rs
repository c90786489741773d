//! *Calls*, the Redis commands that the leader executes: how they are sent, and how their replies
//! are handled.
//!
//! 1. [`Gate::start_call`] rewrites a client's command for the nodes, and wraps it in a
//!    [`CallJob`].
//! 2. [`Gate::submit`] adds the job to a batch.
//! 3. When that batch completes, [`Gate::finish_call`] runs the job's [`Continuation`] on the
//!    reply.
//!
//! A client's *slot* is its index in `Gate::clients`.

use bytes::Bytes;
use raft_commands::redis::table::{CommandMode, CommandSpec};
use raft_commands::redis::{ArgError, Args, Call, Database, ErrorCode, Reply, Script};
use raft_model::Time;

use super::batch::{Batch, BatchCommand, BatchKind};
use super::clients::{ClientId, ClientState};
use super::requests::{Disposition, HandlerResult};
use super::tracking::TrackingRequest;
use super::transactions::LocalCommand;
use super::{ClockReading, Gate};
use crate::redis::command::effective_mode;

/// The `RAFT.FLUSH` cursor that means the start in a command, and the end in a reply.
const FLUSH_CURSOR_ZERO: &str = "0";

/// A command or transaction that the leader executes, and what the gate does with its reply.
#[derive(Debug)]
pub(super) struct CallJob {
    pub(super) call: Call,
    /// The scripts that the call needs.
    pub(super) scripts: Vec<Script>,
    pub(super) continuation: Continuation,
}

/// What the gate does with the reply to a call.
#[derive(Debug)]
pub(super) enum Continuation {
    /// Forwards the reply to the client.
    Reply,
    /// Forwards the reply, or blocks the client if the command found no data. Holds the command's
    /// arrival time, from which its timeout is measured.
    Block(Time),
    /// Replaces the cursor of a `SCAN` page, which contains the next key, with the number that
    /// clients expect.
    Scan,
    /// Continues `FLUSHDB` or `FLUSHALL` at the cursor in the reply.
    Flush,
    /// Records the versions of these keys for `WATCH`.
    Watch(Vec<Bytes>),
    /// Builds these `INFO` sections, using the key counts in the reply.
    Info(Vec<Bytes>),
    /// Resumes this command. The reply says whether the user is an admin.
    AdminCheck(Vec<Bytes>),
    /// Completes `CONFIG GET` or `CONFIG SET` with these arguments. The reply has the cluster's parameters.
    ConfigGet(Vec<Bytes>),
    ConfigSet(Vec<Bytes>),
    /// Turns tracking on, if the reply shows that the nodes support it.
    EnableTracking(Box<TrackingRequest>),
    /// Completes a transaction: applies its `SELECT`, and runs these commands locally.
    Exec(Vec<LocalCommand>),
}

impl CallJob {
    pub(super) fn new(database: Database, args: Vec<Bytes>, continuation: Continuation) -> CallJob {
        CallJob { call: Call::single(database, args), scripts: Vec::new(), continuation }
    }

    /// When the command arrived, if it is one that may block.
    pub(super) const fn blocking_since(&self) -> Option<Time> {
        if let Continuation::Block(since) = self.continuation { Some(since) } else { None }
    }

    /// Whether the client's next commands depend on this job's result, and so can't go in the same
    /// batch.
    const fn is_barrier(&self) -> bool {
        !matches!(self.continuation, Continuation::Reply | Continuation::Scan)
    }
}

/// The reply to `EVALSHA` if the gate doesn't have the script.
pub(super) const NO_SCRIPT: Reply =
    Reply::Error(std::borrow::Cow::Borrowed("NOSCRIPT No matching script. Please use EVAL."));

impl Gate {
    /// Starts a command that the nodes execute.
    pub(super) fn start_call(
        &mut self,
        slot: usize,
        spec: &CommandSpec,
        args: &[Bytes],
        now: ClockReading,
    ) -> HandlerResult {
        let mode = effective_mode(spec, args);
        let mut job = CallJob::new(self.clients[slot].database, args.to_vec(), Continuation::Reply);
        let args = &mut job.call.commands[0];
        let is_runnable = self.prepare_command(spec, args, &mut job.scripts)?;
        if !is_runnable {
            return Ok(NO_SCRIPT.into());
        }
        match spec.name {
            "scan" => {
                // Replace the client's numeric cursor with the corresponding key, if the gate knows
                // the cursor.
                self.cursors.expand(self.clients[slot].user.serial(), &mut args[1]);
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
                job.continuation = Continuation::Block(now.time);
                // The first attempt must not take elements that are reserved for clients that are
                // already blocked.
                job.call.is_first_attempt = true;
            }
            _ => {}
        }
        // A `Read` batch is read-only, whereas an `Executed` batch goes through the log.
        // `preferred_kind` suits the command on its own, but in a pipeline that mixes reads and
        // writes, a read joins an `Executed` batch.
        let preferred_kind =
            if mode == CommandMode::Read { BatchKind::Read } else { BatchKind::Executed };
        let kind = self.choose_batch_kind(slot, preferred_kind);
        Ok(self.submit(slot, kind, job, now))
    }

    /// Rewrites a command for the nodes: a script's text becomes its digest, and the script is added to
    /// `scripts`. Returns false if the command names a digest that the gate doesn't know.
    pub(super) fn prepare_command(
        &mut self,
        spec: &CommandSpec,
        args: &mut Vec<Bytes>,
        scripts: &mut Vec<Script>,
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
            "flushdb" | "flushall" if !self.settings.allows_flush => {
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

    /// Adds a call to the batch that holds the client's earlier commands or, if there are none, to
    /// the next batch of this kind. Returns `Disposition::Deferred` if the call can't join the
    /// earlier commands.
    pub(super) fn submit(
        &mut self,
        slot: usize,
        kind: BatchKind,
        mut job: CallJob,
        now: ClockReading,
    ) -> Disposition {
        job.call.is_tracked |= self.clients[slot].should_track_reads(&job);
        let id = self.clients[slot].id;
        let call_bytes = job.call.encoded_len();
        let is_barrier = job.is_barrier();
        let fits =
            |batch: &Batch| batch.has_capacity_for_call(batch.call_size(call_bytes, &job.scripts));
        let Some(batch) = self.join_batch(slot, kind, fits, now) else {
            return Disposition::Deferred;
        };
        batch.add(id, BatchCommand::Job(job));
        if is_barrier {
            self.clients[slot].state = ClientState::Suspended;
        }
        Disposition::Started
    }

    /// Resends a client's call: the next attempt of a blocking command, or the next step of a
    /// flush. The client has no other commands in progress.
    pub(super) fn resubmit(&mut self, slot: usize, job: CallJob, now: ClockReading) {
        // An idle client can always join a batch, so `submit` never defers the call.
        self.clients[slot].state = ClientState::Idle;
        self.submit(slot, BatchKind::Executed, job, now);
    }

    /// Handles the reply to a call, or the error of its batch. This completes the client's command,
    /// unless it is an unfinished flush or a blocking command that is retried.
    pub(super) fn finish_call(
        &mut self,
        id: ClientId,
        job: CallJob,
        mut reply: Reply,
        now: ClockReading,
    ) {
        // A large reply is still encoded. It must be decoded if the gate needs to inspect its
        // items.
        if job.call.is_transaction
            || !matches!(job.continuation, Continuation::Reply | Continuation::Block(_))
        {
            reply = reply.expand_array();
        }
        if !job.scripts.is_empty() {
            self.evict_invalid_scripts(&job.call, &reply);
        }
        if self.client_mut(id).is_none() {
            return;
        }
        match job.continuation {
            Continuation::Reply => {}
            Continuation::Block(_) => return self.retry_or_end_wait(id, job, &reply),
            Continuation::Scan => {
                self.cursors.shorten(self.clients[id.slot].user.serial(), &mut reply)
            }
            Continuation::Flush => return self.continue_flush(id, job, reply, now),
            Continuation::Watch(keys) => reply = self.clients[id.slot].finish_watch(keys, reply),
            Continuation::Info(sections) => {
                self.record_cluster_memory(&reply);
                reply = self.info_reply(&sections, Some(&reply), now);
            }
            Continuation::AdminCheck(args) => {
                reply = self.resume_after_admin_check(id.slot, &args, reply, now)
            }
            Continuation::ConfigGet(patterns) => reply = self.finish_config_get(&patterns, reply),
            Continuation::ConfigSet(args) => reply = self.finish_config_set(&args, reply),
            Continuation::EnableTracking(request) => {
                return self.resume_tracking(id, *request, reply);
            }
            Continuation::Exec(local_commands) => {
                self.complete_exec(id.slot, &job.call, local_commands, &mut reply, now)
            }
        }
        self.finish_command(id, &reply);
    }

    /// Removes the scripts that failed to compile from the cache, as Redis does.
    fn evict_invalid_scripts(&mut self, call: &Call, reply: &Reply) {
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

    /// Handles the reply to one step of `FLUSHDB` or `FLUSHALL`: sends the next step, or replies to
    /// the client.
    fn continue_flush(&mut self, id: ClientId, mut job: CallJob, reply: Reply, now: ClockReading) {
        // The command is `raft.flush scope cursor`.
        let cursor = &mut job.call.commands[0][2];
        match reply {
            Reply::Bulk(next_cursor) if next_cursor == FLUSH_CURSOR_ZERO => {
                self.finish_command(id, &Reply::OK)
            }
            Reply::Bulk(next_cursor) => {
                *cursor = next_cursor;
                self.resubmit(id.slot, job, now);
            }
            // The first step has failed, so nothing was deleted.
            error if *cursor == FLUSH_CURSOR_ZERO => self.finish_command(id, &error),
            // Earlier steps have taken effect, so the error must not claim that nothing was done.
            error => {
                let (code, _) = error.split_error().unwrap_or_default();
                let message =
                    format!("some of the keys were deleted before the flush failed with {code}");
                self.finish_command(id, &ErrorCode::Unknown.reply(message));
            }
        }
    }
}

pub(super) fn is_script_load(spec: &CommandSpec, args: &[Bytes]) -> bool {
    spec.name == "script" && args.len() == 3 && args[1].eq_ignore_ascii_case(b"load")
}

/// Whether nodes execute a command, perhaps after [`Gate::prepare_command`].
pub(super) fn is_call(spec: &CommandSpec, args: &[Bytes]) -> bool {
    spec.runs_on_node() || matches!(spec.name, "eval" | "eval_ro") || is_script_load(spec, args)
}

/// Consumes the optional `ASYNC` or `SYNC` of a flush, which makes no difference here. Returns
/// false if there are other arguments.
pub(super) fn take_flush_mode(args: &mut Args<'_>) -> bool {
    if args.is_empty() {
        return true;
    }
    let has_mode = args.consume_option("ASYNC") || args.consume_option("SYNC");
    has_mode && args.is_empty()
}
