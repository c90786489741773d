//! The `CONFIG` command. There are three kinds of parameters: constants that clients check, the
//! `ConfigParameters` of this gate, and the cluster-wide `maxmemory` and
//! `notify-keyspace-events`.

use bytes::Bytes;
use raft_commands::redis::{ArgError, Args, Reply, glob};
use raft_state::kv::MAX_KEY_BYTES;

use super::LocalContext;
use super::info::KEYSPACE_COMMAND;
use crate::redis::command::{help_reply, parse_subcommand};
use crate::redis::gate::environment::{
    CONSTANT_PARAMETERS, Environment, MAXMEMORY_PARAMETER, NOTIFY_KEYSPACE_EVENTS,
};
use crate::redis::gate::types::{BatchKind, CallJob, Continuation, Disposition};

/// The internal command that gets or sets `notify-keyspace-events` on the nodes.
pub(super) const NOTIFICATIONS_COMMAND: &str = "raft.notifications";

impl LocalContext<'_> {
    /// Sends a `CONFIG` command to the nodes if it involves a cluster-wide parameter.
    /// `finish_config_get` or `finish_config_set` then handles their reply. Otherwise returns
    /// `None`, and leaves the command to `handle_config`. `args` starts with the subcommand.
    pub(crate) fn start_config(
        &mut self,
        slot: usize,
        args: &[Bytes],
    ) -> Result<Option<Disposition>, ArgError> {
        let database = self.clients[slot].database;
        let subcommand = parse_subcommand("config", &mut Args::new(args, database))?;
        let subcommand_args = &args[1..];
        let mut command = vec![Bytes::from(NOTIFICATIONS_COMMAND)];
        let (kind, job) = match subcommand {
            "config|get" if needs_cluster(&parse_patterns(subcommand_args)?) => {
                // A monitoring tool's `CONFIG GET *` needs a prompt reply, even without a leader.
                // So it uses `Info`, a read with a shorter timeout.
                let kind = if mentions_notifications(subcommand_args) {
                    BatchKind::Read
                } else {
                    BatchKind::Info
                };
                let continuation = Continuation::ConfigGet(subcommand_args.into());
                let mut job = CallJob::new(database, command, continuation);
                // The reply to this second command provides `maxmemory`.
                job.call.commands.push(vec![KEYSPACE_COMMAND.into()]);
                job.call.is_transaction = true;
                (kind, job)
            }
            "config|set" => {
                let (_, notifications) = self.env.parameters().with_updates(subcommand_args)?;
                let Some(notifications) = notifications else { return Ok(None) };
                command.push(notifications.to_string().into());
                let continuation = Continuation::ConfigSet(subcommand_args.into());
                (BatchKind::Executed, CallJob::new(database, command, continuation))
            }
            _ => return Ok(None),
        };
        Ok(Some(self.outboxes.submit(slot, kind, job, self.clients, self.env)))
    }

    /// Executes `CONFIG` locally. For a change, the nodes have already confirmed that the user is
    /// permitted to make it.
    pub(crate) fn handle_config(&mut self, args: &mut Args<'_>) -> Result<Reply, ArgError> {
        match parse_subcommand("config", args)? {
            "config|get" => return list_parameters(args.remaining(), None, self.env),
            "config|help" => return Ok(help_reply("config")),
            "config|resetstat" => self.clients.reset_statistics(),
            _ if mentions_notifications(args.remaining()) => {
                let message = format!("{NOTIFY_KEYSPACE_EVENTS} can't be set in a transaction");
                return Err(ArgError::Formatted(message));
            }
            _ => self.env.set_parameters(self.env.parameters().with_updates(args.remaining())?.0),
        }
        Ok(Reply::OK)
    }
}

/// Builds the reply to `CONFIG GET` from the nodes' reply.
pub(crate) fn finish_config_get(
    patterns: &[Bytes],
    mut reply: Reply,
    env: &mut Environment,
) -> Reply {
    if let Reply::Array(replies) = &reply
        && let [notifications, keyspace_reply] = &replies[..]
    {
        env.record_cluster_memory(keyspace_reply);
        reply = notifications.clone();
    }
    let notifications = match reply {
        Reply::Bulk(flags) => Some(flags),
        error if mentions_notifications(patterns) => return error,
        _ => None,
    };
    list_parameters(patterns, notifications, env).unwrap_or_else(Reply::from)
}

/// Completes a `CONFIG SET` that was sent to the nodes. They accept it only from an admin, so
/// the gate's own parameters can then be changed without another permission check.
pub(crate) fn finish_config_set(args: &[Bytes], reply: Reply, env: &mut Environment) -> Reply {
    if !matches!(reply, Reply::Bulk(_)) {
        return reply;
    }
    let (parameters, _) =
        env.parameters().with_updates(args).expect("the arguments were already validated");
    env.set_parameters(parameters);
    Reply::OK
}

fn list_parameters(
    patterns: &[Bytes],
    notifications: Option<Bytes>,
    env: &Environment,
) -> Result<Reply, ArgError> {
    let patterns = parse_patterns(patterns)?;
    let mut parameters = env.parameters();
    let mut pairs = Vec::from(CONSTANT_PARAMETERS.map(|(name, value)| (name, Reply::bulk(value))));
    pairs.push((MAXMEMORY_PARAMETER, Reply::bulk(env.max_memory().to_string())));
    pairs.extend(notifications.map(|flags| (NOTIFY_KEYSPACE_EVENTS, Reply::Bulk(flags))));
    pairs.extend(
        parameters.fields_mut().map(|(name, _, value)| (name, Reply::bulk(value.to_string()))),
    );
    pairs.retain(|(name, _)| matches_any(&patterns, name));
    Ok(Reply::map(pairs))
}

/// Whether one of the arguments is `notify-keyspace-events`.
pub(crate) fn mentions_notifications(args: &[Bytes]) -> bool {
    args.iter().any(|arg| arg.eq_ignore_ascii_case(NOTIFY_KEYSPACE_EVENTS.as_bytes()))
}

/// The patterns of `CONFIG GET`, in lower case.
fn parse_patterns(args: &[Bytes]) -> Result<Vec<Vec<u8>>, ArgError> {
    if args.iter().any(|pattern| pattern.len() > MAX_KEY_BYTES as usize) {
        return Err(ArgError::Other("the pattern is longer than any key"));
    }
    Ok(args.iter().map(|arg| arg.to_ascii_lowercase()).collect())
}

fn needs_cluster(patterns: &[Vec<u8>]) -> bool {
    matches_any(patterns, MAXMEMORY_PARAMETER) || matches_any(patterns, NOTIFY_KEYSPACE_EVENTS)
}

fn matches_any(patterns: &[Vec<u8>], name: &str) -> bool {
    patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes()))
}
