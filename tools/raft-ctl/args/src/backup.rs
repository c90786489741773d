//! The options of `backup`. Its archive consists of full backups (snapshots, called `base` on the
//! command line) and the log entries that follow them. If the cluster is rolled back, the archive
//! continues on a new timeline. See docs/guide/how-to/backup.md.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use raft_state::kv::ExpiryPolicy;

use super::entries::{ListingArgs, RestorePoint, parse_end_point, parse_restore_point};
use super::{KeyRangeArgs, datetime, parse};

/// Keep a continuous backup for point-in-time recovery.
#[derive(Subcommand, Debug)]
#[command(after_long_help = BACKUP_HELP)]
pub enum BackupCommand {
    /// Archive all committed entries, until stopped
    ///
    /// Stores a snapshot periodically, and new entries every second. Waits while the cluster or the
    /// target is unavailable, and resumes where the archive ends. If permissions are enabled, it
    /// requires the backup privilege.
    Follow(FollowArgs),
    /// Store a full backup now, so that restoring the current state needs no earlier file
    ///
    /// The archiver may be running at the same time. Pass the same --recipient.
    Base(ArchiveWriteArgs),
    /// List the time ranges that can be restored
    #[command(alias = "list")]
    Ls(TargetArgs),
    /// Print archived entries with their timestamps, one per line
    ///
    /// To undo an entry, restore up to the preceding index.
    Log(BackupLogArgs),
    /// Write the state at a point in time to a file for raft --restore
    ///
    /// Needs as much memory as the data uses on a node, and free space for a snapshot in TMPDIR.
    Restore(RestoreArgs),
    /// Print the keys at a point in time as JSON lines for import
    ///
    /// Keys keep their expiry times and etcd leases. Omitted keys are counted on standard error:
    /// keys that have since expired, locks and other session-bound keys, and keys with the PREFIX
    /// in other Redis databases.
    Export(BackupExportArgs),
    /// Replay the archive, and compare its state hashes
    ///
    /// Exit code 0 if all files are intact and reproduce the states that the cluster had, 7 if not.
    Verify(BackupVerifyArgs),
}

const BACKUP_HELP: &str = "\
TARGET is a directory, or s3://BUCKET/PREFIX. S3 needs AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, \
and AWS_REGION or AWS_ENDPOINT_URL in the environment, or the same in an AWS profile. \
Only follow and base need the cluster.";

const MINUTES_PER_MONTH: u32 = 31 * 24 * 60;

const INTERVAL_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(10)..=Duration::from_secs(600);

const MAX_MERGED_FILES: i64 = 10_000;

#[derive(Args, Debug)]
pub struct TargetArgs {
    /// Directory of the archive, or s3://BUCKET/PREFIX
    pub target: String,
}

#[derive(Args, Debug)]
pub struct ArchiveReadArgs {
    #[command(flatten)]
    pub location: TargetArgs,
    /// Decrypt with the private keys in this age-keygen file
    #[arg(long, value_name = "FILE", env = "RAFT_ARCHIVE_IDENTITY")]
    pub identity: Option<PathBuf>,
    /// Use only this timeline, if the nodes were rolled back
    #[arg(long, value_name = "NUMBER")]
    pub timeline: Option<u32>,
}

#[derive(Args, Debug)]
pub struct UntilArgs {
    /// Stop at this entry or time, such as 2026-12-28T14:05:00Z, or at the end of this day in UTC [default: the newest]
    #[arg(long, value_name = "TIME|INDEX", value_parser = parse_end_point)]
    pub until: Option<RestorePoint>,
}

#[derive(Args, Debug)]
pub struct ProgramArgs {
    /// Replay with this program, if the nodes run a custom state machine
    #[arg(long, value_name = "PATH", env = "RAFT_ARCHIVE_PROGRAM")]
    pub program: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct ArchiveWriteArgs {
    #[command(flatten)]
    pub location: TargetArgs,
    /// Encrypt to this age public key; can be repeated
    #[arg(long, value_name = "RECIPIENT", env = "RAFT_ARCHIVE_RECIPIENT", value_delimiter = ',')]
    pub recipient: Vec<String>,
    /// Continue an encrypted archive without encryption
    #[arg(long)]
    pub allow_plaintext: bool,
}

/// The retention period of an archive.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    pub duration: Duration,
    /// Whether the unit was `M`, which can mean minutes or months. If so, `duration` assumes
    /// months.
    pub is_ambiguous: bool,
}

/// `backup follow`
#[derive(Args, Debug)]
pub struct FollowArgs {
    #[command(flatten)]
    pub archive: ArchiveWriteArgs,
    /// Retention period: keep the files needed to restore any point within it, and delete the rest
    ///
    /// The archive records the period, which applies until you give another. A new archive keeps
    /// 7d by default.
    #[arg(long, value_name = "TIME", value_parser = parse_retention)]
    #[arg(env = "RAFT_ARCHIVE_KEEP")]
    pub keep: Option<Retention>,
    /// Store a full backup at this interval, if anything has changed
    #[arg(long, value_name = "TIME", default_value = "6h", value_parser = parse::long_duration)]
    #[arg(env = "RAFT_ARCHIVE_BASE_INTERVAL")]
    pub base_interval: Duration,
    /// Store new entries at this interval; it bounds both data loss and the number of requests
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_interval)]
    #[arg(env = "RAFT_ARCHIVE_INTERVAL")]
    pub interval: Duration,
    /// Merge this many small files into one; 0 disables merging
    #[arg(long, value_name = "FILES", default_value = "300", env = "RAFT_ARCHIVE_MERGE")]
    #[arg(value_parser = clap::value_parser!(u16).range(..=MAX_MERGED_FILES))]
    pub merge: u16,
}

/// `backup log`
#[derive(Args, Debug)]
pub struct BackupLogArgs {
    #[command(flatten)]
    pub archive: ArchiveReadArgs,
    /// Start at this entry or time [default: the oldest]
    #[arg(long, value_name = "TIME|INDEX", value_parser = parse_restore_point)]
    pub from: Option<RestorePoint>,
    /// Stop at this entry or time, or at the end of this day in UTC [default: the newest]
    #[arg(long, visible_alias = "to", value_name = "TIME|INDEX", value_parser = parse_end_point)]
    pub until: Option<RestorePoint>,
    #[command(flatten)]
    pub listing: ListingArgs,
}

/// `backup restore`
#[derive(Args, Debug)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub archive: ArchiveReadArgs,
    /// File to write
    pub file: PathBuf,
    #[command(flatten)]
    pub end: UntilArgs,
    #[command(flatten)]
    pub replay: ProgramArgs,
    /// Replace FILE if it exists
    #[arg(long)]
    pub force: bool,
}

/// `backup export`
#[derive(Args, Debug)]
pub struct BackupExportArgs {
    #[command(flatten)]
    pub archive: ArchiveReadArgs,
    #[command(flatten)]
    pub keys: KeyRangeArgs,
    #[command(flatten)]
    pub end: UntilArgs,
    /// Also print keys that have since expired, with this new TTL; "ever" for no expiry
    #[arg(long, value_name = "TIME", value_parser = parse::expiry_policy)]
    pub expired: Option<ExpiryPolicy>,
    /// Match PREFIX in all Redis databases, not only in database 0
    #[arg(long, conflicts_with_all = ["from", "to", "reverse"])]
    pub all_databases: bool,
}

/// `backup verify`
#[derive(Args, Debug)]
pub struct BackupVerifyArgs {
    #[command(flatten)]
    pub archive: ArchiveReadArgs,
    #[command(flatten)]
    pub replay: ProgramArgs,
    /// Verify only the files needed to restore points after this time, such as 2d or
    /// 2026-12-28T14:05Z
    #[arg(long, value_name = "TIME", value_parser = datetime::parse_since, env = "RAFT_ARCHIVE_VERIFY_SINCE")]
    pub since: Option<SystemTime>,
}

/// Parses `--keep`. Units are case-insensitive elsewhere, so `1M` parses as a minute. But systemd
/// and rclone read it as a month, so it is scaled to that.
fn parse_retention(text: &str) -> Result<Retention, String> {
    if let Ok(number) = text.parse::<u64>() {
        return Err(format!("give a unit, as in {number}d or {number}h"));
    }
    let duration = parse::long_duration(text)?;
    let is_ambiguous = text.trim_end().ends_with('M');
    Ok(Retention {
        duration: if is_ambiguous { duration * MINUTES_PER_MONTH } else { duration },
        is_ambiguous,
    })
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse::duration_with_unit(text)?;
    INTERVAL_RANGE
        .contains(&interval)
        .then_some(interval)
        .ok_or_else(|| "must be from 10ms to 10m".to_owned())
}
