//! Finds values with quotation marks, variables, or comments at the end of the line. A shell or
//! another reader of such files would interpret them, but here they are part of the value.
//!
//! Most keys refuse them anyway. A path or a name may hold any character, so `"/var/lib/raft"`
//! would be a directory named `"` below the working directory. That is an error, unless the
//! cluster has begun with it: then its data lies there, or the other nodes know it by that name.

use std::path::Path;

use super::diagnostics::{self, Diagnostic, Diagnostics, Place, Severity};
use super::load::Loaded;
use super::report::Origin;
use super::settings::{Config, Node, StorageClass};

const QUOTATION_MARKS: &[char] = &['"', '\'', '\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}'];

/// Characters without width, as text that is copied from a web page may have them.
const INVISIBLE: &[char] =
    &['\u{ad}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{200e}', '\u{200f}', '\u{2060}', '\u{feff}'];

/// A value that was probably not meant as it is written.
#[derive(Clone, Debug)]
pub(super) struct Literal {
    pub(super) section: String,
    pub(super) key: &'static str,
    pub(super) place: Place,
    /// `Key = Value`, as it may be shown.
    pub(super) shown: String,
    pub(super) remedy: &'static str,
}

/// What to do about a text that isn't meant as it is written.
pub(super) fn remedy(text: &str, origin: &Origin) -> Option<&'static str> {
    if text.starts_with(QUOTATION_MARKS) {
        return Some("remove the quotation marks");
    }
    if names_a_variable(text) {
        return Some("variables aren't replaced here, so write the value out");
    }
    if text.contains("\\ ") {
        return Some("a space needs no backslash");
    }
    if text.contains(INVISIBLE) {
        return Some("there is an invisible character in it, so type it again");
    }
    // Nobody expects a comment in a flag.
    let may_have_comment = !matches!(origin, Origin::Flag(_) | Origin::Default);
    (may_have_comment && has_comment(text)).then_some("a comment needs a line of its own")
}

/// The remedy as the end of another message, if there is one.
pub(super) fn hint(text: &str, origin: &Origin) -> String {
    remedy(text, origin).map_or_else(String::new, |remedy| format!("; {remedy}"))
}

/// Whether there is something like `$HOME`, `${HOME}` or `$(hostname)`.
fn names_a_variable(text: &str) -> bool {
    let mut parts = text.split('$').skip(1);
    parts.any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c)))
}

/// Whether `#` or `;` follows white space. `disk #2` is a name.
fn has_comment(text: &str) -> bool {
    let mut before = ' ';
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        let is_number = letters.peek().is_some_and(char::is_ascii_digit);
        if before.is_whitespace() && (letter == ';' || letter == '#' && !is_number) {
            return true;
        }
        before = letter;
    }
    false
}

impl Loaded {
    /// Checks the paths and names that were probably not meant as they are written, such as
    /// `"/var/lib/raft"` with its quotation marks or `$HOME/raft`. Call this before the node
    /// `start` is started, or all nodes if it is `None`.
    ///
    /// Each of them is an error. It is only a warning if a node already has data with it
    /// (`holds_data` says whether a directory has any), if it doesn't concern the node `start`, if
    /// the nodes keep their data in memory, or if it is the name of a cluster that the node joins.
    ///
    /// A program that only wants to reach the cluster has no reason to call this.
    ///
    /// # Errors
    ///
    /// Those errors, and the warnings.
    pub fn check_start(
        mut self,
        start: Option<&str>,
        joins: bool,
        holds_data: impl Fn(&Path) -> bool,
    ) -> Result<Loaded, Diagnostics> {
        let start = start.and_then(|name| self.config.node(name));
        let findings = self.literals.iter().map(|literal| {
            let concerned = concerned(&self.config, literal);
            let is_in_use = self.config.cluster.storage_class == StorageClass::Memory
                || start.is_some_and(|node| !concerned.contains(&node))
                || (joins && literal.key == "Name")
                || concerned.iter().any(|node| holds_data(&self.config.data_directory(node)));
            literal.finding(is_in_use)
        });
        let findings: Vec<Diagnostic> = findings.collect();
        self.warnings.extend(findings);
        if self.warnings.iter().any(|finding| finding.severity == Severity::Error) {
            return Err(Diagnostics::new(self.warnings));
        }
        diagnostics::sort(&mut self.warnings);
        Ok(self)
    }
}

/// The nodes for which the value holds.
fn concerned<'a>(config: &'a Config, literal: &Literal) -> Vec<&'a Node> {
    let is_concerned = |node: &&Node| match literal.section.strip_prefix("Node.") {
        Some(label) => node.label == label,
        None => literal.key != "DataDirectory" || node.data_directory.is_none(),
    };
    config.nodes.iter().filter(is_concerned).collect()
}

impl Literal {
    fn finding(&self, is_in_use: bool) -> Diagnostic {
        let Literal { key, place, shown, remedy, .. } = self;
        let (severity, message) = match (is_in_use, *key) {
            (false, _) => (Severity::Error, format!("{shown}: {remedy}")),
            (true, "Name") => {
                let advice = "leave it as it is, since nodes of another name are refused";
                (Severity::Warning, format!("{shown}: all of this is the cluster's name; {advice}"))
            }
            (true, _) => {
                let advice = "to correct it, stop the node and move the directory";
                (Severity::Warning, format!("{shown}: all of this is the path; {advice}"))
            }
        };
        Diagnostic { severity, place: place.clone(), message }
    }
}
