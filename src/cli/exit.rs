//! The exit codes of `raft` and their meanings.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use raft_ops::daemon::exit::BUG;
pub(crate) use raft_ops::daemon::exit::{CLEAN, CONFIGURATION, UNAVAILABLE, USAGE};

pub(crate) const DESCRIPTIONS: [(u8, &str); 13] = [
    (CLEAN, "shut down cleanly"),
    (USAGE, "the command line is wrong"),
    (6, "refused: wiped, copied, restored, removed, or another node's directory"),
    (65, "the data is corrupt"),
    (70, "the node's state differs from that of the others"),
    (71, "the state was damaged in memory"),
    (74, "a file operation failed, or the disk is too full to start"),
    (UNAVAILABLE, "directory or port in use, a resource refused, or a restart needed"),
    (76, "the disk didn't respond for too long"),
    (CONFIGURATION, "the configuration is wrong, or the data needs another version or user"),
    (130, "stopped at once by a second SIGINT"),
    (BUG, "a bug"),
    (143, "stopped at once by a second SIGTERM"),
];

pub(crate) fn code_description(code: u8) -> Option<&'static str> {
    DESCRIPTIONS
        .iter()
        .find(|(known_code, _)| *known_code == code)
        .map(|(_, description)| *description)
}

/// The exit code of a process as a shell reports it: 128 plus the signal if it was killed.
pub(crate) fn shell_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// Briefly describes how a process exited.
pub(crate) fn describe_status(status: ExitStatus) -> String {
    match status.signal() {
        // SIGABRT
        Some(6) => "aborted: a bug, or SIGABRT from another process".to_owned(),
        Some(signal) => format!("killed by signal {signal}"),
        None => match code_description(shell_code(status)) {
            Some(description) => format!("exit {}: {description}", shell_code(status)),
            None => format!("exit {}", shell_code(status)),
        },
    }
}

#[cfg(test)]
mod tests {
    use raft_server::ExitReason;

    use super::*;

    #[test]
    fn every_node_exit_code_has_a_description() {
        let text = String::new;
        for reason in [
            ExitReason::Clean,
            ExitReason::Forced { signal: 2 },
            ExitReason::Forced { signal: 15 },
            ExitReason::Rejected(text()),
            ExitReason::Corrupt(text()),
            ExitReason::StateDiverged(text()),
            ExitReason::MemoryCorrupt(text()),
            ExitReason::Disk(text()),
            ExitReason::Unavailable(text()),
            ExitReason::DiskStalled(std::time::Duration::ZERO),
            ExitReason::Configuration(text()),
            ExitReason::UpgradeRequired(text()),
        ] {
            assert!(code_description(reason.code()).is_some(), "{} of {reason:?}", reason.code());
        }
    }

    #[test]
    fn exit_status_is_described() {
        // A raw wait status has the exit code in its second byte, or the signal in its first.
        let exited = |code| ExitStatus::from_raw(code << 8);
        assert_eq!(describe_status(exited(76)), "exit 76: the disk didn't respond for too long");
        assert_eq!(describe_status(exited(1)), "exit 1");
        assert_eq!(describe_status(ExitStatus::from_raw(9)), "killed by signal 9");
        assert_eq!(shell_code(ExitStatus::from_raw(6)), 134);
    }
}
