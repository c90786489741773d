//! `meta show`: prints the identity, term, vote and commit index stored in a data directory.

use raft_ctl_args::{GlobalArgs, MetaCommand};
use raft_model::LogId;
use raft_storage::DirectoryMetadata;
use serde::Serialize;

use super::log::{open_directory, storage_error};
use crate::error::CliError;
use crate::exit::Exit;
use crate::node_directory::data_directory;
use crate::output::{BOLD, JSON_VERSION, Output, SUCCESS_STYLE, WARNING_STYLE, styled};

/// The metadata, as `--json` prints it. See docs/specs/file-formats.md.
#[derive(Serialize)]
struct MetaObject {
    v: u32,
    /// Whether a running node is using the directory.
    live: bool,
    node: u16,
    /// The random id of the data directory.
    incarnation: String,
    cluster: Option<String>,
    /// The generation of the cluster, which increases on recovery from a lost majority.
    epoch: Option<u64>,
    term: u64,
    voted_for: Option<u16>,
    voted_for_incarnation: Option<String>,
    /// The number of starts on this directory.
    boot: u64,
    /// Whether the last shutdown was clean.
    clean: bool,
    /// The segment, and the offset in it, up to which the log is known to be durable.
    floor_ordinal: u64,
    floor_offset: u64,
    /// The hard state and the identity are each stored twice. Whether each copy is intact.
    hard_state_copies_ok: [bool; 2],
    identity_copies_ok: [bool; 2],
    /// The highest index that is known to be committed.
    commit: Option<u64>,
    snapshots: Vec<SnapshotLogId>,
}

/// The last entry of a snapshot.
#[derive(Serialize)]
struct SnapshotLogId {
    index: u64,
    term: u64,
}

pub fn run(command: &MetaCommand, global: &GlobalArgs, out: &mut Output) -> Result<Exit, CliError> {
    let MetaCommand::Show(args) = command;
    let inspector = open_directory(&data_directory(args.dir.as_deref(), global)?)?;
    let meta = inspector.metadata().map_err(|error| storage_error(&error))?;
    let snapshots = inspector.snapshots().map_err(|error| storage_error(&error))?;
    let snapshots: Vec<LogId> = snapshots.iter().map(|snapshot| snapshot.last).collect();
    let is_live = inspector.is_live();
    let commit =
        inspector.known_commits().iter().map(|id| id.index.0).max().filter(|index| *index > 0);
    if out.is_json() {
        out.print_json(&to_json_object(&meta, &snapshots, commit, is_live))?;
    } else {
        print_text(&meta, &snapshots, commit, is_live, out)?;
    }
    Ok(Exit::Success)
}

fn to_json_object(
    meta: &DirectoryMetadata,
    snapshots: &[LogId],
    commit: Option<u64>,
    is_live: bool,
) -> MetaObject {
    let vote = meta.hard_state.vote;
    MetaObject {
        v: JSON_VERSION,
        live: is_live,
        node: meta.identity.node.number(),
        incarnation: meta.identity.incarnation.to_string(),
        cluster: meta.identity.cluster.map(|(cluster, _)| cluster.to_string()),
        epoch: meta.identity.cluster.map(|(_, epoch)| epoch.0),
        term: meta.hard_state.term.0,
        voted_for: vote.map(|vote| vote.id.number()),
        voted_for_incarnation: vote.map(|vote| vote.incarnation.to_string()),
        boot: meta.boot.0,
        clean: meta.clean,
        floor_ordinal: meta.floor.ordinal,
        floor_offset: meta.floor.offset,
        hard_state_copies_ok: meta.hard_state_copies,
        identity_copies_ok: meta.identity_copies,
        commit,
        snapshots: snapshots
            .iter()
            .map(|last| SnapshotLogId { index: last.index.0, term: last.term.0 })
            .collect(),
    }
}

fn print_text(
    meta: &DirectoryMetadata,
    snapshots: &[LogId],
    commit: Option<u64>,
    is_live: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    let state = if is_live { "  in use" } else { "" };
    out.print_line(styled(BOLD, format!("node {}{state}", meta.identity.node)))?;
    out.print_line(format!("  incarnation  {}", meta.identity.incarnation))?;
    match meta.identity.cluster {
        Some((cluster, epoch)) => {
            out.print_line(format!("  cluster      {cluster} epoch {epoch}"))?
        }
        None => out.print_line("  cluster      none yet")?,
    }
    out.print_line(format!("  term         {}", meta.hard_state.term))?;
    match meta.hard_state.vote {
        Some(vote) => {
            out.print_line(format!("  voted for    node {} ({})", vote.id, vote.incarnation))?
        }
        None => out.print_line("  voted for    no node in this term")?,
    }
    match commit {
        Some(index) => out.print_line(format!(
            "  committed    up to entry {index}; any later entries may be uncommitted"
        ))?,
        None => out.print_line("  committed    unknown")?,
    }
    let shutdown = match (is_live, meta.clean) {
        (true, _) => "",
        (false, true) => ", last shutdown clean",
        (false, false) => ", last shutdown not clean",
    };
    out.print_line(format!("  starts       {}{shutdown}", meta.boot))?;
    let snapshot_ids: Vec<String> = snapshots.iter().map(LogId::to_string).collect();
    let snapshot_ids =
        if snapshot_ids.is_empty() { "none".to_owned() } else { snapshot_ids.join(", ") };
    out.print_line(format!("  snapshots    {snapshot_ids}"))?;
    let segment = meta.floor.ordinal;
    let offset = meta.floor.offset;
    out.print_line(format!("  durable      up to segment {segment:016x}, offset {offset:#x}"))?;
    out.print_line(format!("  hard state   {}", format_copy_status(meta.hard_state_copies)))?;
    out.print_line(format!("  identity     {}", format_copy_status(meta.identity_copies)))
}

fn format_copy_status(intact: [bool; 2]) -> String {
    match intact {
        [true, true] => styled(SUCCESS_STYLE, "both copies intact"),
        [true, false] => styled(WARNING_STYLE, "second copy damaged; the next start repairs it"),
        [false, true] => styled(WARNING_STYLE, "first copy damaged; the next start repairs it"),
        [false, false] => styled(WARNING_STYLE, "both copies damaged"),
    }
}
