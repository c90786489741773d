//! Detects values that contain quotation marks, variables or trailing comments. A shell or another
//! INI parser would interpret these, but raft.ini takes them literally.
//!
//! Most keys reject such values anyway. But a path or name may contain any character, so
//! `"/var/lib/raft"` would be inside a directory named `"` in the working directory. That is an
//! error, unless the cluster already uses the value: then its data is at that path, or the other
//! nodes know it by that name.

use std::path::Path;

use super::diagnostics::{self, Diagnostic, Diagnostics, Location, Severity};
use super::load::LoadedConfig;
use super::report::Origin;
use super::settings::{Config, NodeConfig, StorageClass};

const QUOTATION_MARKS: &[char] = &['"', '\'', '\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}'];

/// Zero-width characters, which text copied from a web page may contain.
const ZERO_WIDTH_CHARS: &[char] =
    &['\u{ad}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{200e}', '\u{200f}', '\u{2060}', '\u{feff}'];

/// A value that was probably not meant literally.
#[derive(Clone, Debug)]
pub(super) struct SuspiciousValue {
    pub(super) section: String,
    pub(super) key: &'static str,
    pub(super) location: Location,
    /// `Key = Value`, sanitized for display.
    pub(super) setting: String,
    pub(super) suggested_fix: &'static str,
}

/// Returns a suggested fix if `text` was probably not meant literally.
pub(super) fn suggest_fix(text: &str, origin: &Origin) -> Option<&'static str> {
    if text.starts_with(QUOTATION_MARKS) {
        return Some("remove the quotation marks");
    }
    if has_variable(text) {
        return Some("variables aren't replaced here, so write the value out");
    }
    if text.contains("\\ ") {
        return Some("a space needs no backslash");
    }
    if text.contains(ZERO_WIDTH_CHARS) {
        return Some("there is an invisible character in it, so type it again");
    }
    // Nobody expects a comment in a flag.
    let may_have_comment = !matches!(origin, Origin::Flag(_) | Origin::Default);
    (may_have_comment && has_comment(text)).then_some("a comment needs a line of its own")
}

/// Formats the suggested fix, if any, for appending to another message.
pub(super) fn hint_suffix(text: &str, origin: &Origin) -> String {
    suggest_fix(text, origin).map_or_else(String::new, |fix| format!("; {fix}"))
}

/// Whether `text` contains something like `$HOME`, `${HOME}` or `$(hostname)`.
fn has_variable(text: &str) -> bool {
    let mut parts = text.split('$').skip(1);
    parts.any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c)))
}

/// Whether `#` or `;` follows whitespace. `#` before a digit, as in `disk #2`, isn't a comment.
fn has_comment(text: &str) -> bool {
    let mut previous = ' ';
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let next_is_digit = chars.peek().is_some_and(char::is_ascii_digit);
        if previous.is_whitespace() && (c == ';' || c == '#' && !next_is_digit) {
            return true;
        }
        previous = c;
    }
    false
}

impl LoadedConfig {
    /// Checks for paths and names that were probably not meant literally, such as `"/var/lib/raft"`
    /// with its quotation marks, or `$HOME/raft`. Call this before starting `starting_node`, or all
    /// nodes if it is `None`.
    ///
    /// Each such value is an error, but only a warning if:
    ///
    /// - an affected node already has data (`has_data` reports whether a directory has any),
    /// - the value doesn't affect `starting_node`,
    /// - the nodes keep their data in memory, or
    /// - the value is the name of a cluster that the node is joining.
    ///
    /// This also warns if `MaxMemory` exceeds the host's or cgroup's memory.
    ///
    /// Clients of the cluster don't need to call this.
    ///
    /// # Errors
    ///
    /// Returns the errors, together with all warnings.
    pub fn check_start(
        mut self,
        starting_node: Option<&str>,
        is_joining: bool,
        has_data: impl Fn(&Path) -> bool,
    ) -> Result<LoadedConfig, Diagnostics> {
        let starting_node = starting_node.and_then(|name| self.config.node(name));
        let new_diagnostics = self.suspicious_values.iter().map(|value| {
            let affected = affected_nodes(&self.config, value);
            let is_tolerated = self.config.cluster.storage_class == StorageClass::Memory
                || starting_node.is_some_and(|node| !affected.contains(&node))
                || (is_joining && value.key == "Name")
                || affected.iter().any(|node| has_data(&self.config.data_directory(node)));
            value.to_diagnostic(is_tolerated)
        });
        let new_diagnostics: Vec<Diagnostic> = new_diagnostics.collect();
        self.warnings.extend(new_diagnostics);
        self.warnings.extend(self.host_memory_warning());
        if self.warnings.iter().any(|diagnostic| diagnostic.severity == Severity::Error) {
            return Err(Diagnostics::new(self.warnings));
        }
        diagnostics::sort_by_location(&mut self.warnings);
        Ok(self)
    }
}

/// Returns the nodes to which the value applies.
fn affected_nodes<'a>(config: &'a Config, value: &SuspiciousValue) -> Vec<&'a NodeConfig> {
    let is_affected = |node: &&NodeConfig| match value.section.strip_prefix("Node.") {
        Some(label) => node.label == label,
        // The cluster's `DataDirectory` doesn't apply to a node that has its own.
        None => value.key != "DataDirectory" || node.data_directory.is_none(),
    };
    config.nodes.iter().filter(is_affected).collect()
}

impl SuspiciousValue {
    /// Returns a warning if the value is tolerated, and an error otherwise.
    fn to_diagnostic(&self, is_tolerated: bool) -> Diagnostic {
        let SuspiciousValue { key, location, setting, suggested_fix, .. } = self;
        let (severity, message) = match (is_tolerated, *key) {
            (false, _) => (Severity::Error, format!("{setting}: {suggested_fix}")),
            (true, "Name") => {
                let advice =
                    "leave it as it is, since nodes with another cluster name are rejected";
                (
                    Severity::Warning,
                    format!(
                        "{setting}: the value is taken literally as the cluster name; {advice}"
                    ),
                )
            }
            (true, _) => {
                let advice = "to correct it, stop the node and move the directory";
                (
                    Severity::Warning,
                    format!("{setting}: the value is taken literally as the path; {advice}"),
                )
            }
        };
        Diagnostic { severity, place: location.clone(), message }
    }
}
