//! The complete list of error codes, which appear as `"code"` in the JSON output of a failed
//! command.
//!
//! docs/guide/reference/error-codes.md is generated from it.

use crate::exit::Exit;

/// Defines the error codes. Each row has the variant, JSON name, exit code, outcome and
/// description.
macro_rules! codes {
    ($($variant:ident $name:literal $exit:ident $outcome:literal $meaning:literal)*) => {
        /// Why a command failed.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum ErrorCode {
            $(#[doc = $meaning] $variant,)*
        }

        impl ErrorCode {
            pub(crate) const ALL: &[ErrorCode] = &[$(ErrorCode::$variant),*];

            #[cfg(test)]
            const fn meaning(self) -> &'static str {
                match self { $(ErrorCode::$variant => $meaning),* }
            }

            /// The value of `"code"`.
            pub(crate) const fn name(self) -> &'static str {
                match self { $(ErrorCode::$variant => $name),* }
            }

            pub fn from_name(name: &str) -> Option<ErrorCode> {
                ErrorCode::ALL.iter().copied().find(|code| code.name() == name)
            }

            /// The exit code of the program.
            pub(crate) const fn exit_code(self) -> Exit {
                match self { $(ErrorCode::$variant => Exit::$exit),* }
            }

            /// The value of `"outcome"`: `refused` if a request didn't take effect, `unknown` if it
            /// may have, and `error` for other failures.
            pub(crate) const fn outcome(self) -> &'static str {
                match self { $(ErrorCode::$variant => $outcome),* }
            }

            /// The value of `"retry_safe"`: whether retrying the command is harmless and may
            /// succeed.
            pub const fn is_retry_safe(self) -> bool {
                matches!(self.exit_code(), Exit::TemporaryFailure | Exit::CannotConnect)
            }
        }
    };
}

codes! {
    Usage "usage" Usage "error"
        "The command line is invalid; nothing was sent."
    Configuration "configuration" Usage "error"
        "raft.ini is missing or invalid; nothing was sent."
    BadInput "bad_input" Usage "error"
        "The input of an import is invalid; the message says what was imported."
    NotFound "not_found" NegativeResult "error"
        "The log doesn't contain the requested entry."
    Differs "differs" NegativeResult "error"
        "The cluster's keys differ from the import source."
    NoSnapshot "no_snapshot" NegativeResult "error"
        "No reachable node has a snapshot, or the requested one; nothing was written."
    NotArchived "not_archived" NegativeResult "error"
        "The archive is empty or doesn't cover this point in time; nothing was written."
    ChangesGone "changes_gone" NegativeResult "error"
        "No node retains the changes since the requested entry; none was printed."
    BadRequest "bad_request" Usage "refused"
        "The node can't understand the request, or --seq was used for a different write."
    TooLarge "too_large" Usage "refused"
        "A key, a value or the whole request is too large."
    NotANumber "not_a_number" Usage "refused"
        "`incr` found a value that isn't a 64-bit decimal integer."
    WrongType "wrong_type" Usage "refused"
        "`cas` or `txn` would compare a Redis collection as if it were an empty value."
    Overflow "overflow" Usage "refused"
        "`incr` would overflow a 64-bit integer."
    SessionWindow "session_window" Usage "refused"
        "--seq is 1,024 or more above the lowest outstanding number."
    Unsupported "unsupported" Usage "refused"
        "The cluster's feature level is too low for the request."
    BadMembers "bad_members" Usage "refused"
        "The requested membership is invalid."
    BadPermissions "bad_permissions" Usage "refused"
        "The requested change to users or roles is invalid."
    CannotConnect "cannot_connect" CannotConnect "refused"
        "No node could be reached."
    SourceFailed "source_failed" CannotConnect "error"
        "The import source is unreachable or returned an error; some keys may be imported."
    TargetFailed "target_failed" CannotConnect "error"
        "The directory or bucket of an archive can't be read or written."
    Incompatible "incompatible" CannotConnect "refused"
        "The nodes use an incompatible protocol version."
    NoLeader "no_leader" TemporaryFailure "refused"
        "There is no leader, or it can't be reached from here."
    NotLeader "not_leader" TemporaryFailure "refused"
        "The node selected by --node isn't the leader."
    NotFormed "not_formed" TemporaryFailure "refused"
        "The cluster hasn't been bootstrapped yet."
    Busy "busy" TemporaryFailure "refused"
        "The leader has reached its limit of pending work."
    DiskFull "disk_full" TemporaryFailure "refused"
        "The leader's disk is full."
    MemoryFull "memory_full" TemporaryFailure "refused"
        "The nodes have no memory for more data."
    Transferring "transferring" TemporaryFailure "refused"
        "The leader is transferring leadership."
    LeadershipLost "leadership_lost" TemporaryFailure "refused"
        "The leader was lost before it confirmed a read."
    LogChanged "log_changed" TemporaryFailure "error"
        "A node replaced the last entries of its log while they were being read."
    Stopping "stopping" TemporaryFailure "refused"
        "The node is shutting down."
    TimedOut "timed_out" TemporaryFailure "refused"
        "A read or a wait didn't finish within --timeout."
    NoTarget "no_target" TemporaryFailure "refused"
        "No other voter can take over, or the target lags in applying; the leader is unchanged."
    TransferFailed "transfer_failed" TemporaryFailure "refused"
        "The transfer target didn't catch up or take over in time."
    SnapshotGone "snapshot_gone" TemporaryFailure "refused"
        "No node retains this snapshot any longer."
    NotYet "not_yet" TemporaryFailure "refused"
        "An earlier change or a disputed state isn't settled yet."
    ChangeUnderWay "change_under_way" TemporaryFailure "refused"
        "Another membership change is in progress."
    SessionInUse "session_in_use" TemporaryFailure "refused"
        "Another client has just opened a session of this name."
    LockHeld "lock_held" TemporaryFailure "refused"
        "Another client holds the lock; the command wasn't run."
    Unknown "unknown" UnknownOutcome "unknown"
        "The request was sent but got no response: it may have taken effect, or may do so later."
    SessionForgotten "session_forgotten" UnknownOutcome "unknown"
        "The session or sequence number is no longer known: this attempt changed nothing, but \
         an earlier one may have."
    LockLost "lock_lost" UnknownOutcome "unknown"
        "The lock was lost while the command ran: others may have held it meanwhile."
    FileExists "file_exists" SafetyCheck "error"
        "The output file exists already; it is unchanged."
    ArchiveEncrypted "archive_encrypted" SafetyCheck "error"
        "The archiver has no public key for an encrypted archive; nothing was written."
    NotImportable "not_importable" SafetyCheck "error"
        "An import would skip data, or mix with existing keys; nothing was written."
    SnapshotsDiffer "snapshots_differ" SafetyCheck "error"
        "Nodes have different snapshots at the same entry; nothing was written."
    MembersChanged "members_changed" SafetyCheck "refused"
        "The members have changed since the command read them."
    NoLiveQuorum "no_live_quorum" SafetyCheck "refused"
        "Too few of the new voters are up."
    BootstrapRefused "bootstrap_refused" SafetyCheck "refused"
        "A node can't take part in a requested bootstrap; nothing was changed."
    UsedBefore "used_before" SafetyCheck "refused"
        "The node was a member before and was removed."
    WrongCluster "wrong_cluster" SafetyCheck "refused"
        "The address or directory belongs to a different cluster or node."
    Authentication "authentication" SafetyCheck "refused"
        "The node needs a certificate or token, or doesn't accept this one."
    PermissionDenied "permission_denied" SafetyCheck "refused"
        "The user lacks the required permission."
    InUse "in_use" SafetyCheck "error"
        "A node uses the data directory, or another program a key of `bench`; nothing was changed."
    NotLost "not_lost" SafetyCheck "error"
        "A majority has survived, or a supposedly lost node responds; nothing was changed."
    RotationUnsafe "rotation_unsafe" SafetyCheck "error"
        "A step of a CA rotation could lock out a node or client; nothing was written."
    NoPlan "no_plan" SafetyCheck "error"
        "The data directories are inconsistent with each other; nothing was changed."
    PlanChanged "plan_changed" SafetyCheck "error"
        "The plan doesn't have this hash, or a directory has changed since it was made."
    Corrupt "corrupt" Corrupt "error"
        "A file is corrupt, or a response can't be decoded."
    LocalIo "local_io" LocalIo "error"
        "Reading or writing a local file or standard output failed."
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::{env, fs};

    use super::*;

    #[test]
    fn names_are_snake_case_and_unique() {
        let names: BTreeSet<&str> = ErrorCode::ALL.iter().map(|code| code.name()).collect();
        assert_eq!(names.len(), ErrorCode::ALL.len());
        for name in names {
            assert!(name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'), "{name}");
        }
    }

    #[test]
    fn reference_page_is_up_to_date() {
        const PAGE: &str = "docs/guide/reference/error-codes.md";
        const HEADER: &str = "| Code | Exit code | Outcome | Meaning |\n|---|---|---|---|\n";
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(PAGE);
        let page = fs::read_to_string(&path).unwrap();
        let (introduction, _) = page.split_once(HEADER).expect("the page has the table");
        let mut codes = ErrorCode::ALL.to_vec();
        codes.sort_by_key(|code| (code.exit_code().code(), code.name()));
        let mut expected = format!("{introduction}{HEADER}");
        for code in codes {
            let (name, exit_code) = (code.name(), code.exit_code().code());
            expected += &format!(
                "| `{name}` | {exit_code} | `{}` | {} |\n",
                code.outcome(),
                code.meaning()
            );
        }
        if env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&path, expected).unwrap();
        } else {
            assert!(page == expected, "{PAGE} is out of date; run with UPDATE_GOLDEN=1");
        }
    }
}
