//! Gives the errors of an archive their codes and advice.

use std::fmt;
use std::io::ErrorKind;

use raft_archive::{Error, Finding, Flaw, Period};
use raft_ctl_args::unix_time_hint;

use super::keys::ADD_KEYS;
use crate::codes::Code;
use crate::error::CliError;
use crate::exit::Exit;

/// An error of this program on its way through the rules of the archive.
#[derive(Debug, thiserror::Error)]
struct Passed(CliError);

impl fmt::Display for Passed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.summary())
    }
}

impl From<CliError> for Error {
    fn from(error: CliError) -> Error {
        let is_fatal = matches!(error.exit(), Exit::Usage | Exit::Guard);
        Error::Outside { source: Box::new(Passed(error)), is_fatal }
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> CliError {
        let coded = |code| CliError::new(code, error.to_string());
        match &error {
            Error::Outside { source, .. } => match source.downcast_ref() {
                Some(Passed(own)) => own.clone(),
                None => coded(Code::NotYet),
            },
            Error::Target { .. } if error.is_of_target(ErrorKind::InvalidInput) => {
                coded(Code::TargetFailed).hint("start this command again with new credentials")
            }
            Error::Target { .. } => coded(Code::TargetFailed),
            Error::NoLeader => coded(Code::NoLeader),
            Error::OtherCluster(_) => coded(Code::WrongCluster)
                .hint("it is unchanged; a new or restored cluster needs a TARGET of its own"),
            Error::Encrypted(_) => coded(Code::ArchiveEncrypted).hint(
                "nothing was written; pass --recipient, or --allow-plaintext to stop encrypting",
            ),
            Error::Newer(_) => coded(Code::Usage).hint("use the raft-ctl that has written it"),
            Error::Empty(_) => {
                coded(Code::NotArchived).hint("check TARGET; `raft-ctl backup follow` fills it")
            }
            Error::NotArchived { point, periods } => {
                let hint =
                    unix_time_hint(*point).unwrap_or_else(|| "nothing was written".to_owned());
                coded(Code::NotArchived).details(periods.iter().map(describe)).hint(hint)
            }
            Error::TwoTimelines { .. } => coded(Code::Usage)
                .hint("choose one with --timeline; `raft-ctl backup ls` shows them"),
            Error::TimePassedTwice { .. } => {
                coded(Code::Usage).hint("give an index; `raft-ctl backup log` shows the entries")
            }
            Error::Unrestorable { findings, reached, .. } => {
                let lacks_key = findings.iter().any(|finding| finding.kind == Flaw::Locked);
                let hint = match reached {
                    _ if lacks_key => ADD_KEYS.to_owned(),
                    Some((index, time)) => format!(
                        "nothing was written; the last moment before that is {time}: use --until {index}"
                    ),
                    None => "`raft-ctl backup verify` shows what can be restored".to_owned(),
                };
                coded(Code::Corrupt).details(findings.iter().map(Finding::to_string)).hint(hint)
            }
            _ => coded(Code::NotYet),
        }
    }
}

fn describe(Period { first, from, end, until }: &Period) -> String {
    format!("it has {from} to {until}, entries {first} to {}", end.last.index)
}
