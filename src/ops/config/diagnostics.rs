//! Errors and warnings about a configuration, each with its place.

use std::fmt;
use std::io;

/// Whether a node can still start.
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

/// What a finding is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Location {
    /// The file as a whole.
    File {
        /// Its name, as it was given.
        file: String,
    },
    /// A place in the file.
    Line {
        /// Its name, as it was given.
        file: String,
        /// The line, from 1.
        line: u32,
        /// The column in characters, from 1.
        column: u32,
        /// The line itself, without its end.
        text: String,
    },
    /// An environment variable.
    Environment {
        /// Its name.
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
/// Its text names the place, the key, the value and what is allowed. If the cause is in the file,
/// the text shows the line too:
///
/// ```text
/// raft.ini:31:8: error: Port = 99999: must be 1..65535
///    31 | Port = 99999
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnostic {
    /// Whether it prevents the node from starting.
    pub severity: Severity,
    /// Where the cause is.
    pub place: Location,
    /// What was found and what is allowed, in one line.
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

/// Why a configuration can't be used: all errors, together with the warnings.
///
/// Its text lists the findings in the order of the file, then those about the environment and the
/// flags, and ends with the number of errors.
#[derive(Debug)]
pub struct Diagnostics {
    diagnostics: Vec<Diagnostic>,
    cause: Option<io::Error>,
}

impl Diagnostics {
    /// The findings, sorted by place.
    #[must_use]
    pub fn as_slice(&self) -> &[Diagnostic] {
        &self.diagnostics
    }

    /// How many of the findings are errors.
    #[must_use]
    pub fn error_count(&self) -> usize {
        self.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).count()
    }

    /// The findings as text, without the final line with the number of errors.
    #[must_use]
    pub fn format_list(&self) -> String {
        let mut lines: Vec<String> =
            self.diagnostics.iter().take(MAX_DISPLAYED).map(Diagnostic::to_string).collect();
        if self.diagnostics.len() > MAX_DISPLAYED {
            lines.push(format!("... and {} more", self.diagnostics.len() - MAX_DISPLAYED));
        }
        lines.join("\n")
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

/// The most findings that are shown: a file with more of them isn't a raft.ini.
const MAX_DISPLAYED: usize = 100;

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

/// Sorts by place. Findings about the same place keep their order.
pub(super) fn sort_by_location(diagnostics: &mut [Diagnostic]) {
    let rank = |location: &Location| match location {
        Location::File { .. } => (0, 0, 0),
        Location::Line { line, column, .. } => (1, *line, *column),
        Location::Environment { .. } => (2, 0, 0),
        Location::Flag { .. } => (3, 0, 0),
    };
    diagnostics.sort_by_key(|diagnostic| rank(&diagnostic.place));
}

/// The most characters that a message shows of a text from outside.
const MAX_TEXT_CHARS: usize = 200;

/// Makes text from outside safe to print: it escapes control characters, which could send commands
/// to the terminal, and cuts long texts.
pub(super) fn sanitize(text: &str) -> String {
    let mut sanitized = String::new();
    for (count, character) in text.chars().enumerate() {
        if count == MAX_TEXT_CHARS {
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
