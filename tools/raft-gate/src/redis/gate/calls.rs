//! *Calls*, the commands that the leader executes: what is sent for them, and what becomes of their replies.
//!
//! 1. [`Gate::begin_call`] rewrites a client's command for the nodes, and wraps it in a [`Job`].
//! 2. [`Gate::submit`] adds the job to a batch.
//! 3. When that batch has ended, [`Gate::finish_call`] does with the reply what the job's [`After`] says.
//!
//! A client's *place* is its index in `Gate::clients`.

use bytes::Bytes;
use raft_commands::redis::table::{Entry, Mode};
use raft_commands::redis::{Call, Database, ErrorCode, Mistake, Reply, Script, Words};
use raft_model::Time;

use super::batch::{Batch, Command, Kind};
use super::clients::{Activity, ClientId};
use super::requests::{Disposition, Handled};
use super::tracking::TrackingRequest;
use super::transactions::Own;
use super::{Gate, Now};
use crate::redis::command::mode;

/// The cursor of `RAFT.FLUSH` that stands for the beginning in a command, and for the end in a reply.
const FLUSH_CURSOR_ZERO: &str = "0";

/// A command or transaction that the leader executes, and what the gate does with its reply.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) call: Call,
    /// The scripts that it needs.
    pub(super) scripts: Vec<Script>,
    pub(super) after: After,
}

/// What happens with the reply to a call.
#[derive(Debug)]
pub(super) enum After {
    /// Passes the reply on to the client.
    Reply,
    /// Passes the reply on, or blocks the client if the command has found nothing. Its timeout counts
    /// from this time, at which the command arrived.
    Wait(Time),
    /// Replaces the cursor in a page of `SCAN`, which has the next key, by a number, as clients expect.
    Scan,
    /// Continues `FLUSHDB` or `FLUSHALL` at the cursor in the reply.
    Flush,
    /// Remembers the versions of these keys for `WATCH`.
    Watch(Vec<Bytes>),
    /// Builds these sections of `INFO`, with the counts of keys in the reply.
    Info(Vec<Bytes>),
    /// Resumes this command. The reply says whether the user is an admin.
    Admin(Vec<Bytes>),
    /// Completes `CONFIG GET` or `CONFIG SET` with these arguments. The reply has the cluster's parameters.
    ConfigGet(Vec<Bytes>),
    ConfigSet(Vec<Bytes>),
    /// Turns tracking on, if the reply shows that the nodes support it.
    Track(Box<TrackingRequest>),
    /// Completes a transaction: applies its `SELECT`, and runs these commands of the gate itself.
    Exec(Vec<Own>),
}

impl Job {
    pub(super) fn new(database: Database, words: Vec<Bytes>, after: After) -> Job {
        Job { call: Call::one(database, words), scripts: Vec::new(), after }
    }

    /// When the command arrived, if it is one that may block.
    pub(super) const fn waits_since(&self) -> Option<Time> {
        if let After::Wait(since) = self.after { Some(since) } else { None }
    }

    /// Whether the client's next commands depend on its end, and so can't go in the same batch.
    const fn is_barrier(&self) -> bool {
        !matches!(self.after, After::Reply | After::Scan)
    }
}

/// The reply to `EVALSHA` if the gate doesn't have the script.
pub(super) const NO_SCRIPT: Reply =
    Reply::Error(std::borrow::Cow::Borrowed("NOSCRIPT No matching script. Please use EVAL."));

impl Gate {
    /// Begins a command that nodes execute.
    pub(super) fn begin_call(
        &mut self,
        place: usize,
        entry: &Entry,
        words: &[Bytes],
        now: Now,
    ) -> Handled {
        let mode = mode(entry, words);
        let mut job = Job::new(self.clients[place].database, words.to_vec(), After::Reply);
        let words = &mut job.call.commands[0];
        let has_script = self.prepare(entry, words, &mut job.scripts)?;
        if !has_script {
            return Ok(NO_SCRIPT.into());
        }
        match entry.name {
            "scan" => {
                // Replaces the client's numeric cursor by the key that it stands for, if the gate knows that.
                self.cursors.lengthen(self.clients[place].user.number(), &mut words[1]);
                job.after = After::Scan;
            }
            // One entry can't delete any number of keys, so the gate repeats `RAFT.FLUSH` with a cursor.
            "flushdb" | "flushall" => {
                if !take_flush_mode(&mut Words::new(&words[1..], job.call.database)) {
                    return Err(Mistake::Syntax);
                }
                let scope = if entry.name == "flushall" { "all" } else { "db" };
                *words = ["raft.flush", scope, FLUSH_CURSOR_ZERO].map(Bytes::from).into();
                job.after = After::Flush;
            }
            _ if mode == Mode::Wait => {
                job.after = After::Wait(now.time);
                // This first attempt must leave the elements that are due to clients which wait already.
                job.call.is_newcomer = true;
            }
            _ => {}
        }
        // `own_kind` would do for the command alone. In a mixed pipeline, a read joins an executed batch.
        let own_kind = if mode == Mode::Read { Kind::Read } else { Kind::Executed };
        let kind = self.kind_for(place, own_kind);
        Ok(self.submit(place, kind, job, now))
    }

    /// Rewrites a command for the nodes: a script's text becomes its digest, and the script is added to
    /// `scripts`. Returns false if the command names a digest that the gate doesn't know.
    pub(super) fn prepare(
        &mut self,
        entry: &Entry,
        words: &mut Vec<Bytes>,
        scripts: &mut Vec<Script>,
    ) -> Result<bool, Mistake> {
        let (name, script) = match entry.name {
            "eval" => ("evalsha", Some(self.scripts.add(&words[1])?)),
            "eval_ro" => ("evalsha_ro", Some(self.scripts.add(&words[1])?)),
            "evalsha" | "evalsha_ro" => (entry.name, self.scripts.find(&words[1])),
            // Of its subcommands, only `LOAD` needs the nodes.
            "script" => {
                let script = self.scripts.load(&words.remove(2))?;
                ("raft.compile", Some(script))
            }
            "flushdb" | "flushall" if !self.settings.allows_flush => {
                let text =
                    "this command deletes all keys and is off; raft-gate --allow-flush turns it on";
                return Err(Mistake::Other(text));
            }
            _ => return Ok(true),
        };
        let Some(script) = script else { return Ok(false) };
        words[0] = name.into();
        words[1] = script.digest.clone();
        scripts.push(script);
        Ok(true)
    }

    /// Adds a call to the batch that has the client's earlier commands, or if it has none, to the next batch
    /// of this kind. Returns `Disposition::Wait` if the call can't join the earlier commands.
    pub(super) fn submit(
        &mut self,
        place: usize,
        kind: Kind,
        mut job: Job,
        now: Now,
    ) -> Disposition {
        job.call.is_tracked |= self.clients[place].caches_reads_of(&job);
        let id = self.clients[place].id;
        let bytes = job.call.bytes();
        let is_barrier = job.is_barrier();
        let fits = |batch: &Batch| batch.has_room_for_call(batch.bytes_of(bytes, &job.scripts));
        let Some(batch) = self.join_batch(place, kind, fits, now) else { return Disposition::Wait };
        batch.add(id, Command::Job(job));
        if is_barrier {
            self.clients[place].activity = Activity::Awaiting;
        }
        Disposition::Begun
    }

    /// Sends a client's call again: the next attempt of a blocking command, or the next step of a flush. The
    /// client has no other commands under way.
    pub(super) fn resubmit(&mut self, place: usize, job: Job, now: Now) {
        // A free client always finds a batch, so `submit` can't tell it to wait.
        self.clients[place].activity = Activity::Free;
        self.submit(place, Kind::Executed, job, now);
    }

    /// Handles the reply to a call, or the error of its batch. That ends the client's command, unless it is
    /// a flush that goes on or a blocking command that is retried.
    pub(super) fn finish_call(&mut self, id: ClientId, job: Job, mut reply: Reply, now: Now) {
        // A long reply is still encoded. That will do only if the gate needn't look at its items.
        if job.call.is_transaction || !matches!(job.after, After::Reply | After::Wait(_)) {
            reply = reply.opened();
        }
        if !job.scripts.is_empty() {
            self.evict_broken_scripts(&job.call, &reply);
        }
        if self.client(id).is_none() {
            return;
        }
        match job.after {
            After::Reply => {}
            After::Wait(_) => return self.retry_or_end_wait(id, job, &reply),
            After::Scan => self.cursors.shorten(self.clients[id.place].user.number(), &mut reply),
            After::Flush => return self.continue_flush(id, job, reply, now),
            After::Watch(keys) => reply = self.clients[id.place].watch(keys, reply),
            After::Info(sections) => {
                self.note_memory(&reply);
                reply = self.info(&sections, Some(&reply), now);
            }
            After::Admin(words) => {
                reply = self.resume_after_admin_check(id.place, &words, reply, now)
            }
            After::ConfigGet(patterns) => reply = self.end_config_get(&patterns, reply),
            After::ConfigSet(words) => reply = self.end_config_set(&words, reply),
            After::Track(request) => return self.resume_tracking(id, *request, reply),
            After::Exec(own) => self.complete_exec(id.place, &job.call, own, &mut reply, now),
        }
        self.finish(id, &reply);
    }

    /// As in Redis, a script that can't be compiled isn't kept.
    fn evict_broken_scripts(&mut self, call: &Call, reply: &Reply) {
        let replies = match reply {
            Reply::Array(replies) if call.is_transaction => replies,
            reply => std::slice::from_ref(reply),
        };
        for (words, reply) in call.commands.iter().zip(replies) {
            // Any general error of `SCRIPT LOAD` means a broken script. That doesn't hold in a transaction,
            // where the error may belong to another command.
            let was_only_compiled = words[0] == "raft.compile" && !call.is_transaction;
            let is_broken = reply.is_of_broken_script()
                || (was_only_compiled && reply.error_code() == Some(ErrorCode::General));
            if is_broken && let Some(digest) = words.get(1) {
                self.scripts.remove(digest);
            }
        }
    }

    /// Takes the reply to one step of `FLUSHDB` or `FLUSHALL`, and sends the next step or replies to the
    /// client.
    fn continue_flush(&mut self, id: ClientId, mut job: Job, reply: Reply, now: Now) {
        // Its words are `raft.flush scope cursor`.
        let cursor = &mut job.call.commands[0][2];
        match reply {
            Reply::Bulk(next) if next == FLUSH_CURSOR_ZERO => self.finish(id, &Reply::OK),
            Reply::Bulk(next) => {
                *cursor = next;
                self.resubmit(id.place, job, now);
            }
            // The first step has failed, so nothing was deleted.
            error if *cursor == FLUSH_CURSOR_ZERO => self.finish(id, &error),
            // The client must not be told that nothing was done.
            error => {
                let (code, _) = error.split_error().unwrap_or_default();
                let message = format!("a part of the keys was deleted, and then came {code}");
                self.finish(id, &ErrorCode::Unknown.reply(message));
            }
        }
    }
}

/// Whether these words are `SCRIPT LOAD`.
pub(super) fn is_load(entry: &Entry, words: &[Bytes]) -> bool {
    entry.name == "script" && words.len() == 3 && words[1].eq_ignore_ascii_case(b"load")
}

/// Whether nodes execute a command, perhaps after [`Gate::prepare`].
pub(super) fn is_call(entry: &Entry, words: &[Bytes]) -> bool {
    entry.is_executed() || matches!(entry.name, "eval" | "eval_ro") || is_load(entry, words)
}

/// Consumes the optional `ASYNC` or `SYNC` of a flush, which makes no difference here. Returns false if
/// there are other words.
pub(super) fn take_flush_mode(words: &mut Words<'_>) -> bool {
    if words.is_empty() {
        return true;
    }
    let has_mode = words.takes("ASYNC") || words.takes("SYNC");
    has_mode && words.is_empty()
}
