//! Converts between archive errors and CLI errors, and adds error codes and hints.

use std::fmt;
use std::io::ErrorKind;

use raft_archive::{ArchiveError, FileError, FileErrorKind, RestorablePeriod};
use raft_ctl_args::unix_time_hint;

use super::encryption::MISSING_KEY_HINT;
use crate::codes::ErrorCode;
use crate::error::CliError;
use crate::exit::Exit;

pub(crate) const PACKED_FILES_HINT: &str =
    "unpack the archive's files in place, under their original names";

/// A `CliError` that is propagated through the archive library as an error source.
#[derive(Debug, thiserror::Error)]
struct WrappedCliError(CliError);

impl fmt::Display for WrappedCliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.summary())
    }
}

impl From<CliError> for ArchiveError {
    fn from(error: CliError) -> ArchiveError {
        let is_fatal = matches!(error.exit_code(), Exit::Usage | Exit::SafetyCheck);
        ArchiveError::External { source: Box::new(WrappedCliError(error)), is_fatal }
    }
}

impl From<ArchiveError> for CliError {
    fn from(error: ArchiveError) -> CliError {
        let with_code = |code| CliError::new(code, error.to_string());
        match &error {
            ArchiveError::External { source, .. } => match source.downcast_ref() {
                Some(WrappedCliError(original)) => original.clone(),
                None => with_code(ErrorCode::NotYet),
            },
            ArchiveError::Storage { .. } if error.is_storage_error(ErrorKind::InvalidInput) => {
                with_code(ErrorCode::TargetFailed)
                    .hint("start this command again with new credentials; those of an AWS profile need no restart")
            }
            ArchiveError::Storage { .. } => with_code(ErrorCode::TargetFailed),
            ArchiveError::NoLeader => with_code(ErrorCode::NoLeader),
            ArchiveError::ClusterMismatch(_) => with_code(ErrorCode::WrongCluster).hint(
                "the archive is unchanged; a new or restored cluster needs a TARGET of its own",
            ),
            ArchiveError::EncryptionRequired(_) => with_code(ErrorCode::ArchiveEncrypted).hint(
                "nothing was written; pass --recipient, or --allow-plaintext to stop encrypting",
            ),
            ArchiveError::UnsupportedVersion(_) => with_code(ErrorCode::Usage)
                .hint("use the version of raft-ctl that wrote the archive"),
            ArchiveError::Empty(_) => with_code(ErrorCode::NotArchived)
                .hint("check TARGET; `raft-ctl backup follow` fills it"),
            ArchiveError::Packed { .. } => with_code(ErrorCode::Usage).hint(PACKED_FILES_HINT),
            ArchiveError::NotArchived { point, periods } => {
                let hint =
                    unix_time_hint(*point).unwrap_or_else(|| "nothing was written".to_owned());
                with_code(ErrorCode::NotArchived)
                    .details(periods.iter().map(describe_period))
                    .hint(hint)
            }
            ArchiveError::AmbiguousTimeline { .. } => with_code(ErrorCode::Usage)
                .hint("choose one with --timeline; `raft-ctl backup ls` shows them"),
            ArchiveError::AmbiguousTime { .. } => with_code(ErrorCode::Usage)
                .hint("give an index from `raft-ctl backup log`, or a time from `raft-ctl backup ls`"),
            ArchiveError::Unrestorable { file_errors, last_restorable, .. } => {
                let has_error = |kind| file_errors.iter().any(|file_error| file_error.kind == kind);
                let hint = match last_restorable {
                    _ if has_error(FileErrorKind::Undecryptable) => MISSING_KEY_HINT.to_owned(),
                    _ if has_error(FileErrorKind::Packed) => PACKED_FILES_HINT.to_owned(),
                    Some((index, time)) => format!(
                        "nothing was written; the last moment before that is {time}: use --until {index}"
                    ),
                    None => "`raft-ctl backup verify` shows what can be restored".to_owned(),
                };
                with_code(ErrorCode::Corrupt)
                    .details(file_errors.iter().map(FileError::to_string))
                    .hint(hint)
            }
            _ => with_code(ErrorCode::NotYet),
        }
    }
}

fn describe_period(
    RestorablePeriod { first_index, last_index, times }: &RestorablePeriod,
) -> String {
    let times = times.map(|(from, until)| format!("{from} to {until}, ")).unwrap_or_default();
    format!("it has {times}entries {first_index} to {last_index}")
}
