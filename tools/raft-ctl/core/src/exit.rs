//! The exit codes.

use std::process::ExitCode;

/// The exit codes. Scripts rely on them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// Done.
    Success,
    /// A negative answer: no such key, not swapped, unhealthy, states differ.
    NegativeResult,
    /// The command line or the configuration is wrong.
    Usage,
    /// No node could be reached.
    CannotConnect,
    /// Not done, nothing written; try again.
    TemporaryFailure,
    /// Unknown whether it was done.
    UnknownOutcome,
    /// Refused by a guard that protects the data.
    SafetyCheck,
    /// Data is corrupt.
    Corrupt,
    /// Reading or writing on this machine failed.
    LocalIo,
    /// The exit code of the command that was run.
    Custom(u8),
}

impl Exit {
    pub const fn code(self) -> u8 {
        match self {
            Exit::Success => 0,
            Exit::NegativeResult => 1,
            Exit::Usage => 2,
            Exit::CannotConnect => 3,
            Exit::TemporaryFailure => 4,
            Exit::UnknownOutcome => 5,
            Exit::SafetyCheck => 6,
            Exit::Corrupt => 7,
            Exit::LocalIo => 8,
            Exit::Custom(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.code())
    }
}
