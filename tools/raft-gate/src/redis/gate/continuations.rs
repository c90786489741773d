//! Handles the reply to a call, as its [`Continuation`] says.

use raft_commands::redis::{Args, Call, Database, ErrorCode, Reply, parse_integer};

use super::Gate;
use super::calls::FLUSH_CURSOR_ZERO;
use super::local::{finish_config_get, finish_config_set};
use super::types::{BatchKind, CallJob, ClientId, Continuation, LocalCommand};

impl Gate {
    /// Handles the reply to a call, or the error of its batch. This completes the client's command,
    /// unless it is an unfinished flush or a blocking command that is retried.
    pub(super) fn finish_call(&mut self, id: ClientId, job: CallJob, mut reply: Reply) {
        let Gate { env, clients, calls, .. } = self;
        // A large reply is still encoded. It must be decoded if the gate needs to inspect its
        // items.
        if job.call.is_transaction
            || !matches!(job.continuation, Continuation::Reply | Continuation::Block(_))
        {
            reply = reply.expand_array();
        }
        if !job.scripts.is_empty() {
            calls.evict_invalid_scripts(&job.call, &reply);
        }
        if clients.find(id).is_none() {
            return;
        }
        match job.continuation {
            Continuation::Reply => {}
            Continuation::Block(_) => {
                return self.blocking().retry_or_end_wait(id, job, &reply);
            }
            Continuation::Scan => calls.shorten_cursor(clients[id.slot].user, &mut reply),
            Continuation::Flush => return self.continue_flush(id, job, reply),
            Continuation::Watch(keys) => reply = clients[id.slot].finish_watch(keys, reply),
            Continuation::Info(sections) => {
                env.record_cluster_memory(&reply);
                reply = self.local().info_reply(id.slot, &sections, Some(&reply));
            }
            Continuation::AdminCheck(args) => {
                reply = self.resume_after_admin_check(id.slot, &args, reply)
            }
            Continuation::ConfigGet(patterns) => reply = finish_config_get(&patterns, reply, env),
            Continuation::ConfigSet(args) => reply = finish_config_set(&args, reply, env),
            Continuation::Exec(local_commands) => {
                self.complete_exec(id.slot, &job.call, local_commands, &mut reply)
            }
        }
        self.finish_command(id, &reply);
    }

    /// Handles the reply to one step of `FLUSHDB` or `FLUSHALL`: sends the next step, or replies to
    /// the client.
    fn continue_flush(&mut self, id: ClientId, mut job: CallJob, reply: Reply) {
        // The command is `raft.flush scope cursor`.
        let cursor = &mut job.call.commands[0][2];
        match reply {
            Reply::Bulk(next_cursor) if next_cursor == FLUSH_CURSOR_ZERO => {
                self.finish_command(id, &Reply::OK)
            }
            Reply::Bulk(next_cursor) => {
                *cursor = next_cursor;
                self.outboxes.resubmit(
                    id.slot,
                    BatchKind::Executed,
                    job,
                    &mut self.clients,
                    &self.env,
                );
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

    /// Performs the gate's part of a transaction: applies each successful `SELECT` to the
    /// connection, runs the `local_commands`, and inserts their replies into `reply`.
    fn complete_exec(
        &mut self,
        slot: usize,
        call: &Call,
        local_commands: Vec<LocalCommand>,
        reply: &mut Reply,
    ) {
        // Any other reply means that the transaction has failed or was aborted.
        let Reply::Array(replies) = reply else { return };
        for (args, reply) in call.commands.iter().zip(&*replies) {
            if args[0].eq_ignore_ascii_case(b"select")
                && *reply == Reply::OK
                && let Some(Ok(database)) = parse_integer(&args[1]).map(Database::new)
            {
                self.clients[slot].database = database;
            }
        }
        for LocalCommand { position, name, args } in local_commands {
            let args = &mut Args::new(&args[1..], call.database);
            let reply = self.execute_immediately(slot, name, args).unwrap_or_else(Reply::from);
            replies.insert(position.min(replies.len()), reply);
        }
        self.clients[slot].clear_caching_override();
    }
}
