//! Collects configuration errors and warnings, and tracks which keys have an invalid value.

use std::collections::{BTreeMap, BTreeSet};

use super::diagnostics::{self, Diagnostic, Diagnostics, Location, Severity};
use super::ini::Position;

/// Where a value comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// The key isn't set, so it has its default.
    Default,
    /// A position in the file.
    File(Position),
    /// An environment variable, by name.
    Environment(String),
    /// A flag, as it would be typed.
    Flag(String),
}

/// Where each value comes from, by section and key. Keys that are missing here have their default.
pub(super) type Origins = BTreeMap<(String, &'static str), Origin>;

/// The errors and warnings collected while loading a configuration.
pub(super) struct DiagnosticReport<'a> {
    file: &'a str,
    lines: Vec<String>,
    diagnostics: Vec<Diagnostic>,
    invalid_keys: BTreeSet<(String, &'static str)>,
}

impl<'a> DiagnosticReport<'a> {
    pub(super) fn new(file: &'a str, lines: Vec<String>) -> DiagnosticReport<'a> {
        DiagnosticReport { file, lines, diagnostics: Vec::new(), invalid_keys: BTreeSet::new() }
    }

    pub(super) fn file(&self) -> &str {
        self.file
    }

    pub(super) fn error(&mut self, origin: &Origin, message: String) {
        let place = self.location(origin);
        self.diagnostics.push(Diagnostic { severity: Severity::Error, place, message });
    }

    pub(super) fn error_at(&mut self, position: Position, message: String) {
        self.error(&Origin::File(position), message);
    }

    pub(super) fn warning(&mut self, origin: &Origin, message: String) {
        let place = self.location(origin);
        self.diagnostics.push(Diagnostic { severity: Severity::Warning, place, message });
    }

    /// Marks the key's value as invalid, so that later checks skip it.
    pub(super) fn mark_invalid(&mut self, section: &str, key: &'static str) {
        self.invalid_keys.insert((section.to_owned(), key));
    }

    pub(super) fn is_invalid(&self, section: &str, key: &'static str) -> bool {
        self.invalid_keys.contains(&(section.to_owned(), key))
    }

    /// Returns the warnings, or fails with all diagnostics if there are errors.
    pub(super) fn finish(self) -> Result<Vec<Diagnostic>, Diagnostics> {
        let mut collected = self.diagnostics;
        if collected.iter().any(|diagnostic| diagnostic.severity == Severity::Error) {
            return Err(Diagnostics::new(collected));
        }
        diagnostics::sort_by_location(&mut collected);
        Ok(collected)
    }

    pub(super) fn location(&self, origin: &Origin) -> Location {
        match origin {
            Origin::Default => Location::File { file: self.file.to_owned() },
            Origin::File(position) => Location::Line {
                file: self.file.to_owned(),
                line: position.line,
                column: position.column,
                text: self.line_text(position.line).to_owned(),
            },
            Origin::Environment(name) => Location::Environment { name: name.clone() },
            Origin::Flag(text) => Location::Flag { text: text.clone() },
        }
    }

    fn line_text(&self, line_number: u32) -> &str {
        let index = usize::try_from(line_number).unwrap_or(usize::MAX).wrapping_sub(1);
        self.lines.get(index).map_or("", String::as_str)
    }
}
