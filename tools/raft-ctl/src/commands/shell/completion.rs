//! Tab completion of commands, options and keys at the prompt.

use std::cell::RefCell;
use std::time::Duration;

use clap::Command;
use raft_client::{Client, Options};
use raft_ctl_args::GlobalArgs;
use raft_ctl_core::context;
use raft_ctl_core::output::shell_quote;
use raft_state::kv::Scan;
use raft_wire::Consistency;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper};

use super::splitter::is_complete;

/// The commands whose arguments are all keys.
const MULTI_KEY_COMMANDS: &[&str] = &["get", "del", "delete"];
/// The commands whose first argument is a key.
const SINGLE_KEY_COMMANDS: &[&str] =
    &["put", "set", "cas", "incr", "increment", "ttl", "scan", "export", "du", "history"];

/// The timeout of the scan that completes a key.
const SCAN_TIMEOUT: Duration = Duration::from_millis(500);

const MAX_KEY_CANDIDATES: u32 = 100;

/// The rustyline helper. It completes words, and continues a command with an unclosed quote on the
/// next line.
pub(super) struct PromptHelper {
    command: Command,
    /// Reads keys. `None` if the options name no nodes.
    client: Option<RefCell<Client>>,
}

impl PromptHelper {
    pub(super) fn new(global: &GlobalArgs) -> PromptHelper {
        let mut command = raft_ctl_args::command();
        command.build();
        let client = context::Context::new(global.clone()).ok().map(|context| {
            let options = Options {
                timeout: SCAN_TIMEOUT,
                patient: false,
                consistency: Consistency::Stale,
                ..context.client_options()
            };
            RefCell::new(Client::from_setup(options.with_auth(&context.auth)))
        });
        PromptHelper { command, client }
    }

    /// Returns the completions of `word`, given the words that precede it.
    fn candidates(&self, preceding: &[&str], word: &str) -> Vec<String> {
        let mut command = &self.command;
        let mut positional_count = 0;
        for arg in preceding.iter().filter(|arg| !arg.starts_with('-')) {
            match command.find_subcommand(arg.to_ascii_lowercase()) {
                Some(subcommand) => command = subcommand,
                None => positional_count += 1,
            }
        }
        let names: Vec<String> = if word.starts_with('-') {
            let options = command.get_arguments().filter(|option| !option.is_hide_set());
            options.filter_map(|option| Some(format!("--{}", option.get_long()?))).collect()
        } else if command.has_subcommands() {
            command.get_subcommands().map(|subcommand| subcommand.get_name().to_owned()).collect()
        } else if MULTI_KEY_COMMANDS.contains(&command.get_name())
            || SINGLE_KEY_COMMANDS.contains(&command.get_name()) && positional_count == 0
        {
            self.scan_keys(word)
        } else {
            Vec::new()
        };
        names.into_iter().filter(|name| name.starts_with(word)).collect()
    }

    /// Returns the first keys with this prefix, except those that would need quoting.
    fn scan_keys(&self, prefix: &str) -> Vec<String> {
        let Some(client) = &self.client else { return Vec::new() };
        let prefix = prefix.as_bytes();
        let scan = Scan { prefix, keys_only: true, limit: MAX_KEY_CANDIDATES, ..Scan::ALL };
        let records = client.borrow_mut().scan(&scan).map(|response| response.answer.records);
        let keys = records.unwrap_or_default().into_iter();
        keys.filter_map(|record| String::from_utf8(record.key).ok())
            .filter(|key| shell_quote(key.as_bytes()) == *key)
            .collect()
    }
}

impl Completer for PromptHelper {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let typed = &line[..cursor];
        let start = typed.rfind([' ', '\t', '\n']).map_or(0, |space| space + 1);
        let preceding: Vec<&str> = typed[..start].split_whitespace().collect();
        Ok((start, self.candidates(&preceding, &typed[start..])))
    }
}

impl Validator for PromptHelper {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(if is_complete(context.input()) {
            ValidationResult::Valid(None)
        } else {
            ValidationResult::Incomplete
        })
    }
}

impl Hinter for PromptHelper {
    type Hint = String;
}

impl Highlighter for PromptHelper {}

impl Helper for PromptHelper {}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use raft_ctl_args::Cli;

    use super::*;

    #[test]
    fn commands_and_options_are_completed() {
        // Nothing listens at this port.
        let cli = Cli::try_parse_from(["raft-ctl", "-e", "127.0.0.1:1", "health"]).unwrap();
        let helper = PromptHelper::new(&cli.global);
        assert_eq!(helper.candidates(&[], "sna"), ["snapshot"]);
        assert_eq!(helper.candidates(&["snapshot"], "sa"), ["save"]);
        assert_eq!(helper.candidates(&["scan"], "--key"), ["--keys-only"]);
        assert_eq!(helper.candidates(&["scan", "--keys-only"], "--cons"), ["--consistency"]);
        assert!(helper.candidates(&["get"], "k").is_empty());
    }
}
