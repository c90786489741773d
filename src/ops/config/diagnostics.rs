//! Configuration errors and warnings, each with its source location.

use std::fmt;
use std::io;

use crate::secrets::{self, REDACTED};

/// The severity of a diagnostic, which decides whether a node can still start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Severity {
    /// The configuration can't be used.
    Error,
    /// The configuration can be used, but probably isn't what was meant.
    Warning,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Severity::Error => "error",
            Severity::Warning => "warning",
        })
    }
}

/// The source location that a diagnostic refers to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Location {
    /// The file as a whole.
    File {
        /// The file name, as the caller passed it.
        file: String,
    },
    /// A position in the file.
    Line {
        /// The file name, as the caller passed it.
        file: String,
        /// The 1-based line number.
        line: u32,
        /// The 1-based column, in characters.
        column: u32,
        /// The text of the line, without the line ending.
        text: String,
    },
    /// An environment variable.
    Environment {
        /// The variable's name.
        name: String,
    },
    /// A command line flag.
    Flag {
        /// The flag with its value, as it would be typed.
        text: String,
    },
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::File { file } => write!(f, "{}", sanitize(file)),
            Location::Line { file, line, column, .. } => {
                write!(f, "{}:{line}:{column}", sanitize(file))
            }
            Location::Environment { name } => write!(f, "environment {}", sanitize(name)),
            Location::Flag { text } => write!(f, "{}", sanitize(text)),
        }
    }
}

/// One error or warning.
///
/// Its `Display` output has the location, the key, the value and the allowed values. If the cause
/// is in the file, it also quotes the line:
///
/// ```text
/// raft.ini:31:8: error: Port = 99999: must be 1..65535
///    31 | Port = 99999
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnostic {
    /// Whether it prevents the node from starting.
    pub severity: Severity,
    /// The location of the cause.
    #[doc(alias = "location")]
    pub place: Location,
    /// A one-line description of the problem and the allowed values.
    pub message: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.place, self.severity, self.message)?;
        if let Location::Line { line, text, .. } = &self.place {
            write!(f, "\n{line:>5} | {}", sanitize(text))?;
        }
        Ok(())
    }
}

/// The error for an invalid configuration: all errors, together with the warnings.
///
/// Its `Display` output lists the diagnostics in file order, then those for the environment and the
/// flags, and ends with the error count.
#[derive(Debug)]
pub struct Diagnostics {
    diagnostics: Vec<Diagnostic>,
    cause: Option<io::Error>,
}

impl Diagnostics {
    /// Returns the diagnostics, sorted by location.
    #[must_use]
    pub fn as_slice(&self) -> &[Diagnostic] {
        &self.diagnostics
    }

    /// Returns the number of errors.
    #[must_use]
    pub fn error_count(&self) -> usize {
        self.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).count()
    }

    /// Formats the diagnostics without the final error count.
    #[must_use]
    pub fn format_list(&self) -> String {
        let mut lines: Vec<String> = self.listed().map(Diagnostic::to_string).collect();
        if self.diagnostics.len() > MAX_LISTED_DIAGNOSTICS {
            lines.push(format!("... and {} more", self.diagnostics.len() - MAX_LISTED_DIAGNOSTICS));
        }
        lines.join("\n")
    }

    /// Returns the locations of the errors that [`format_list`](Self::format_list) shows.
    #[doc(hidden)]
    pub fn error_locations(&self) -> impl Iterator<Item = &Location> {
        let errors = self.listed().filter(|diagnostic| diagnostic.severity == Severity::Error);
        errors.map(|error| &error.place)
    }

    fn listed(&self) -> impl Iterator<Item = &Diagnostic> {
        self.diagnostics.iter().take(MAX_LISTED_DIAGNOSTICS)
    }

    pub(super) fn new(mut diagnostics: Vec<Diagnostic>) -> Diagnostics {
        sort_by_location(&mut diagnostics);
        Diagnostics { diagnostics, cause: None }
    }

    pub(super) fn unreadable(file: &str, message: String, cause: Option<io::Error>) -> Diagnostics {
        let place = Location::File { file: file.to_owned() };
        let diagnostics = vec![Diagnostic { severity: Severity::Error, place, message }];
        Diagnostics { diagnostics, cause }
    }
}

/// The maximum number of diagnostics to display. A file with more isn't a raft.ini.
const MAX_LISTED_DIAGNOSTICS: usize = 100;

impl fmt::Display for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.error_count();
        let noun = if count == 1 { "error" } else { "errors" };
        write!(f, "{}\n{count} {noun}; nothing was started", self.format_list())
    }
}

impl std::error::Error for Diagnostics {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.cause.as_ref().map(|cause| cause as _)
    }
}

/// Sorts the diagnostics of the file by line and column, followed by those of the environment and
/// then those of the flags. The sort is stable.
pub(super) fn sort_by_location(diagnostics: &mut [Diagnostic]) {
    let sort_key = |location: &Location| match location {
        Location::File { .. } => (0, 0, 0),
        Location::Line { line, column, .. } => (1, *line, *column),
        Location::Environment { .. } => (2, 0, 0),
        Location::Flag { .. } => (3, 0, 0),
    };
    diagnostics.sort_by_key(|diagnostic| sort_key(&diagnostic.place));
}

/// The maximum length of untrusted text in a message.
const MAX_TEXT_CHARS: usize = 200;

/// Makes untrusted text safe to print: escapes control characters, which could send commands to the
/// terminal, redacts secrets, and truncates long text.
pub(super) fn sanitize(text: &str) -> String {
    let text = match text.split_once(['=', ':']) {
        // No key takes a password, but a user may try one.
        Some((name, _)) if secrets::names_secret(name) => format!("{name}= {REDACTED}"),
        // This is the syntax of redis.conf.
        _ => match text.trim_start().split_once(char::is_whitespace) {
            Some((name, _)) if secrets::names_secret(name) => format!("{name} {REDACTED}"),
            _ => secrets::redact_with_base64(text),
        },
    };
    let mut sanitized = String::new();
    for (index, character) in text.chars().enumerate() {
        if index == MAX_TEXT_CHARS {
            sanitized.push_str("...");
            break;
        }
        match character {
            '\t' => sanitized.push('\t'),
            _ if character.is_control() => sanitized.extend(character.escape_default()),
            _ => sanitized.push(character),
        }
    }
    sanitized
}
