//! The report that a history check produces: violations, and checks that could not be decided.

use std::fmt;

use super::values::QuotedBytes;

/// The result of checking whether a correct store could have produced a history.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct CheckReport {
    /// The violations found, clearest first.
    pub violations: Vec<HistoryViolation>,
    /// The checks that would have taken too long to decide.
    pub undecided: Vec<UndecidedCheck>,
}

/// Behaviour that no correct store could have exhibited.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryViolation {
    /// The check that detected the violation.
    pub check: CheckKind,
    /// The affected key, if there is a single one.
    pub key: Option<Vec<u8>>,
    /// A description of the violation.
    pub message: String,
    /// The operations whose responses can't all be correct, formatted and in call order.
    pub operations: Vec<String>,
}

/// A check that was abandoned at its step limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UndecidedCheck {
    /// The abandoned check.
    pub check: CheckKind,
    /// The key that was checked.
    pub key: Vec<u8>,
    /// The number of steps that the check took.
    pub step_count: u64,
}

/// Identifies one of the history checks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CheckKind {
    /// Each response matches its request.
    ResponseShape,
    /// Calls with the same session sequence number took effect once.
    SequenceNumbers,
    /// A counter equals the sum of its increments.
    Sums,
    /// Every acknowledged write is reflected in the final state.
    FinalState,
    /// Executing the operations in the order of their log indexes explains all responses.
    Indexes,
    /// The operations on each key are linearizable.
    RealTime,
}

impl CheckReport {
    /// Whether every check was decided and found no violation.
    #[must_use]
    pub fn is_legal(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}

impl fmt::Display for CheckKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CheckKind::ResponseShape => "response shape",
            CheckKind::SequenceNumbers => "sequence numbers",
            CheckKind::Sums => "sums",
            CheckKind::FinalState => "final state",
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
        let UndecidedCheck { check, key, step_count } = self;
        write!(f, "{check}, key {}: not decided within {step_count} steps", QuotedBytes(key))
    }
}

impl fmt::Display for CheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_legal() {
            return f.write_str("the history is consistent with a correct store");
        }
        let violations = self.violations.iter().map(ToString::to_string);
        let undecided = self.undecided.iter().map(ToString::to_string);
        f.write_str(&violations.chain(undecided).collect::<Vec<_>>().join("\n"))
    }
}
