//! What Tab adds at the prompt: commands, options and keys.

use std::cell::RefCell;
use std::time::Duration;

use clap::Command;
use raft_client::{Client, Options};
use raft_ctl_args::Global;
use raft_ctl_core::context;
use raft_ctl_core::output::shell_quoted;
use raft_state::kv::Scan;
use raft_wire::Consistency;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper};

use super::words::is_complete;

/// The commands whose arguments are keys, and those of which only the first one is.
const WITH_KEYS: &[&str] = &["get", "del", "delete"];
const WITH_KEY: &[&str] =
    &["put", "set", "cas", "incr", "increment", "ttl", "scan", "export", "du", "history"];

/// How long the keys may take.
const PATIENCE: Duration = Duration::from_millis(500);

/// The most keys that are offered.
const MAX_KEYS: u32 = 100;

/// Completes words, and lets commands with an open quotation mark go on in the next line.
pub(super) struct Completion {
    command: Command,
    /// Reads keys. `None` if the options name no nodes.
    client: Option<RefCell<Client>>,
}

impl Completion {
    pub(super) fn new(global: &Global) -> Completion {
        let mut command = raft_ctl_args::command();
        command.build();
        let client = context::Context::new(global.clone()).ok().map(|context| {
            let options = Options {
                timeout: PATIENCE,
                patient: false,
                consistency: Consistency::Stale,
                ..context.options()
            };
            RefCell::new(Client::with(options.with(&context.access)))
        });
        Completion { command, client }
    }

    /// What a word may become after the words before it.
    fn candidates(&self, before: &[&str], word: &str) -> Vec<String> {
        let mut command = &self.command;
        let mut arguments = 0;
        for earlier in before.iter().filter(|earlier| !earlier.starts_with('-')) {
            match command.find_subcommand(earlier) {
                Some(below) => command = below,
                None => arguments += 1,
            }
        }
        let names: Vec<String> = if word.starts_with('-') {
            let options = command.get_arguments().filter(|option| !option.is_hide_set());
            options.filter_map(|option| Some(format!("--{}", option.get_long()?))).collect()
        } else if command.has_subcommands() {
            command.get_subcommands().map(|below| below.get_name().to_owned()).collect()
        } else if WITH_KEYS.contains(&command.get_name())
            || WITH_KEY.contains(&command.get_name()) && arguments == 0
        {
            self.keys(word)
        } else {
            Vec::new()
        };
        names.into_iter().filter(|name| name.starts_with(word)).collect()
    }

    /// The first keys with this prefix that need no quotation marks.
    fn keys(&self, prefix: &str) -> Vec<String> {
        let Some(client) = &self.client else { return Vec::new() };
        let prefix = prefix.as_bytes();
        let scan = Scan { prefix, keys_only: true, limit: MAX_KEYS, ..Scan::ALL };
        let records = client.borrow_mut().scan(&scan).map(|seen| seen.answer.records);
        let keys = records.unwrap_or_default().into_iter();
        keys.filter_map(|record| String::from_utf8(record.key).ok())
            .filter(|key| shell_quoted(key.as_bytes()) == *key)
            .collect()
    }
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let typed = &line[..cursor];
        let start = typed.rfind([' ', '\t', '\n']).map_or(0, |space| space + 1);
        let before: Vec<&str> = typed[..start].split_whitespace().collect();
        Ok((start, self.candidates(&before, &typed[start..])))
    }
}

impl Validator for Completion {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(match is_complete(context.input()) {
            true => ValidationResult::Valid(None),
            false => ValidationResult::Incomplete,
        })
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}

impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use raft_ctl_args::Cli;

    use super::*;

    #[test]
    fn commands_and_options_are_completed() {
        // Nothing listens at this port.
        let cli = Cli::try_parse_from(["raft-ctl", "-e", "127.0.0.1:1", "health"]).unwrap();
        let completion = Completion::new(&cli.global);
        assert_eq!(completion.candidates(&[], "sna"), ["snapshot"]);
        assert_eq!(completion.candidates(&["snapshot"], "sa"), ["save"]);
        assert_eq!(completion.candidates(&["scan"], "--key"), ["--keys-only"]);
        assert_eq!(completion.candidates(&["scan", "--keys-only"], "--cons"), ["--consistency"]);
        assert!(completion.candidates(&["get"], "k").is_empty());
    }
}
