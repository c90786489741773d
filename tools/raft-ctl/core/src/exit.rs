//! The exit codes of `raft-ctl`.

use std::process::ExitCode;

/// An exit code of `raft-ctl`. Scripts rely on the numeric values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// The command succeeded.
    Success,
    /// A negative result: no such key, not swapped, unhealthy, or states differ.
    NegativeResult,
    /// The command line or the configuration is invalid.
    Usage,
    /// No node could be reached.
    CannotConnect,
    /// The request failed without writing anything, and can be retried.
    TemporaryFailure,
    /// The request may or may not have taken effect.
    UnknownOutcome,
    /// The request was rejected by a safety check that protects the data.
    SafetyCheck,
    /// Data is corrupt.
    Corrupt,
    /// I/O on the local host failed.
    LocalIo,
    /// Any other code, such as that of a child process.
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
