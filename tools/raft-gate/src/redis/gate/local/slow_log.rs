//! `SLOWLOG`: the most recent commands from this gate's clients that were slow to execute on the
//! leader.
//!
//! Queueing time doesn't count. Otherwise one slow script, or a slow disk, would fill the log with
//! commands that were merely delayed. Commands that the leader needn't execute count as taking no
//! time.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::{ArgError, Args, Call, Reply};

use crate::redis::command::{find, help_reply, parse_subcommand};
use crate::redis::gate::clients::Clients;
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::ClientId;

/// As in Redis, a logged command is truncated to these limits on argument count and length.
const MAX_LOGGED_ARGS: usize = 32;

const MAX_LOGGED_ARG_BYTES: usize = 128;

/// How many commands `SLOWLOG GET` returns without a count.
const DEFAULT_GET_COUNT: usize = 10;

#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    /// The items of the reply to `SLOWLOG GET`, the newest first.
    entries: VecDeque<Reply>,
    next_id: i64,
}

impl SlowLog {
    /// Executes a subcommand of `SLOWLOG`.
    pub(crate) fn handle_command(&mut self, args: &mut Args<'_>) -> Result<Reply, ArgError> {
        Ok(match parse_subcommand("slowlog", args)? {
            "slowlog|get" => {
                let count = parse_count(args)?;
                Reply::Array(self.entries.iter().take(count).cloned().collect())
            }
            "slowlog|len" => Reply::count(self.entries.len()),
            "slowlog|reset" => {
                self.entries.clear();
                Reply::OK
            }
            _ => help_reply("slowlog"),
        })
    }

    /// Logs a call that a node has reported as slow.
    pub(crate) fn log_slow_call(
        &mut self,
        id: ClientId,
        call: &Call,
        duration: Duration,
        clients: &Clients,
        env: &Environment,
    ) {
        // `find` looks up Redis commands. Any other command is internal to the gate, and of these
        // only `raft.flush`, one step of a flush, is work that a client has requested.
        let is_client_command =
            |args: &Vec<Bytes>| find(&args[0]).is_some() || args[0] == "raft.flush";
        let is_slow = env.parameters().slow_log_threshold().is_some_and(|limit| duration >= limit);
        if !is_slow || !call.commands.iter().any(is_client_command) {
            return;
        }
        if call.is_transaction {
            let names: Vec<Bytes> = call.commands.iter().map(|args| args[0].clone()).collect();
            return self.log_slow_command(id, b"EXEC", &names, duration, clients, env);
        }
        let args = &call.commands[0];
        self.log_slow_command(id, &args[0], &args[1..], duration, clients, env);
    }

    /// Logs a command that the leader doesn't execute, if all commands are to be logged.
    pub(crate) fn log_untimed_command(
        &mut self,
        slot: usize,
        name: &[u8],
        args: &[Bytes],
        clients: &Clients,
        env: &Environment,
    ) {
        if logs_all_commands(env) {
            self.log_slow_command(clients[slot].id, name, args, Duration::ZERO, clients, env);
        }
    }

    fn log_slow_command(
        &mut self,
        id: ClientId,
        name: &[u8],
        args: &[Bytes],
        duration: Duration,
        clients: &Clients,
        env: &Environment,
    ) {
        // A client that has timed out may have disconnected.
        let client = clients.find(id).map(|client| (client.address.clone(), client.name.clone()));
        let (address, client_name) = client.unwrap_or_default();
        let unix_seconds = env.unix_millis() / 1000;
        self.entries.push_front(Reply::Array(vec![
            Reply::Integer(self.next_id),
            Reply::Integer(unix_seconds),
            Reply::Integer(duration.as_micros() as i64),
            truncate_command(name, args),
            Reply::bulk(address),
            Reply::Bulk(client_name),
        ]));
        self.next_id += 1;
        self.entries.truncate(env.parameters().slow_log_max_len());
    }
}

pub(crate) fn logs_all_commands(env: &Environment) -> bool {
    env.parameters().slow_log_threshold() == Some(Duration::ZERO)
}

fn parse_count(args: &mut Args<'_>) -> Result<usize, ArgError> {
    match (args.len(), args.next_integer()) {
        (0, _) => Ok(DEFAULT_GET_COUNT),
        (1, Ok(-1)) => Ok(usize::MAX),
        (1, Ok(count @ 0..)) => Ok(count as usize),
        (1, _) => Err(ArgError::Other("count should be greater than or equal to -1")),
        _ => Err(ArgError::WrongArity("slowlog|get")),
    }
}

fn truncate_command(name: &[u8], args: &[Bytes]) -> Reply {
    // The command name and the truncation marker each count as one argument.
    let retained_count =
        if args.len() < MAX_LOGGED_ARGS { args.len() } else { MAX_LOGGED_ARGS - 2 };
    let (retained, omitted) = args.split_at(retained_count);
    let mut items = vec![truncate_arg(name)];
    items.extend(retained.iter().map(|arg| truncate_arg(arg)));
    if !omitted.is_empty() {
        items.push(Reply::bulk(format!("... ({} more arguments)", omitted.len())));
    }
    Reply::Array(items)
}

fn truncate_arg(arg: &[u8]) -> Reply {
    let (retained, omitted) = arg.split_at(arg.len().min(MAX_LOGGED_ARG_BYTES));
    let mut text = retained.to_vec();
    if !omitted.is_empty() {
        text.extend(format!("... ({} more bytes)", omitted.len()).bytes());
    }
    Reply::bulk(text)
}
