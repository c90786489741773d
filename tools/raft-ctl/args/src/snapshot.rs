//! The options of `snapshot`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::parse;

/// Take, list and save snapshots of the state, and read their files.
#[derive(Subcommand, Debug)]
#[command(after_long_help = SNAPSHOT_HELP)]
pub enum SnapshotCommand {
    /// Take a snapshot on every node now
    ///
    /// Waits until the leader has written its snapshot. The time grows with the state size, so
    /// --timeout defaults to 10m. Without a leader, the command fails within 5s.
    ///
    /// If the leader's disk is full, the command doesn't retry, since each attempt makes all nodes
    /// write their whole state.
    Trigger,
    /// List the snapshots that the nodes retain
    ///
    /// Works without a leader. Key-value store snapshots at the same entry must be identical: if
    /// any differ, they are marked, and the exit code is 1.
    #[command(alias = "list")]
    Ls,
    /// Save a snapshot to a local file, as a backup of all data
    ///
    /// Takes a new snapshot, which has every write that was acknowledged before the command began.
    /// That needs a leader, and may take up to --timeout (10m for this step).
    ///
    /// Downloads it from the leader if possible, or from the node selected by --node. The cluster
    /// stays available. If a connection fails, the transfer resumes on the same node, or on another
    /// node that has the same snapshot. It fails if no data arrives for --timeout (30s for this
    /// step).
    ///
    /// FILE appears only once all data is on disk and verified. Until then the data is in
    /// FILE.NUMBER.tmp, which can be removed if raft-ctl was killed.
    Save(SnapshotSaveArgs),
    /// Print the cluster, entry and members of a snapshot file, or its keys
    ///
    /// FILE is a saved snapshot, or one in the data directory of a node, such as
    /// datasets/raft/3/snapshots. The node may be running.
    Show(SnapshotShowArgs),
    /// Check every byte of a snapshot file
    ///
    /// Checks the checksums and the hash, and loads the content as a node would, which takes as
    /// much memory as on a node. Exit code 0 if the file is intact, 7 if it is damaged. FILE is
    /// the same as for `show`.
    Verify(SnapshotFileArgs),
}

const SNAPSHOT_HELP: &str = "\
A snapshot is a file with the whole state after one log entry. With the key-value store, all \
nodes that take one after the same entry write the same bytes.";

/// `snapshot save`
#[derive(Args, Debug)]
pub struct SnapshotSaveArgs {
    /// File to write
    pub file: PathBuf,
    /// Take a new snapshot, and save that one (the default)
    #[arg(long, conflicts_with_all = ["existing", "index"])]
    pub trigger: bool,
    /// Save the newest existing snapshot, without the writes since then; needs no leader
    #[arg(long)]
    pub existing: bool,
    /// Save the existing snapshot of this entry; needs no leader
    #[arg(long, value_name = "INDEX", value_parser = parse::index)]
    pub index: Option<u64>,
    /// Replace FILE if it exists
    #[arg(long)]
    pub force: bool,
}

/// `snapshot show`
#[derive(Args, Debug)]
pub struct SnapshotShowArgs {
    /// Snapshot file
    pub file: PathBuf,
    /// List the keys; needs as much memory as they use on a node
    #[arg(long)]
    pub keys: bool,
    /// List only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<OsString>,
    /// List the keys with their values
    #[arg(long)]
    pub values: bool,
}

/// `snapshot verify`
#[derive(Args, Debug)]
pub struct SnapshotFileArgs {
    /// Snapshot file
    pub file: PathBuf,
}
