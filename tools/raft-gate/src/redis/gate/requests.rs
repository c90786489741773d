//! Starts a client's request: validates it, and then replies to it, queues it after `MULTI`, or
//! adds it to a batch.
//!
//! A client may pipeline requests, and must get the replies in order. So while it has commands in
//! progress, a further request either joins their batch, if that hasn't been sent yet, or is
//! returned to the caller, which retries it later. A client is *idle* if it has nothing in
//! progress.
//!
//! A request passes through `start_request` (statistics), `try_start_request` (local replies and
//! errors), `process_command` (checks and `MULTI`) and `dispatch` (routing).
//!
//! A command's `spec` is its row in the command table.

use std::mem::take;

use bytes::Bytes;
use raft_commands::redis::table::CommandSpec;
use raft_commands::redis::{ArgError, Args, MAX_QUOTED_BYTES, Reply, truncate_for_error};

use super::Gate;
use super::calls::{handle_discard, handle_exec, handle_multi, handle_watch, is_call};
use super::clients::{Client, InputBacklog};
use super::environment::ClockReading;
use super::local::logs_all_commands;
use super::local_commands::needs_admin_check;
use super::types::{Batch, BatchCommand, BatchKind, Disposition, HandlerResult, ReplySource};
use crate::redis::command::{DirectCommand, find};
use crate::redis::resp::{MAX_ARGS, MAX_REQUEST_BYTES, Request};

/// The maximum number of requests that one client starts per iteration.
const MAX_REQUESTS_PER_ITERATION: usize = 1024;

/// A client yields once it has produced this many reply bytes in one iteration.
const MAX_OUTPUT_BYTES_PER_ITERATION: usize = 1 << 20;

/// `Err` hands back a request that must wait until the earlier commands have completed.
type StartResult = Result<(), Request>;

impl Gate {
    /// Starts a client's buffered requests, up to the per-iteration limits. Afterwards, the
    /// client's [`InputBacklog`] records why processing stopped.
    pub(crate) fn serve(&mut self, slot: usize, now: ClockReading) {
        self.env.set_clock(now);
        // The client may have read or received replies since it was last served. So first resume
        // whatever was waiting for that: its throttled calls, and the invalidations and messages
        // that were held back.
        self.outboxes.resume_throttled(slot, &mut self.clients, &self.env);
        if self.clients[slot].can_receive_invalidations() {
            self.clients.send_client_invalidations(slot);
        }
        let client = &mut self.clients[slot];
        client.release_messages();
        if client.is_idle() {
            // All of the client's requests have completed, so they no longer use memory.
            client.in_flight_bytes = 0;
        }
        let iteration_output_limit = client.output.len() + MAX_OUTPUT_BYTES_PER_ITERATION;
        let output_limit = iteration_output_limit.min(self.clients.max_output_bytes());
        let backlog = self.start_requests(slot, output_limit);
        self.clients[slot].backlog = backlog;
    }

    /// Starts requests until none remain, one must wait, or the unsent replies reach `output_limit`
    /// bytes.
    fn start_requests(&mut self, slot: usize, output_limit: usize) -> InputBacklog {
        for _ in 0..MAX_REQUESTS_PER_ITERATION {
            if self.clients[slot].output.len() >= output_limit {
                return InputBacklog::Yielded;
            }
            if !self.can_start_request(slot) {
                return InputBacklog::Waiting;
            }
            let Some(request) = self.clients.next_request(slot) else { return InputBacklog::Empty };
            if let Err(request) = self.start_request(slot, request) {
                self.clients[slot].deferred_request = Some(request);
                return InputBacklog::Waiting;
            }
        }
        InputBacklog::Yielded
    }

    /// Whether the client can start another request: it is idle, or its earlier requests are in an
    /// unsent batch that can still grow.
    fn can_start_request(&mut self, slot: usize) -> bool {
        self.clients[slot].is_idle()
            || self.outboxes.unsent_batch(slot, &self.clients).is_some_and(|batch| batch.can_grow())
    }

    /// Starts a request, or returns it if the client's earlier commands must complete first.
    fn start_request(&mut self, slot: usize, request: Request) -> StartResult {
        let args = if let Request::Command(args) = &request { &args[..] } else { &[] };
        let spec = args.first().and_then(|name| find(name));
        let spec =
            spec.filter(|spec| self.clients.is_command_available(slot, spec.name, args, &self.env));
        let pending = spec
            .map(|spec| self.clients.statistics_mut().start_request(spec, args, self.env.now()));
        self.clients[slot].pending_requests.push_back(pending.unwrap_or_default());
        let result = self.try_start_request(slot, spec, request);
        let client = &mut self.clients[slot];
        if result.is_err() {
            client.pending_requests.pop_back();
        } else if spec.is_none_or(|spec| spec.name != "client") {
            // `CLIENT CACHING` applies only to the next command.
            client.clear_caching_override();
        }
        result
    }

    /// `spec` describes the request's command, if the command is known.
    fn try_start_request(
        &mut self,
        slot: usize,
        spec: Option<&CommandSpec>,
        mut request: Request,
    ) -> StartResult {
        let request_bytes = request.memory_bytes();
        let outcome = match &mut request {
            Request::Command(args) => self.process_command(slot, spec, args),
            Request::TooLarge => {
                self.clients.poison_transaction(slot);
                // This variant also stands for each discarded request of a pipeline that is too long.
                let is_discarded = self.clients[slot].discarding.is_some();
                let error =
                    if is_discarded { Reply::error(PIPELINE_TOO_LONG) } else { too_large_error() };
                Ok(error.into())
            }
            Request::Malformed(error) => {
                Ok(Reply::error(format_args!("Protocol error: {error}")).into())
            }
        };
        let reply = match outcome {
            Ok(Disposition::Reply(reply)) => reply,
            Ok(Disposition::Started) => {
                self.clients.record_in_flight(slot, request_bytes);
                return Ok(());
            }
            Ok(Disposition::Deferred) => return Err(request),
            Err(arg_error) => {
                self.clients.poison_transaction(slot);
                arg_error.into()
            }
        };
        let client = &mut self.clients[slot];
        // The client may send `EXEC` without looking at the reply to `WATCH`. So a failed `WATCH` is
        // remembered, and aborts that transaction.
        if matches!(reply, Reply::Error(_)) {
            let is_watch = matches!(&request, Request::Command(args) if is_watch(args));
            client.pipeline.has_failed_watch |= is_watch && client.transaction.is_none();
        }
        if !client.is_idle() {
            return self.queue_local_reply(slot, request, reply);
        }
        if let Request::Malformed(error) = &request {
            gate_event!(ProtocolError; client = client.address.as_str(), reason:% = error);
            client.is_closing = true;
        }
        client.write_reply(&reply);
        self.clients.counters_mut().errors += u64::from(matches!(reply, Reply::Error(_)));
        self.clients.count_reply(slot, &reply, &self.env);
        self.clients.audit_if_denied(slot, &reply);
        Ok(())
    }

    /// Adds a local reply to the batch with the client's earlier commands, so that it follows their
    /// replies. Returns the request if that batch was already sent, or if the request will close
    /// the connection.
    fn queue_local_reply(&mut self, slot: usize, request: Request, reply: Reply) -> StartResult {
        let id = self.clients[slot].id;
        match self.outboxes.unsent_batch(slot, &self.clients) {
            Some(batch) if !matches!(request, Request::Malformed(_)) => {
                batch.add(id, BatchCommand::LocalReply(reply));
                self.clients.record_in_flight(slot, request.memory_bytes());
                Ok(())
            }
            _ => Err(request),
        }
    }

    /// Checks whether a command may run now, and if so, starts it. `args` holds the command name
    /// and its arguments. Starting the command may consume them.
    fn process_command(
        &mut self,
        slot: usize,
        spec: Option<&CommandSpec>,
        args: &mut Vec<Bytes>,
    ) -> HandlerResult {
        let Some(spec) = spec else {
            self.clients.poison_transaction(slot);
            return Ok(unknown_command_error(args).into());
        };
        if !spec.accepts_arg_count(args.len()) {
            return Err(ArgError::WrongArity(spec.name));
        }
        let client = &mut self.clients[slot];
        if let Some(reason) = client.needs_login
            && !matches!(spec.name, "auth" | "hello" | "quit" | "reset")
        {
            return Ok(self.reject_anonymous(slot, spec.name, reason).into());
        }
        client.last_command = spec.name;
        // In RESP2, a subscribed client may use only a few commands.
        if let Some(reply) = client.subscriber_mode_reply(spec.name, &args[1..]) {
            return Ok(reply.into());
        }
        // This precedes the queueing below: the command is queued or run once the nodes have
        // responded.
        if needs_admin_check(spec.name, args) {
            return Ok(self.start_admin_check(slot, args));
        }
        // `RAFT.ONCE session number EXEC` ends a transaction, too.
        let is_exec = spec.name == "exec"
            || (spec.name == "raft.once" && args[3].eq_ignore_ascii_case(b"exec"));
        // After `MULTI`, commands are only queued.
        if client.transaction.is_some() && !is_exec && !bypasses_multi_queue(spec.name) {
            return self.calls.queue_command(slot, spec, args, &mut self.clients, &self.env);
        }
        // An earlier command of the pipeline has failed, so no later one may be sent to the
        // cluster. A poisoned transaction sends nothing, and gets its own error.
        if let Some(rejection) = client.pipeline.rejection_reply()
            && (is_exec || needs_cluster(spec, args))
            && !client.transaction.as_ref().is_some_and(|transaction| transaction.is_poisoned)
        {
            if is_exec {
                client.transaction = None;
                client.watched.clear();
            }
            return Ok(rejection.into());
        }
        // After a failed `WATCH`, the transaction would run unprotected, so it is aborted.
        let clears_watches = is_exec || matches!(spec.name, "discard" | "unwatch" | "reset");
        if clears_watches && client.pipeline.has_failed_watch {
            client.pipeline.has_failed_watch = false;
            self.clients.poison_transaction(slot);
        }
        let outcome = self.dispatch(slot, spec, args);
        if matches!(outcome, Ok(Disposition::Started)) {
            let may_write = spec.is_write() || is_exec;
            self.clients[slot].pipeline.record_sent(may_write);
        }
        outcome
    }

    /// Routes a command to the store, the leader's executor thread, or the gate itself.
    fn dispatch(
        &mut self,
        slot: usize,
        spec: &CommandSpec,
        argv: &mut Vec<Bytes>,
    ) -> HandlerResult {
        let client = &self.clients[slot];
        let is_idle = client.is_idle();
        let args = &mut Args::new(&argv[1..], client.database);
        // `SET`, `INCR`, `DEL` and `EXPIRE` become steps of a store transaction, unless the rest of
        // the pipeline goes to the executor anyway.
        if let Some(command) = DirectCommand::parse(spec.name, args)?
            && client.direct_disabled_until <= self.env.now()
            && self.outboxes.choose_batch_kind(slot, BatchKind::Direct, &self.clients)
                == BatchKind::Direct
        {
            return self.start_direct(slot, &command, argv);
        }
        let Gate { env, clients, outboxes, calls, .. } = self;
        match spec.name {
            "multi" => handle_multi(&mut clients[slot]),
            "exec" => handle_exec(slot, clients, outboxes, env),
            "discard" => handle_discard(&mut clients[slot]),
            "watch" => handle_watch(slot, &argv[1..], clients, outboxes, env),
            // These commands needn't wait for the client's earlier ones. `start_request` keeps
            // their replies in order.
            "ping" | "echo" | "select" => {
                self.execute_immediately(slot, spec.name, args).map(Disposition::Reply)
            }
            // The same goes for `CLIENT CACHING`, which rueidis sends before each read in its
            // pipelines.
            "client" if argv[1].eq_ignore_ascii_case(b"caching") => {
                self.execute_immediately(slot, spec.name, args).map(Disposition::Reply)
            }
            // `RAFT.ONCE` needs its own batch, so it is handled with the local commands below.
            _ if needs_cluster(spec, argv) && spec.name != "raft.once" => {
                calls.start_call(slot, spec, argv, clients, outboxes, env)
            }
            // The other local commands may change the connection state, so the earlier commands
            // must have completed.
            _ if !is_idle => Ok(Disposition::Deferred),
            name => self.run_local_command(slot, name, args),
        }
    }

    /// Adds a command to a direct batch.
    fn start_direct(
        &mut self,
        slot: usize,
        command: &DirectCommand,
        args: &mut Vec<Bytes>,
    ) -> HandlerResult {
        command.check_value_size(self.env.settings().max_value_bytes)?;
        let Client { id, database, .. } = self.clients[slot];
        let logged_args = logs_all_commands(&self.env).then(|| args.clone());
        let size = command.size();
        let fits = |batch: &Batch| batch.has_capacity(size.steps, size.bytes);
        let Some(batch) = self.outboxes.join_batch(
            slot,
            BatchKind::Direct,
            (size.bytes, None),
            fits,
            &mut self.clients,
            &self.env,
        ) else {
            return Ok(Disposition::Deferred);
        };
        let source = match command.append_to(self.env.unix_millis(), &mut batch.transaction) {
            Ok(steps) => ReplySource::Steps { steps, database, args: take(args) },
            // The value is too large for any log entry.
            Err(error) => ReplySource::Local(Reply::error(error)),
        };
        batch.add_steps(id, source, size);
        if let Some(args) = logged_args {
            self.slow_log.log_untimed_command(slot, &args[0], &args[1..], &self.clients, &self.env);
        }
        Ok(Disposition::Started)
    }
}

/// Whether only the cluster can execute a command.
fn needs_cluster(spec: &CommandSpec, args: &[Bytes]) -> bool {
    // Nodes execute these commands inside transactions and scripts. Elsewhere the gate handles them
    // locally.
    let is_local = matches!(spec.name, "ping" | "echo" | "select" | "time" | "unwatch");
    (is_call(spec, args) && !is_local) || matches!(spec.name, "watch" | "raft.once")
}

/// The error for the requests of a client that has sent too much without reading.
const PIPELINE_TOO_LONG: &str = "the pipeline is too long; this command and all later ones on \
                                 this connection were not executed. Read the replies before you \
                                 send more";

fn is_watch(args: &[Bytes]) -> bool {
    args.len() > 1 && args[0].eq_ignore_ascii_case(b"watch")
}

fn too_large_error() -> Reply {
    let text = "a request can have at most";
    Reply::error(format_args!("{text} {MAX_REQUEST_BYTES} bytes and {MAX_ARGS} arguments"))
}

/// Whether a command takes effect immediately, even after `MULTI`.
fn bypasses_multi_queue(name: &str) -> bool {
    matches!(name, "discard" | "multi" | "watch" | "quit" | "reset")
}

fn unknown_command_error(args: &[Bytes]) -> Reply {
    let mut message =
        format!("unknown command '{}', with args beginning with: ", truncate_for_error(&args[0]));
    for arg in &args[1..] {
        if message.len() >= MAX_QUOTED_BYTES {
            break;
        }
        message.push_str(&format!("'{}' ", truncate_for_error(arg)));
    }
    Reply::error(message)
}
