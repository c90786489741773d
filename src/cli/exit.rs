//! The exit codes of `raft` and their meanings.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use raft_ops::daemon::exit::BUG;
pub(crate) use raft_ops::daemon::exit::{CLEAN, CONFIGURATION, UNAVAILABLE, USAGE};

pub(crate) const MEANINGS: [(u8, &str); 13] = [
    (CLEAN, "shut down cleanly"),
    (USAGE, "the command line is wrong"),
    (6, "refused: wiped, copied, restored, removed, or another node's directory"),
    (65, "the data is corrupt"),
    (70, "the node's state differs from that of the others"),
    (71, "the state was damaged in memory"),
    (74, "the disk failed, or is too full to start"),
    (UNAVAILABLE, "directory or port in use, a resource refused, or a restart needed"),
    (76, "the disk didn't respond for too long"),
    (CONFIGURATION, "the configuration is wrong, or the data needs another version or user"),
    (130, "stopped at once by a second SIGINT"),
    (BUG, "a bug"),
    (143, "stopped at once by a second SIGTERM"),
];

pub(crate) fn meaning(code: u8) -> Option<&'static str> {
    MEANINGS.iter().find(|(known, _)| *known == code).map(|(_, meaning)| *meaning)
}

/// The exit code of a process as a shell reports it: 128 plus the signal if it was killed.
pub(crate) fn code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// Describes in a few words how a process has ended.
pub(crate) fn describe(status: ExitStatus) -> String {
    match status.signal() {
        Some(6) => "aborted: a bug, or SIGABRT from another process".to_owned(),
        Some(signal) => format!("killed by signal {signal}"),
        None => match meaning(code(status)) {
            Some(meaning) => format!("exit {}: {meaning}", code(status)),
            None => format!("exit {}", code(status)),
        },
    }
}

#[cfg(test)]
mod tests {
    use raft_server::Exit;

    use super::*;

    #[test]
    fn every_reason_for_which_a_node_stops_has_a_meaning() {
        let text = String::new;
        for why in [
            Exit::Clean,
            Exit::AtOnce { signal: 2 },
            Exit::AtOnce { signal: 15 },
            Exit::Refused(text()),
            Exit::Corrupt(text()),
            Exit::Differs(text()),
            Exit::Memory(text()),
            Exit::Disk(text()),
            Exit::InUse(text()),
            Exit::DiskStill(std::time::Duration::ZERO),
            Exit::Configuration(text()),
            Exit::Newer(text()),
        ] {
            assert!(meaning(why.code()).is_some(), "{} of {why:?}", why.code());
        }
    }

    #[test]
    fn how_a_process_ended_is_said_with_its_meaning() {
        let exited = |code| ExitStatus::from_raw(code << 8);
        assert_eq!(describe(exited(76)), "exit 76: the disk didn't respond for too long");
        assert_eq!(describe(exited(1)), "exit 1");
        assert_eq!(describe(ExitStatus::from_raw(9)), "killed by signal 9");
        assert_eq!(code(ExitStatus::from_raw(6)), 134);
    }
}
