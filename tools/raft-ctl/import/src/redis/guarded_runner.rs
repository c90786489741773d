//! Replays Redis commands only on the keys that the import may change (see `guard.rs`).
//!
//! The queued calls are merged into one transaction, which watches all their keys. Separate
//! transactions wouldn't do, because a call would change the state that the next one expects.

use std::collections::BTreeSet;
use std::mem;

use bytes::Bytes;
use raft_client::Client;
use raft_commands::redis::{Call, Database, Reply, WatchedKey, parse_integer, table};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::{diagnose, input, output};
use raft_state::kv::Scan;

use super::databases::key_range;
use super::rewrite::{Argv, MAX_ESTIMATED_SIZE, estimated_size};
use super::runner::{BatchRunner, MAX_BATCH_CALLS, check_reply};
use super::translate::destination_database;
use crate::guard::{KeyState, WriteGuard};
use crate::lookup::{self, LookupMode, MAX_KEYS_PER_LOOKUP};

/// How often a transaction is tried if clients keep changing the TTLs of its keys.
const MAX_ATTEMPTS: usize = 20;

pub(super) struct GuardedRunner<'a> {
    context: &'a Context,
    guard: &'a WriteGuard,
    runner: BatchRunner<'a>,
    lookup_client: Client,
    /// The calls that the cluster hasn't executed yet, and the sum of their [`estimated_size`].
    queued: Vec<Call>,
    queued_size: usize,
}

impl<'a> GuardedRunner<'a> {
    pub(super) fn new(context: &'a Context, guard: &'a WriteGuard) -> GuardedRunner<'a> {
        GuardedRunner {
            context,
            guard,
            runner: BatchRunner::new(context, guard),
            lookup_client: Client::from_setup(context.client_setup()),
            queued: Vec::new(),
            queued_size: 0,
        }
    }

    pub(super) fn enqueue(&mut self, call: Call) -> Result<(), CliError> {
        if self.guard.overwrites {
            return self.runner.enqueue(call);
        }
        let size: usize = call.commands.iter().map(|command| estimated_size(command)).sum();
        if self.queued.len() == MAX_BATCH_CALLS || self.queued_size + size > MAX_ESTIMATED_SIZE {
            self.flush()?;
        }
        self.queued.push(call);
        self.queued_size += size;
        Ok(())
    }

    /// Deletes all keys of a database.
    pub(super) fn clear_database(&mut self, database: Database) -> Result<(), CliError> {
        self.flush()?;
        let range = key_range(database);
        let (from, to) = (range.start(), range.end().unwrap_or_default());
        let scan = Scan { from, to, limit: MAX_BATCH_CALLS as u32, keys_only: true, ..Scan::ALL };
        loop {
            let page = self.lookup_client.scan(&scan);
            let page = page.map_err(|error| diagnose::to_cli_error(&error, self.context))?.answer;
            if page.records.is_empty() && page.cursor.is_none() {
                return Ok(());
            }
            for record in page.records {
                let name = Bytes::copy_from_slice(database.strip_prefix(&record.key));
                self.enqueue(Call::single(database, vec!["DEL".into(), name]))?;
            }
            self.flush()?;
        }
    }

    /// Executes the queued calls. Fails if a reply is an error, or if a client has written a key.
    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        self.runner.flush()?;
        self.queued_size = 0;
        let calls = mem::take(&mut self.queued);
        if calls.is_empty() { Ok(()) } else { self.execute(&calls) }
    }

    pub(super) fn close(mut self) -> Result<(), CliError> {
        self.flush()?;
        self.runner.close()
    }

    fn execute(&mut self, calls: &[Call]) -> Result<(), CliError> {
        let mut transaction = merge(calls);
        let keys = keys_of(&transaction);
        for _ in 0..MAX_ATTEMPTS {
            transaction.watched = self.watch(&keys)?;
            match self.runner.execute(transaction.clone())? {
                Reply::NullArray => {}
                // Together, the calls may exceed the cluster's limits for one transaction.
                reply if calls.len() > 1 && has_no_effect(&reply) => {
                    let (earlier, later) = calls.split_at(calls.len() / 2);
                    return self.execute(earlier).and_then(|()| self.execute(later));
                }
                reply => return check_reply(&transaction, &reply),
            }
        }
        let message = "the import stopped: clients of the cluster keep changing the imported keys";
        Err(CliError::new(ErrorCode::Differs, message))
    }

    /// Returns the state of each key. Fails if the import may not change one.
    fn watch(&mut self, keys: &[Bytes]) -> Result<Vec<WatchedKey>, CliError> {
        let mut watched = Vec::new();
        for chunk in keys.chunks(MAX_KEYS_PER_LOOKUP) {
            let names = chunk.iter().map(|key| &key[..]);
            let lookup = lookup::inspect_keys(&mut self.lookup_client, names, LookupMode::KeysOnly)
                .map_err(|error| diagnose::to_cli_error(&error, self.context))?;
            for (key, actual) in chunk.iter().zip(lookup.keys) {
                if actual.as_ref().is_some_and(|actual| !self.guard.owns(actual)) {
                    let message = format!(
                        "the import stopped: Redis has changed {}, but so has a client of the \
                         cluster",
                        output::quote_short(key)
                    );
                    return Err(CliError::new(ErrorCode::Differs, message)
                        .detail("the key was left unchanged; --overwrite would change it"));
                }
                watched.push(actual.as_ref().map_or(KeyState::ABSENT, KeyState::of).watch(key));
            }
        }
        Ok(watched)
    }
}

/// Joins calls into one transaction.
fn merge(calls: &[Call]) -> Call {
    let mut database = calls[0].database;
    let mut merged = Call { database, is_transaction: true, ..Call::default() };
    for call in calls {
        if call.database != database {
            merged.commands.push(vec!["SELECT".into(), call.database.number().to_string().into()]);
        }
        merged.commands.extend(call.commands.iter().cloned());
        database = call.commands.iter().rev().find_map(selected_database).unwrap_or(call.database);
    }
    merged
}

fn selected_database(command: &Argv) -> Option<Database> {
    let [name, number] = &command[..] else { return None };
    name.eq_ignore_ascii_case(b"select").then(|| Database::new(parse_integer(number)?).ok())?
}

/// Returns the cluster's keys that a transaction names, each once.
fn keys_of(transaction: &Call) -> Vec<Bytes> {
    let mut database = transaction.database;
    let mut keys = BTreeSet::new();
    for command in &transaction.commands {
        database = selected_database(command).unwrap_or(database);
        let spec = command.first().and_then(|name| table::find_command(name));
        let Some(spec) = spec.filter(|spec| spec.accepts_arg_count(command.len())) else {
            continue;
        };
        let mut names: Vec<_> =
            spec.extract_keys(command).into_iter().map(|name| (database, name)).collect();
        let other_database = destination_database(spec.name.as_bytes(), command);
        if let Some(Ok(other_database)) = other_database.map(Database::new) {
            // The last key of `MOVE` is both its source and its destination.
            let destination = if spec.name == "move" { names.last().cloned() } else { names.pop() };
            names.extend(destination.map(|(_, name)| (other_database, name)));
        }
        if spec.name == "sort" {
            let options = command[2..].windows(2);
            let stores = options.filter(|pair| pair[0].eq_ignore_ascii_case(b"store"));
            names.extend(stores.map(|pair| (database, pair[1].clone())));
        }
        // The cluster can't have a key that is invalid there.
        let valid = names.iter().filter_map(|(database, name)| database.to_store_key(name).ok());
        keys.extend(valid.filter(|key| input::validate_key(key).is_ok()));
    }
    keys.into_iter().collect()
}

/// Whether a transaction was rolled back, or each of its commands has failed.
fn has_no_effect(reply: &Reply) -> bool {
    match reply {
        Reply::Array(replies) => replies.iter().all(|reply| matches!(reply, Reply::Error(_))),
        reply => matches!(reply, Reply::Error(_)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_calls_name_each_key_in_its_database() {
        let call = |database, commands: &str| Call {
            database: Database::new(database).unwrap(),
            commands: commands
                .split("; ")
                .map(|command| command.split(' ').map(|arg| arg.to_owned().into()).collect())
                .collect(),
            ..Call::default()
        };
        let merged = merge(&[
            call(0, "mset a 1 b 2; SELECT 1; incr c"),
            call(0, "sort a store d"),
            call(0, "move e 2"),
            call(3, "copy f g db 4"),
        ]);
        let keys = keys_of(&merged).join(&b' ');
        assert_eq!(keys, b"a b d e \xff1/c \xff2/e \xff3/f \xff4/g");
    }
}
