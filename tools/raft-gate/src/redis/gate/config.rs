//! `CONFIG`. Its parameters are of three kinds: constants that clients look for, [`Parameters`] of this gate, and
//! the cluster's `maxmemory` and `notify-keyspace-events`.
//!
//! A client's *place* is its index in `Gate::clients`.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::notifications::Notifications;
use raft_commands::redis::{Mistake, Reply, Words, glob, integer, quoted};
use raft_state::kv::MAX_KEY_BYTES;

use super::batch::Kind;
use super::calls::{After, Job};
use super::info::KEYSPACE_COMMAND;
use super::requests::Disposition;
use super::{Gate, Now};
use crate::cluster::MUST_BE_UPGRADED;
use crate::redis::command::{help, subcommand};

/// The values of a Redis that keeps data as a cluster does.
const CONSTANTS: [(&str, &str); 5] = [
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("databases", "16"),
    ("maxmemory-policy", "noeviction"),
    ("save", ""),
];

const MAX_MEMORY: &str = "maxmemory";
const NOTIFICATIONS: &str = "notify-keyspace-events";

/// The command with which the nodes tell or set the notifications.
pub(super) const NOTIFICATIONS_COMMAND: &str = "raft.notifications";

/// What `CONFIG SET` changes for one gate, until it stops.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parameters {
    /// -1 turns the slow log off.
    slow_microseconds: i64,
    max_slow_commands: i64,
    /// 0 is no limit.
    max_tracked_keys: i64,
}

impl Default for Parameters {
    /// The defaults of Redis.
    fn default() -> Parameters {
        Parameters {
            slow_microseconds: 10_000,
            max_slow_commands: 128,
            max_tracked_keys: 1_000_000,
        }
    }
}

impl Parameters {
    /// The name of each, its allowed values, and the field.
    const fn fields(&mut self) -> [(&'static str, RangeInclusive<i64>, &mut i64); 3] {
        [
            ("slowlog-log-slower-than", -1..=i64::MAX, &mut self.slow_microseconds),
            ("slowlog-max-len", 0..=10_000, &mut self.max_slow_commands),
            ("tracking-table-max-keys", 0..=i64::MAX, &mut self.max_tracked_keys),
        ]
    }

    pub(super) const fn without_slow_log(self) -> Parameters {
        Parameters { slow_microseconds: -1, ..self }
    }

    /// From which time on a command counts as slow.
    pub(super) fn slow_after(self) -> Option<Duration> {
        self.slow_microseconds.try_into().ok().map(Duration::from_micros)
    }

    pub(super) const fn max_slow_commands(self) -> usize {
        self.max_slow_commands as usize
    }

    pub(super) const fn max_tracked_keys(self) -> usize {
        if self.max_tracked_keys == 0 { usize::MAX } else { self.max_tracked_keys as usize }
    }

    /// The result of `CONFIG SET` with these names and values, and the notifications if they are among them.
    fn changed(mut self, words: &[Bytes]) -> Result<(Parameters, Option<Notifications>), Mistake> {
        let (pairs, []) = words.as_chunks() else { return Err(Mistake::Syntax) };
        let mut notifications = None;
        for [name, value] in pairs {
            let is_named = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
            let refusal = |why: &str| {
                let name = quoted(name);
                Mistake::Text(format!(
                    "CONFIG SET failed (possibly related to argument '{name}') - {why}"
                ))
            };
            if is_named(NOTIFICATIONS) {
                notifications = Some(Notifications::parse(value).map_err(refusal)?);
            } else if let Some((_, range, field)) =
                self.fields().into_iter().find(|(known, ..)| is_named(known))
            {
                let why = format!(
                    "argument must be between {} and {} inclusive",
                    range.start(),
                    range.end()
                );
                let number = integer(value).filter(|number| range.contains(number));
                *field = number.ok_or_else(|| refusal(&why))?;
            } else if is_named(MAX_MEMORY) || CONSTANTS.iter().any(|(known, _)| is_named(known)) {
                return Err(refusal("can't set immutable config"));
            } else {
                let text = "Unknown option or number of arguments for CONFIG SET";
                return Err(Mistake::Text(format!("{text} - '{}'", quoted(name))));
            }
        }
        Ok((self, notifications))
    }
}

impl Gate {
    /// Begins `CONFIG` if it needs the nodes. `words` begin with the subcommand.
    pub(super) fn begin_config(
        &mut self,
        place: usize,
        words: &[Bytes],
        now: Now,
    ) -> Result<Option<Disposition>, Mistake> {
        let database = self.clients[place].database;
        let subcommand = subcommand("config", &mut Words::new(words, database))?;
        let arguments = &words[1..];
        let mut command = vec![Bytes::from(NOTIFICATIONS_COMMAND)];
        let (kind, job) = match subcommand {
            "config|get" if needs_nodes(&patterns_in(arguments)?) => {
                // A monitor's `CONFIG GET *` must be answered soon, also without a leader.
                let kind = if names_notifications(arguments) { Kind::Read } else { Kind::Info };
                let mut job = Job::new(database, command, After::ConfigGet(arguments.into()));
                job.call.commands.push(vec![KEYSPACE_COMMAND.into()]);
                job.call.is_transaction = true;
                (kind, job)
            }
            "config|set" => {
                let (_, Some(notifications)) = self.parameters.changed(arguments)? else {
                    return Ok(None);
                };
                command.push(notifications.to_string().into());
                (Kind::Executed, Job::new(database, command, After::ConfigSet(arguments.into())))
            }
            _ => return Ok(None),
        };
        Ok(Some(self.submit(place, kind, job, now)))
    }

    /// Carries out `CONFIG` without the nodes. They have confirmed that the user may make its changes.
    pub(super) fn about_config(&mut self, words: &mut Words<'_>) -> Result<Reply, Mistake> {
        match subcommand("config", words)? {
            "config|get" => return self.list_parameters(words.rest(), None),
            "config|help" => return Ok(help("config")),
            "config|resetstat" => self.reset_statistics(),
            _ if names_notifications(words.rest()) => {
                return Err(Mistake::Text(format!(
                    "{NOTIFICATIONS} can't be set in a transaction"
                )));
            }
            _ => (self.parameters, _) = self.parameters.changed(words.rest())?,
        }
        Ok(Reply::OK)
    }

    /// The reply to `CONFIG GET`, given that of the nodes.
    pub(super) fn end_config_get(&mut self, patterns: &[Bytes], mut reply: Reply) -> Reply {
        if let Reply::Array(replies) = &reply
            && let [notifications, counted] = &replies[..]
        {
            self.note_memory(counted);
            reply = notifications.clone();
        }
        let notifications = match reply {
            Reply::Bulk(letters) => Some(letters),
            error if names_notifications(patterns) && !is_outdated(&error) => return error,
            _ => None,
        };
        self.list_parameters(patterns, notifications).unwrap_or_else(Reply::from)
    }

    /// Ends a `CONFIG SET` that has gone to the nodes. If they have accepted it, the user is an admin.
    pub(super) fn end_config_set(&mut self, words: &[Bytes], reply: Reply) -> Reply {
        if !matches!(reply, Reply::Bulk(_)) {
            return explain_outdated(reply);
        }
        (self.parameters, _) = self.parameters.changed(words).expect("they were checked");
        Reply::OK
    }

    fn list_parameters(
        &self,
        patterns: &[Bytes],
        notifications: Option<Bytes>,
    ) -> Result<Reply, Mistake> {
        let patterns = patterns_in(patterns)?;
        let mut parameters = self.parameters;
        let mut all = Vec::from(CONSTANTS.map(|(name, value)| (name, Reply::bulk(value))));
        all.push((MAX_MEMORY, Reply::bulk(self.max_memory().to_string())));
        all.extend(notifications.map(|letters| (NOTIFICATIONS, Reply::Bulk(letters))));
        all.extend(
            parameters.fields().map(|(name, _, value)| (name, Reply::bulk(value.to_string()))),
        );
        all.retain(|(name, _)| is_wanted(&patterns, name));
        Ok(Reply::map(all))
    }
}

/// Whether one of these words is `notify-keyspace-events`.
pub(super) fn names_notifications(words: &[Bytes]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(NOTIFICATIONS.as_bytes()))
}

/// Whether an error of [`NOTIFICATIONS_COMMAND`] shows that some nodes are too old for it. They say so only in words.
fn is_outdated(error: &Reply) -> bool {
    error.split_error().is_some_and(|(_, message)| message.starts_with("unknown command"))
}

/// What the client is told of such an error.
pub(super) fn explain_outdated(error: Reply) -> Reply {
    if is_outdated(&error) { Reply::error(MUST_BE_UPGRADED) } else { error }
}

/// The patterns of `CONFIG GET`, in lower case.
fn patterns_in(words: &[Bytes]) -> Result<Vec<Vec<u8>>, Mistake> {
    if words.iter().any(|pattern| pattern.len() > MAX_KEY_BYTES as usize) {
        return Err(Mistake::Other("the pattern is longer than any key"));
    }
    Ok(words.iter().map(|word| word.to_ascii_lowercase()).collect())
}

fn needs_nodes(patterns: &[Vec<u8>]) -> bool {
    is_wanted(patterns, MAX_MEMORY) || is_wanted(patterns, NOTIFICATIONS)
}

fn is_wanted(patterns: &[Vec<u8>], name: &str) -> bool {
    patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes()))
}
