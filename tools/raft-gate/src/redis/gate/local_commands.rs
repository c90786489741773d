//! Connection and server commands, such as `HELLO` and `CLIENT`. The gate executes them locally,
//! and replies as Redis does.
//!
//! `slot` is the index in `Clients` of the client that sent the command, and `args` holds the
//! arguments after the command name. Subcommands are named as in Redis, for example `client|kill`.

use bytes::Bytes;
use raft_commands::redis::{ArgError, Args, Database, Reply};

use super::Gate;
use super::clients::subscription_command;
use super::local::{
    defer_wait_if_probing, handle_ping, handle_wait, handle_waitaof, mentions_notifications,
    render_metrics, role_reply, set_reply_mode,
};
use super::sentinel::sentinel_role;
use super::types::{
    BatchKind, CallJob, Continuation, Denial, Disposition, HandlerResult, ReplyResult,
};
use crate::redis::command::{find, handle_command_query, help_reply, parse_subcommand};

/// The reply to `RAFT.ADMIN` if the user is an admin.
const USER_IS_ADMIN: Reply = Reply::Integer(1);

impl Gate {
    /// Runs a command that the gate implements itself. The client's earlier commands have
    /// completed. Some of these commands need the cluster, and reply later. Most of the rest are
    /// passed on to `execute_immediately`.
    pub(super) fn run_local_command(
        &mut self,
        slot: usize,
        name: &str,
        args: &mut Args<'_>,
    ) -> HandlerResult {
        let Gate { env, clients, registries, outboxes, calls, logins, sentinel, .. } = self;
        match name {
            "quit" => {
                clients[slot].quit();
                Ok(Reply::OK.into())
            }
            "reset" => {
                self.reset_connection(slot);
                Ok(Reply::Status("RESET".into()).into())
            }
            "hello" => logins.handle_hello(slot, args, clients, env),
            "auth" => match args.remaining() {
                [token] => logins.start_login(slot, None, token, None, clients, env),
                [name, token] => logins.start_login(slot, Some(name), token, None, clients, env),
                _ => Err(ArgError::Syntax),
            },
            "info" if clients[slot].is_on_sentinel_port => {
                Ok(sentinel.sentinel_info(&clients[slot], args.remaining(), env).into())
            }
            "info" => Ok(self.local().start_info(slot, args.remaining())),
            "config" => match self.local().start_config(slot, args.remaining())? {
                Some(disposition) => Ok(disposition),
                None => self.execute_immediately(slot, name, args).map(Disposition::Reply),
            },
            "client" if args.len() > 1 && args.consume_option("TRACKING") => {
                self.local().handle_client_tracking(slot, args)
            }
            "client" if args.len() == 2 && args.consume_option("REPLY") => {
                set_reply_mode(&mut clients[slot], args).map(Disposition::Reply)
            }
            "wait" | "waitaof" if defer_wait_if_probing(slot, clients, env) => {
                Ok(Disposition::Deferred)
            }
            "sentinel" if sentinel.defer_until_refreshed(slot, args.remaining(), clients, env) => {
                Ok(Disposition::Deferred)
            }
            "raft.once" => calls.start_once(slot, args, clients, outboxes, env),
            _ => match subscription_command(name) {
                Some(command) => {
                    let names = args.remaining();
                    registries.start_subscription_change(slot, command, names, clients, env)
                }
                None => self.execute_immediately(slot, name, args).map(Disposition::Reply),
            },
        }
    }

    /// Executes a command that doesn't need the cluster. `EXEC` also calls this for queued
    /// commands.
    pub(super) fn execute_immediately(
        &mut self,
        slot: usize,
        name: &str,
        args: &mut Args<'_>,
    ) -> ReplyResult {
        let Gate { env, clients, calls, slow_log, sentinel, .. } = self;
        let client = &mut clients[slot];
        let raw_args = args.remaining();
        let reply = match name {
            "ping" => handle_ping(client, args, env)?,
            "role" if client.is_on_sentinel_port => sentinel_role(env),
            "role" => role_reply(client, env),
            "sentinel" => sentinel.handle_sentinel_command(slot, args, clients, env)?,
            "echo" => Reply::Bulk(args.next()?),
            "time" => {
                let seconds = env.unix_millis() / 1000;
                let microseconds = env.unix_millis() % 1000 * 1000;
                let parts = [seconds, microseconds];
                Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into())
            }
            "select" => {
                client.database = Database::new(args.next_integer()?)?;
                Reply::OK
            }
            "unwatch" => {
                client.watched.clear();
                Reply::OK
            }
            "acl" => match parse_subcommand("acl", args)? {
                "acl|help" => help_reply("acl"),
                // `ACL WHOAMI`
                _ => Reply::bulk(clients.users()[clients[slot].user].name.clone()),
            },
            "client" => self.local().handle_client_command(slot, args)?,
            "command" => handle_command_query(args)?,
            "config" => self.local().handle_config(args)?,
            "slowlog" => slow_log.handle_command(args)?,
            // These are the replies of a Redis whose latency monitor is off. redis_exporter logs any error.
            "latency" => match parse_subcommand("latency", args)? {
                "latency|latest" | "latency|history" => Reply::Array(Vec::new()),
                "latency|reset" => Reply::Integer(0),
                "latency|histogram" => Reply::Map(Vec::new()),
                _ => help_reply("latency"),
            },
            "wait" => handle_wait(client, args, env)?,
            "waitaof" => handle_waitaof(client, args, env)?,
            "script" => calls.handle_script_command(args)?,
            "info" => self.local().info_reply(slot, args.remaining(), None),
            "raft.metrics" => Reply::verbatim(render_metrics(clients, env)),
            _ => return Err(ArgError::Other("this command isn't implemented yet")),
        };
        let Gate { env, clients, slow_log, .. } = self;
        slow_log.log_untimed_command(slot, name.as_bytes(), raw_args, clients, env);
        Ok(reply)
    }

    /// Sends the query that checks whether the client's user is an admin. The command in `args`
    /// waits for the reply.
    pub(super) fn start_admin_check(&mut self, slot: usize, args: &[Bytes]) -> Disposition {
        let client = &self.clients[slot];
        // The client's earlier commands must complete first.
        if !client.is_idle() {
            return Disposition::Deferred;
        }
        let continuation = Continuation::AdminCheck(args.into());
        let job = CallJob::new(client.database, vec!["raft.admin".into()], continuation);
        self.outboxes.submit(slot, BatchKind::Info, job, &mut self.clients, &self.env)
    }

    /// Resumes the command in `args` after the reply to `RAFT.ADMIN`: runs it, or queues it if the
    /// client is inside `MULTI`. Returns the reply for the client.
    ///
    /// If `admin_reply` is an error, the user is treated as a non-admin. So while the cluster is
    /// down, a client can still list and kill the connections of its own user.
    pub(super) fn resume_after_admin_check(
        &mut self,
        slot: usize,
        args: &[Bytes],
        admin_reply: Reply,
    ) -> Reply {
        let spec = find(&args[0]).expect("the command was already looked up");
        let client = &mut self.clients[slot];
        client.is_admin = admin_reply == USER_IS_ADMIN;
        // `CLIENT` is never denied: `can_manage` limits the connections that it affects.
        let is_denied = spec.name != "client" && !client.is_admin;
        let outcome = if is_denied && matches!(admin_reply, Reply::Error(_)) {
            // The check itself has failed, and its error tells the client more than a denial would.
            Ok(admin_reply.into())
        } else if is_denied {
            let denial =
                if spec.name == "script" { Denial::ScriptFlush } else { Denial::AdminOnly };
            self.clients.audit_denial(self.clients[slot].id, denial);
            Ok(denial.reply().into())
        } else if client.transaction.is_some() {
            self.calls.queue_command(slot, spec, args, &mut self.clients, &self.env)
        } else {
            let args = &mut Args::new(&args[1..], client.database);
            self.execute_immediately(slot, spec.name, args).map(Disposition::Reply)
        };
        let reply = match outcome {
            Ok(Disposition::Reply(reply)) => reply,
            Ok(Disposition::Started | Disposition::Deferred) => {
                unreachable!("admin-checked commands complete immediately")
            }
            Err(arg_error) => arg_error.into(),
        };
        if matches!(reply, Reply::Error(_)) {
            self.clients.poison_transaction(slot);
        }
        reply
    }
}

/// Whether the result of a command depends on the user being an admin. The caller has checked the
/// arity, so a subcommand is present.
pub(super) fn needs_admin_check(name: &str, args: &[Bytes]) -> bool {
    let subcommands: &[&str] = match name {
        "client" => &["kill", "list", "unblock"],
        "script" => &["flush"],
        "slowlog" => &["get", "reset"],
        // The nodes check the user's permissions themselves when they set `notify-keyspace-events`.
        "config" if !mentions_notifications(args) => &["set", "resetstat"],
        _ => return false,
    };
    subcommands.iter().any(|subcommand| args[1].eq_ignore_ascii_case(subcommand.as_bytes()))
}
