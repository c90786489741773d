//! The `CONFIG` command. There are three kinds of parameters: constants that clients check, the
//! [`ConfigParameters`] of this gate, and the cluster-wide `maxmemory` and
//! `notify-keyspace-events`.
//!
//! A client's *slot* is its index in `Gate::clients`.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::notifications::NotificationFlags;
use raft_commands::redis::{ArgError, Args, Reply, glob, parse_integer, truncate_for_error};
use raft_state::kv::MAX_KEY_BYTES;

use super::batch::BatchKind;
use super::calls::{CallJob, Continuation};
use super::info::KEYSPACE_COMMAND;
use super::requests::Disposition;
use super::{ClockReading, Gate};
use crate::cluster::UPGRADE_HINT;
use crate::redis::command::{help_reply, parse_subcommand};

/// The values of a Redis server that is configured to store data the way the cluster does.
const CONSTANT_PARAMETERS: [(&str, &str); 5] = [
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("databases", "16"),
    ("maxmemory-policy", "noeviction"),
    ("save", ""),
];

const MAXMEMORY_PARAMETER: &str = "maxmemory";
const NOTIFY_KEYSPACE_EVENTS: &str = "notify-keyspace-events";

/// The internal command that gets or sets `notify-keyspace-events` on the nodes.
pub(super) const NOTIFICATIONS_COMMAND: &str = "raft.notifications";

/// The parameters that `CONFIG SET` changes for this gate only, until it exits.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConfigParameters {
    /// -1 turns the slow log off.
    slow_log_threshold_micros: i64,
    slow_log_max_len: i64,
    /// 0 means no limit.
    max_tracked_keys: i64,
}

impl Default for ConfigParameters {
    /// The defaults of Redis.
    fn default() -> ConfigParameters {
        ConfigParameters {
            slow_log_threshold_micros: 10_000,
            slow_log_max_len: 128,
            max_tracked_keys: 1_000_000,
        }
    }
}

impl ConfigParameters {
    /// The name, allowed range and field of each parameter.
    const fn fields_mut(&mut self) -> [(&'static str, RangeInclusive<i64>, &mut i64); 3] {
        [
            ("slowlog-log-slower-than", -1..=i64::MAX, &mut self.slow_log_threshold_micros),
            ("slowlog-max-len", 0..=10_000, &mut self.slow_log_max_len),
            ("tracking-table-max-keys", 0..=i64::MAX, &mut self.max_tracked_keys),
        ]
    }

    pub(super) const fn without_slow_log(self) -> ConfigParameters {
        ConfigParameters { slow_log_threshold_micros: -1, ..self }
    }

    /// The execution time from which a command counts as slow.
    pub(super) fn slow_log_threshold(self) -> Option<Duration> {
        self.slow_log_threshold_micros.try_into().ok().map(Duration::from_micros)
    }

    pub(super) const fn slow_log_max_len(self) -> usize {
        self.slow_log_max_len as usize
    }

    pub(super) const fn max_tracked_keys(self) -> usize {
        if self.max_tracked_keys == 0 { usize::MAX } else { self.max_tracked_keys as usize }
    }

    /// Applies the name-value pairs of `CONFIG SET`. Also returns the value of
    /// `notify-keyspace-events` if the pairs set it.
    fn with_updates(
        mut self,
        args: &[Bytes],
    ) -> Result<(ConfigParameters, Option<NotificationFlags>), ArgError> {
        let (pairs, []) = args.as_chunks() else { return Err(ArgError::Syntax) };
        let mut notifications = None;
        for [name, value] in pairs {
            let is_named = |parameter: &str| name.eq_ignore_ascii_case(parameter.as_bytes());
            let set_error = |reason: &str| {
                let name = truncate_for_error(name);
                ArgError::Formatted(format!(
                    "CONFIG SET failed (possibly related to argument '{name}') - {reason}"
                ))
            };
            if is_named(NOTIFY_KEYSPACE_EVENTS) {
                notifications = Some(NotificationFlags::parse(value).map_err(set_error)?);
            } else if let Some((_, range, field)) =
                self.fields_mut().into_iter().find(|(parameter, ..)| is_named(parameter))
            {
                let reason = format!(
                    "argument must be between {} and {} inclusive",
                    range.start(),
                    range.end()
                );
                let number = parse_integer(value).filter(|number| range.contains(number));
                *field = number.ok_or_else(|| set_error(&reason))?;
            } else if is_named(MAXMEMORY_PARAMETER)
                || CONSTANT_PARAMETERS.iter().any(|(parameter, _)| is_named(parameter))
            {
                return Err(set_error("can't set immutable config"));
            } else {
                let message = "Unknown option or number of arguments for CONFIG SET";
                return Err(ArgError::Formatted(format!(
                    "{message} - '{}'",
                    truncate_for_error(name)
                )));
            }
        }
        Ok((self, notifications))
    }
}

impl Gate {
    /// Sends a `CONFIG` command to the nodes if it involves a cluster-wide parameter.
    /// `finish_config_get` or `finish_config_set` then handles their reply. Otherwise returns
    /// `None`, and leaves the command to `handle_config`. `args` starts with the subcommand.
    pub(super) fn start_config(
        &mut self,
        slot: usize,
        args: &[Bytes],
        now: ClockReading,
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
                let mut job = CallJob::new(
                    database,
                    command,
                    Continuation::ConfigGet(subcommand_args.into()),
                );
                // The reply to this second command provides `maxmemory`.
                job.call.commands.push(vec![KEYSPACE_COMMAND.into()]);
                job.call.is_transaction = true;
                (kind, job)
            }
            "config|set" => {
                let (_, Some(notifications)) = self.parameters.with_updates(subcommand_args)?
                else {
                    return Ok(None);
                };
                command.push(notifications.to_string().into());
                (
                    BatchKind::Executed,
                    CallJob::new(
                        database,
                        command,
                        Continuation::ConfigSet(subcommand_args.into()),
                    ),
                )
            }
            _ => return Ok(None),
        };
        Ok(Some(self.submit(slot, kind, job, now)))
    }

    /// Executes `CONFIG` locally. For a change, the nodes have already confirmed that the user is
    /// permitted to make it.
    pub(super) fn handle_config(&mut self, args: &mut Args<'_>) -> Result<Reply, ArgError> {
        match parse_subcommand("config", args)? {
            "config|get" => return self.list_parameters(args.remaining(), None),
            "config|help" => return Ok(help_reply("config")),
            "config|resetstat" => self.reset_statistics(),
            _ if mentions_notifications(args.remaining()) => {
                return Err(ArgError::Formatted(format!(
                    "{NOTIFY_KEYSPACE_EVENTS} can't be set in a transaction"
                )));
            }
            _ => (self.parameters, _) = self.parameters.with_updates(args.remaining())?,
        }
        Ok(Reply::OK)
    }

    /// Builds the reply to `CONFIG GET` from the nodes' reply.
    pub(super) fn finish_config_get(&mut self, patterns: &[Bytes], mut reply: Reply) -> Reply {
        if let Reply::Array(replies) = &reply
            && let [notifications, keyspace_reply] = &replies[..]
        {
            self.record_cluster_memory(keyspace_reply);
            reply = notifications.clone();
        }
        let notifications = match reply {
            Reply::Bulk(flags) => Some(flags),
            error if mentions_notifications(patterns) && !is_unsupported_error(&error) => {
                return error;
            }
            _ => None,
        };
        self.list_parameters(patterns, notifications).unwrap_or_else(Reply::from)
    }

    /// Completes a `CONFIG SET` that was sent to the nodes. They accept it only from an admin, so
    /// the gate's own parameters can then be changed without another permission check.
    pub(super) fn finish_config_set(&mut self, args: &[Bytes], reply: Reply) -> Reply {
        if !matches!(reply, Reply::Bulk(_)) {
            return map_unsupported_error(reply);
        }
        (self.parameters, _) =
            self.parameters.with_updates(args).expect("the arguments were already validated");
        Reply::OK
    }

    fn list_parameters(
        &self,
        patterns: &[Bytes],
        notifications: Option<Bytes>,
    ) -> Result<Reply, ArgError> {
        let patterns = parse_patterns(patterns)?;
        let mut parameters = self.parameters;
        let mut pairs =
            Vec::from(CONSTANT_PARAMETERS.map(|(name, value)| (name, Reply::bulk(value))));
        pairs.push((MAXMEMORY_PARAMETER, Reply::bulk(self.max_memory().to_string())));
        pairs.extend(notifications.map(|flags| (NOTIFY_KEYSPACE_EVENTS, Reply::Bulk(flags))));
        pairs.extend(
            parameters.fields_mut().map(|(name, _, value)| (name, Reply::bulk(value.to_string()))),
        );
        pairs.retain(|(name, _)| matches_any(&patterns, name));
        Ok(Reply::map(pairs))
    }
}

/// Whether one of the arguments is `notify-keyspace-events`.
pub(super) fn mentions_notifications(args: &[Bytes]) -> bool {
    args.iter().any(|arg| arg.eq_ignore_ascii_case(NOTIFY_KEYSPACE_EVENTS.as_bytes()))
}

/// Whether an error from [`NOTIFICATIONS_COMMAND`] means that some nodes are too old to support it.
/// Only the message text indicates this.
fn is_unsupported_error(error: &Reply) -> bool {
    error.split_error().is_some_and(|(_, message)| message.starts_with("unknown command"))
}

/// Replaces an error caused by outdated nodes with a request to upgrade them.
pub(super) fn map_unsupported_error(error: Reply) -> Reply {
    if is_unsupported_error(&error) { Reply::error(UPGRADE_HINT) } else { error }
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
