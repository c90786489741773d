//! The exit codes.

use std::process::ExitCode;

/// The exit codes. Scripts rely on them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// Done.
    Done,
    /// A negative answer: no such key, not swapped, unhealthy, states differ.
    Negative,
    /// The command line or the configuration is wrong.
    Usage,
    /// No node could be reached.
    CannotConnect,
    /// Not done, nothing written; try again.
    NotDone,
    /// Unknown whether it was done.
    Unknown,
    /// Refused by a guard that protects the data.
    Guard,
    /// Data is corrupt.
    Corrupt,
    /// Reading or writing on this machine failed.
    LocalIo,
    /// The exit code of the command that was run.
    Of(u8),
}

impl Exit {
    pub const fn number(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Negative => 1,
            Exit::Usage => 2,
            Exit::CannotConnect => 3,
            Exit::NotDone => 4,
            Exit::Unknown => 5,
            Exit::Guard => 6,
            Exit::Corrupt => 7,
            Exit::LocalIo => 8,
            Exit::Of(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.number())
    }
}
