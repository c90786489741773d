//! Finds values with quotation marks, variables, or comments at the end of the line. A shell or
//! another reader of such files would interpret them, but here they are part of the value.
//!
//! Most keys refuse them anyway. A path or a name may hold any character, so `"/var/lib/raft"`
//! would be a directory named `"` below the working directory. That is an error, unless the
//! cluster has begun with it: then its data lies there, or the other nodes know it by that name.

use std::path::Path;

use super::diagnostics::{self, Diagnostic, Diagnostics, Location, Severity};
use super::load::LoadedConfig;
use super::report::Origin;
use super::settings::{Config, NodeConfig, StorageClass};

const QUOTATION_MARKS: &[char] = &['"', '\'', '\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}'];

/// Characters without width, as text that is copied from a web page may have them.
const ZERO_WIDTH_CHARS: &[char] =
    &['\u{ad}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{200e}', '\u{200f}', '\u{2060}', '\u{feff}'];

/// A value that was probably not meant as it is written.
#[derive(Clone, Debug)]
pub(super) struct SuspiciousValue {
    pub(super) section: String,
    pub(super) key: &'static str,
    pub(super) location: Location,
    /// `Key = Value`, as it may be shown.
    pub(super) setting: String,
    pub(super) fix: &'static str,
}

/// What to do about a text that isn't meant as it is written.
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

/// The remedy as the end of another message, if there is one.
pub(super) fn hint_suffix(text: &str, origin: &Origin) -> String {
    suggest_fix(text, origin).map_or_else(String::new, |fix| format!("; {fix}"))
}

/// Whether there is something like `$HOME`, `${HOME}` or `$(hostname)`.
fn has_variable(text: &str) -> bool {
    let mut parts = text.split('$').skip(1);
    parts.any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c)))
}

/// Whether `#` or `;` follows white space. `disk #2` is a name.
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
    /// Checks the paths and names that were probably not meant as they are written, such as
    /// `"/var/lib/raft"` with its quotation marks or `$HOME/raft`. Call this before the node
    /// `starting_node` is started, or all nodes if it is `None`.
    ///
    /// Each of them is an error. It is only a warning if a node already has data with it
    /// (`has_data` says whether a directory has any), if it doesn't concern the node `starting_node`, if
    /// the nodes keep their data in memory, or if it is the name of a cluster that the node joins.
    ///
    /// A program that only wants to reach the cluster has no reason to call this.
    ///
    /// # Errors
    ///
    /// Those errors, and the warnings.
    pub fn check_start(
        mut self,
        starting_node: Option<&str>,
        is_joining: bool,
        has_data: impl Fn(&Path) -> bool,
    ) -> Result<LoadedConfig, Diagnostics> {
        let starting_node = starting_node.and_then(|name| self.config.node(name));
        let new_diagnostics = self.suspicious_values.iter().map(|value| {
            let affected = affected_nodes(&self.config, value);
            let is_in_use = self.config.cluster.storage_class == StorageClass::Memory
                || starting_node.is_some_and(|node| !affected.contains(&node))
                || (is_joining && value.key == "Name")
                || affected.iter().any(|node| has_data(&self.config.data_directory(node)));
            value.to_diagnostic(is_in_use)
        });
        let new_diagnostics: Vec<Diagnostic> = new_diagnostics.collect();
        self.warnings.extend(new_diagnostics);
        if self.warnings.iter().any(|diagnostic| diagnostic.severity == Severity::Error) {
            return Err(Diagnostics::new(self.warnings));
        }
        diagnostics::sort_by_location(&mut self.warnings);
        Ok(self)
    }
}

/// The nodes for which the value holds.
fn affected_nodes<'a>(config: &'a Config, value: &SuspiciousValue) -> Vec<&'a NodeConfig> {
    let is_affected = |node: &&NodeConfig| match value.section.strip_prefix("Node.") {
        Some(label) => node.label == label,
        None => value.key != "DataDirectory" || node.data_directory.is_none(),
    };
    config.nodes.iter().filter(is_affected).collect()
}

impl SuspiciousValue {
    fn to_diagnostic(&self, is_in_use: bool) -> Diagnostic {
        let SuspiciousValue { key, location, setting, fix, .. } = self;
        let (severity, message) = match (is_in_use, *key) {
            (false, _) => (Severity::Error, format!("{setting}: {fix}")),
            (true, "Name") => {
                let advice = "leave it as it is, since nodes of another name are refused";
                (
                    Severity::Warning,
                    format!("{setting}: all of this is the cluster's name; {advice}"),
                )
            }
            (true, _) => {
                let advice = "to correct it, stop the node and move the directory";
                (Severity::Warning, format!("{setting}: all of this is the path; {advice}"))
            }
        };
        Diagnostic { severity, place: location.clone(), message }
    }
}
