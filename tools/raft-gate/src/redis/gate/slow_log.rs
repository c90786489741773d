//! `SLOWLOG`: the latest commands of this gate's clients that the leader took long to execute.
//!
//! The time for which a command waits doesn't count. Otherwise one slow script, or a slow disk, would fill the log
//! with the commands that were merely held up. Commands that the leader needn't execute count as taking no time.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::{Call, Mistake, Reply, Words};

use super::Gate;
use super::clients::ClientId;
use crate::redis::command::{find, help, subcommand};

/// As in Redis, a logged command is cut to so many words of so many bytes.
const MAX_WORDS: usize = 32;
const MAX_WORD_BYTES: usize = 128;

/// How many commands `SLOWLOG GET` returns without a count.
const DEFAULT_COUNT: usize = 10;

#[derive(Debug, Default)]
pub(super) struct SlowLog {
    /// The items of the reply to `SLOWLOG GET`, the newest first.
    commands: VecDeque<Reply>,
    next_id: i64,
}

impl SlowLog {
    /// Carries out a subcommand of `SLOWLOG`.
    pub(super) fn answer(&mut self, words: &mut Words<'_>) -> Result<Reply, Mistake> {
        Ok(match subcommand("slowlog", words)? {
            "slowlog|get" => {
                let count = read_count(words)?;
                Reply::Array(self.commands.iter().take(count).cloned().collect())
            }
            "slowlog|len" => Reply::count(self.commands.len()),
            "slowlog|reset" => {
                self.commands.clear();
                Reply::OK
            }
            _ => help("slowlog"),
        })
    }
}

impl Gate {
    /// Logs a call that a node has reported as slow.
    pub(super) fn log_slow_call(&mut self, id: ClientId, call: &Call, time: Duration) {
        // Of the gate's internal commands, only the steps of a flush are work that a client has asked for.
        let is_of_client =
            |words: &Vec<Bytes>| find(&words[0]).is_some() || words[0] == "raft.flush";
        if !call.commands.iter().any(is_of_client) {
            return;
        }
        if call.is_transaction {
            let names: Vec<Bytes> = call.commands.iter().map(|words| words[0].clone()).collect();
            return self.log_slow_command(id, b"EXEC", &names, time);
        }
        let words = &call.commands[0];
        self.log_slow_command(id, &words[0], &words[1..], time);
    }

    pub(super) fn logs_all_commands(&self) -> bool {
        self.parameters.slow_after() == Some(Duration::ZERO)
    }

    /// Logs a command that the leader doesn't execute, if all commands are to be logged.
    pub(super) fn log_quick_command(&mut self, place: usize, name: &[u8], arguments: &[Bytes]) {
        if self.logs_all_commands() {
            self.log_slow_command(self.clients[place].id, name, arguments, Duration::ZERO);
        }
    }

    fn log_slow_command(&mut self, id: ClientId, name: &[u8], arguments: &[Bytes], time: Duration) {
        // A client that has timed out may have left.
        let client = self.client(id).map(|client| (client.address.clone(), client.name.clone()));
        let (address, client_name) = client.unwrap_or_default();
        let unix_seconds = self.now.wall / 1000;
        let log = &mut self.slow_log;
        log.commands.push_front(Reply::Array(vec![
            Reply::Integer(log.next_id),
            Reply::Integer(unix_seconds),
            Reply::Integer(time.as_micros() as i64),
            shortened_command(name, arguments),
            Reply::bulk(address),
            Reply::Bulk(client_name),
        ]));
        log.next_id += 1;
        log.commands.truncate(self.parameters.max_slow_commands());
    }
}

fn read_count(words: &mut Words<'_>) -> Result<usize, Mistake> {
    match (words.len(), words.integer()) {
        (0, _) => Ok(DEFAULT_COUNT),
        (1, Ok(-1)) => Ok(usize::MAX),
        (1, Ok(count @ 0..)) => Ok(count as usize),
        (1, _) => Err(Mistake::Other("count should be greater than or equal to -1")),
        _ => Err(Mistake::Count("slowlog|get")),
    }
}

fn shortened_command(name: &[u8], arguments: &[Bytes]) -> Reply {
    // The name takes one word, and the remark about the rest another.
    let shown = if arguments.len() < MAX_WORDS { arguments.len() } else { MAX_WORDS - 2 };
    let (shown, omitted) = arguments.split_at(shown);
    let mut words = vec![shortened_word(name)];
    words.extend(shown.iter().map(|word| shortened_word(word)));
    if !omitted.is_empty() {
        words.push(Reply::bulk(format!("... ({} more arguments)", omitted.len())));
    }
    Reply::Array(words)
}

fn shortened_word(word: &[u8]) -> Reply {
    let (shown, omitted) = word.split_at(word.len().min(MAX_WORD_BYTES));
    let mut text = shown.to_vec();
    if !omitted.is_empty() {
        text.extend(format!("... ({} more bytes)", omitted.len()).bytes());
    }
    Reply::bulk(text)
}
