//! The result of the checks.

use std::fmt;

use super::values::QuotedBytes;

/// Whether a correct store could have given a history.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct CheckReport {
    /// What no correct store could have done, the clearest first.
    pub violations: Vec<HistoryViolation>,
    /// What would have taken too long to decide.
    pub undecided: Vec<UndecidedCheck>,
}

/// Something that no correct store could have done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryViolation {
    /// Which check found it.
    pub check: CheckKind,
    /// The key, if the finding is about one.
    pub key: Option<Vec<u8>>,
    /// What is wrong.
    pub message: String,
    /// The operations that can't all have these answers, in the order of their calls.
    pub operations: Vec<String>,
}

/// A check that was given up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UndecidedCheck {
    /// The check that was given up.
    pub check: CheckKind,
    /// The key that was checked.
    pub key: Vec<u8>,
    /// How many steps the check had taken.
    pub steps: u64,
}

/// One of the checks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CheckKind {
    /// Each answer belongs to its request.
    ResponseShape,
    /// Calls with the same number took effect once.
    SequenceNumbers,
    /// A counter is the sum of all additions.
    Sums,
    /// Everything that was acknowledged exists at the end.
    FinalState,
    /// The order of the indexes explains all answers.
    Indexes,
    /// Some order explains all answers about a key.
    RealTime,
}

impl CheckReport {
    /// Whether nothing is wrong, and everything could be decided.
    #[must_use]
    pub fn is_legal(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}

impl fmt::Display for CheckKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CheckKind::ResponseShape => "form",
            CheckKind::SequenceNumbers => "numbers",
            CheckKind::Sums => "sums",
            CheckKind::FinalState => "contents",
            CheckKind::Indexes => "indexes",
            CheckKind::RealTime => "real time",
        })
    }
}

impl fmt::Display for HistoryViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.check)?;
        if let Some(key) = &self.key {
            write!(f, ", key {}", QuotedBytes(key))?;
        }
        write!(f, ": {}", self.message)?;
        for line in &self.operations {
            write!(f, "\n  {line}")?;
        }
        Ok(())
    }
}

impl fmt::Display for UndecidedCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UndecidedCheck { check, key, steps } = self;
        write!(f, "{check}, key {}: not decided within {steps} steps", QuotedBytes(key))
    }
}

impl fmt::Display for CheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_legal() {
            return f.write_str("the history is one of a correct store");
        }
        let violations = self.violations.iter().map(ToString::to_string);
        let undecided = self.undecided.iter().map(ToString::to_string);
        f.write_str(&violations.chain(undecided).collect::<Vec<_>>().join("\n"))
    }
}
