//! The error of a failed command: the cause, what happened to the data, and what to do next.

use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;

use clap::error::ErrorKind;
use serde::Serialize;

use crate::codes::Code;
use crate::exit::Exit;
use crate::output::{BAD, BOLD, VERSION, error_width, note, printable_json, styled, wrapped};

/// A failed command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CliError {
    code: Code,
    message: String,
    details: Vec<String>,
    hint: Option<String>,
    /// Whether nobody reads the output any more. Then nothing is printed, and the command counts as
    /// done.
    silent: bool,
}

/// The object that `--json` prints for a failed command.
#[derive(Serialize)]
struct Failure<'a> {
    v: u32,
    outcome: &'static str,
    exit: u8,
    error: ErrorObject<'a>,
}

#[derive(Serialize)]
struct ErrorObject<'a> {
    code: &'static str,
    message: &'a str,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    details: &'a [String],
    hint: Option<&'a str>,
    retry_safe: bool,
}

impl CliError {
    pub fn new(code: Code, message: impl Into<String>) -> CliError {
        CliError { code, message: message.into(), details: Vec::new(), hint: None, silent: false }
    }

    /// The command line is wrong.
    pub fn usage(message: impl Into<String>) -> CliError {
        CliError::new(Code::Usage, message)
    }

    /// The command line is wrong, as the parser describes it.
    pub fn command_line(error: &clap::Error) -> CliError {
        if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
            return CliError::usage("a command is missing").hint("--help lists the commands");
        }
        let text = error.render().to_string();
        // clap lists the arguments that it means on lines of their own, up to an empty line.
        let mut lines = text.lines().map(str::trim).take_while(|line| !line.is_empty());
        let first = lines.next().unwrap_or_default();
        let more = lines.collect::<Vec<_>>().join(", ");
        let message = format!("{} {more}", first.strip_prefix("error: ").unwrap_or(first));
        let made = CliError::usage(message.trim_end());
        match text.lines().find_map(|line| line.trim().strip_prefix("tip: ")) {
            Some(tip) => made.hint(tip),
            None => made,
        }
    }

    /// Something on this machine has failed.
    pub fn local(what: impl Display, error: impl Display) -> CliError {
        CliError::new(Code::LocalIo, format!("{what}: {error}"))
    }

    /// A file on this machine can't be read or written.
    pub fn file(path: &Path, doing: &str, error: &io::Error) -> CliError {
        CliError::local(format!("{} can't be {doing}", path.display()), error)
    }

    /// Standard output can't be written. If its reader has closed it, as `head` does, that is no
    /// failure.
    pub fn output(error: io::Error) -> CliError {
        let silent = error.kind() == io::ErrorKind::BrokenPipe;
        CliError { silent, ..CliError::local("standard output can't be written", error) }
            .hint("the command itself was carried out; only its answer is lost")
    }

    /// Adds what to do next, and what happened to the data.
    pub fn hint(mut self, hint: impl Into<String>) -> CliError {
        self.hint = Some(hint.into());
        self
    }

    /// Adds a line below the message.
    pub(crate) fn detail(mut self, detail: impl Into<String>) -> CliError {
        self.details.push(detail.into());
        self
    }

    pub fn details(mut self, details: impl IntoIterator<Item = String>) -> CliError {
        self.details.extend(details);
        self
    }

    /// Passes the message and the hint through `text`, and each detail through `detail`, which may drop it.
    pub fn rewritten(
        mut self,
        text: impl Fn(&str) -> String,
        detail: impl Fn(&str) -> Option<String>,
    ) -> CliError {
        self.message = text(&self.message);
        self.hint = self.hint.as_deref().map(text);
        self.details = self.details.iter().map(String::as_str).filter_map(detail).collect();
        self
    }

    pub fn code(&self) -> Code {
        self.code
    }

    pub fn exit(&self) -> Exit {
        if self.silent { Exit::Done } else { self.code.exit() }
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// The message and its details, as one line.
    pub(crate) fn summary(&self) -> String {
        match self.details.is_empty() {
            true => self.message.clone(),
            false => format!("{} ({})", self.message, self.details.join("; ")),
        }
    }

    /// Prints it on standard error for people and, with `json`, as one object on standard output
    /// for programs.
    pub fn report(&self, json: bool) {
        if self.silent {
            return;
        }
        let mut lines = vec![format!("{} {}", styled(BAD, "error:"), self.message)];
        lines.extend(self.details.iter().map(|detail| format!("  {detail}")));
        if let Some(hint) = &self.hint {
            lines.push(format!("  {} {hint}", styled(BOLD, "hint:")));
        }
        if let Some(width) = error_width() {
            lines.iter_mut().for_each(|line| *line = wrapped(line, 4, width));
        }
        note(&lines.join("\n"));
        if json {
            // If this can't be printed, the exit code still shows the failure.
            let _ = writeln!(io::stdout(), "{}", self.json());
        }
    }

    /// The object that `--json` prints.
    pub fn json(&self) -> String {
        let object = Failure {
            v: VERSION,
            outcome: self.code.outcome(),
            exit: self.exit().number(),
            error: ErrorObject {
                code: self.code.name(),
                message: &self.message,
                details: &self.details,
                hint: self.hint.as_deref(),
                retry_safe: self.code.retry_safe(),
            },
        };
        let json = serde_json::to_string(&object).expect("texts and numbers have a JSON form");
        printable_json(&json).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_has_the_documented_object() {
        let error = CliError::new(Code::NoLeader, "no leader: 1 of 3 voters answered")
            .hint("start raft on nodes 2 or 3");
        assert_eq!(
            error.json(),
            "{\"v\":1,\"outcome\":\"refused\",\"exit\":4,\"error\":{\"code\":\"no_leader\",\
             \"message\":\"no leader: 1 of 3 voters answered\",\
             \"hint\":\"start raft on nodes 2 or 3\",\"retry_safe\":true}}"
        );
    }

    #[test]
    fn help_that_stands_in_for_an_error_is_no_message() {
        let command = clap::Command::new("raft-ctl").about("Use it").arg_required_else_help(true);
        let error = command.try_get_matches_from(["raft-ctl"]).unwrap_err();
        assert_eq!(CliError::command_line(&error).message, "a command is missing");
    }

    #[test]
    fn a_reader_that_has_gone_is_no_failure() {
        let gone = CliError::output(io::Error::from(io::ErrorKind::BrokenPipe));
        assert!(gone.silent);
        assert_eq!(gone.exit(), Exit::Done);
        let full = CliError::output(io::Error::from(io::ErrorKind::StorageFull));
        assert_eq!(full.exit(), Exit::LocalIo);
    }
}
