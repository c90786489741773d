//! The error of a failed command: the cause, what happened to the data, and what to do next.

use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;

use clap::error::ErrorKind;
use raft_ops::config::Diagnostics;
use raft_ops::secrets;
use serde::Serialize;

use crate::codes::ErrorCode;
use crate::exit::Exit;
use crate::output::{
    BOLD, ERROR_STYLE, JSON_VERSION, print_note, sanitize_json, stderr_width, styled, wrap_text,
};

/// The error returned by a failed command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CliError {
    code: ErrorCode,
    message: String,
    details: Vec<String>,
    /// The locations of the configuration errors in `details`.
    locations: Vec<String>,
    hint: Option<String>,
    /// Whether the reader has closed standard output. In that case nothing is printed, and the
    /// command counts as successful.
    is_broken_pipe: bool,
}

/// The object that `--json` prints for a failed command.
#[derive(Serialize)]
struct ErrorEnvelope<'a> {
    /// The version of the JSON output format.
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
    pub fn new(code: ErrorCode, message: impl Into<String>) -> CliError {
        CliError {
            code,
            message: message.into(),
            details: Vec::new(),
            locations: Vec::new(),
            hint: None,
            is_broken_pipe: false,
        }
    }

    /// Creates an error for an invalid command line.
    pub fn usage(message: impl Into<String>) -> CliError {
        CliError::new(ErrorCode::Usage, message)
    }

    /// Converts a clap parse error into a usage error.
    pub fn from_clap(error: &clap::Error) -> CliError {
        if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
            return CliError::usage("a command is missing").hint("--help lists the commands");
        }
        let text = error.render().to_string();
        // clap lists the offending arguments on separate lines, followed by an empty line.
        let mut lines = text.lines().map(str::trim).take_while(|line| !line.is_empty());
        let first_line = lines.next().unwrap_or_default();
        let arguments = lines.collect::<Vec<_>>().join(", ");
        let message =
            format!("{} {arguments}", first_line.strip_prefix("error: ").unwrap_or(first_line));
        let usage_error = CliError::usage(message.trim_end());
        match text.lines().find_map(|line| line.trim().strip_prefix("tip: ")) {
            Some(tip) => usage_error.hint(tip),
            None => usage_error,
        }
    }

    /// Creates an error for a failed operation on the local host.
    pub fn local_io(context: impl Display, error: impl Display) -> CliError {
        CliError::new(ErrorCode::LocalIo, format!("{context}: {error}"))
    }

    /// Creates an error for a local file. `action` is a past participle, such as "read" or
    /// "written".
    pub fn file_io(path: &Path, action: &str, error: &io::Error) -> CliError {
        CliError::local_io(format!("{} can't be {action}", path.display()), error)
    }

    /// Creates an error for a failed write to standard output. A reader that closes the pipe, as
    /// `head` does, is not a failure.
    pub fn stdout_io(error: io::Error) -> CliError {
        let is_broken_pipe = error.kind() == io::ErrorKind::BrokenPipe;
        CliError { is_broken_pipe, ..CliError::local_io("standard output can't be written", error) }
            .hint("the command itself was executed; only its output is lost")
    }

    /// Sets the hint, which says what to do next and what happened to the data.
    pub fn hint(mut self, hint: impl Into<String>) -> CliError {
        self.hint = Some(hint.into());
        self
    }

    /// Adds a line below the message.
    pub fn detail(mut self, detail: impl Into<String>) -> CliError {
        self.details.push(detail.into());
        self
    }

    pub fn details(mut self, details: impl IntoIterator<Item = String>) -> CliError {
        self.details.extend(details);
        self
    }

    /// Adds the diagnostics of a configuration as details.
    pub(crate) fn diagnostics(mut self, errors: &Diagnostics) -> CliError {
        self.locations.extend(errors.error_locations().map(ToString::to_string));
        self.details(errors.format_list().lines().map(str::to_owned))
    }

    /// Maps the message and the hint with `map_message`. Replaces the details with one line for the
    /// location of each configuration error.
    pub fn map_text(
        mut self,
        map_message: impl Fn(&str) -> String,
        describe_location: impl Fn(&str) -> String,
    ) -> CliError {
        self.message = map_message(&self.message);
        self.hint = self.hint.as_deref().map(map_message);
        self.details = self.locations.iter().map(String::as_str).map(describe_location).collect();
        self
    }

    pub fn code(&self) -> ErrorCode {
        self.code
    }

    pub fn exit_code(&self) -> Exit {
        if self.is_broken_pipe { Exit::Success } else { self.code.exit_code() }
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// The message and its details, as one line.
    pub(crate) fn summary(&self) -> String {
        if self.details.is_empty() {
            self.message.clone()
        } else {
            format!("{} ({})", self.message, self.details.join("; "))
        }
    }

    /// The error without the secrets that it may quote.
    fn redacted(&self) -> CliError {
        // These quote arguments that may be anything. Other errors may quote a stored key, which can
        // look like a token.
        let quotes_arguments = matches!(
            self.code,
            ErrorCode::Usage
                | ErrorCode::Configuration
                | ErrorCode::LocalIo
                | ErrorCode::BadPermissions
        );
        let redact = |text: &String| {
            if quotes_arguments { secrets::redact(text) } else { secrets::redact_urls(text).into() }
        };
        CliError {
            message: redact(&self.message),
            details: self.details.iter().map(redact).collect(),
            hint: self.hint.as_ref().map(redact),
            ..self.clone()
        }
    }

    /// Prints the error to standard error. If `json` is set, also prints it to standard output as a
    /// JSON object.
    pub fn report(&self, json: bool) {
        if self.is_broken_pipe {
            return;
        }
        let CliError { message, details, hint, .. } = self.redacted();
        let mut lines = vec![format!("{} {message}", styled(ERROR_STYLE, "error:"))];
        lines.extend(details.iter().map(|detail| format!("  {detail}")));
        if let Some(hint) = hint {
            lines.push(format!("  {} {hint}", styled(BOLD, "hint:")));
        }
        if let Some(width) = stderr_width() {
            lines.iter_mut().for_each(|line| *line = wrap_text(line, 4, width));
        }
        print_note(&lines.join("\n"));
        if json {
            // If this can't be printed, the exit code still shows the failure.
            let _ = writeln!(io::stdout(), "{}", self.to_json());
        }
    }

    /// The object that `--json` prints.
    pub fn to_json(&self) -> String {
        let CliError { message, details, hint, .. } = self.redacted();
        let envelope = ErrorEnvelope {
            v: JSON_VERSION,
            outcome: self.code.outcome(),
            exit: self.exit_code().code(),
            error: ErrorObject {
                code: self.code.name(),
                message: &message,
                details: &details,
                hint: hint.as_deref(),
                retry_safe: self.code.is_retry_safe(),
            },
        };
        let json = serde_json::to_string(&envelope).expect("strings and numbers always serialize");
        sanitize_json(&json).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_json_has_documented_format() {
        let error = CliError::new(ErrorCode::NoLeader, "no leader: 1 of 3 voters responded")
            .hint("start raft on nodes 2 or 3");
        assert_eq!(
            error.to_json(),
            "{\"v\":1,\"outcome\":\"refused\",\"exit\":4,\"error\":{\"code\":\"no_leader\",\
             \"message\":\"no leader: 1 of 3 voters responded\",\
             \"hint\":\"start raft on nodes 2 or 3\",\"retry_safe\":true}}"
        );
    }

    #[test]
    fn missing_command_is_reported_without_help_text() {
        let command = clap::Command::new("raft-ctl").about("Use it").arg_required_else_help(true);
        let error = command.try_get_matches_from(["raft-ctl"]).unwrap_err();
        assert_eq!(CliError::from_clap(&error).message, "a command is missing");
    }

    #[test]
    fn broken_pipe_is_not_a_failure() {
        let broken_pipe = CliError::stdout_io(io::Error::from(io::ErrorKind::BrokenPipe));
        assert!(broken_pipe.is_broken_pipe);
        assert_eq!(broken_pipe.exit_code(), Exit::Success);
        let disk_full = CliError::stdout_io(io::Error::from(io::ErrorKind::StorageFull));
        assert_eq!(disk_full.exit_code(), Exit::LocalIo);
    }
}
