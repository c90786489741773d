//! `snapshot save`: back up a running cluster.

use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use raft_ctl_args::SnapshotSaveArgs;
use raft_model::Index;
use raft_wire::{IntendedAction, RetainedSnapshot};
use serde::Serialize;

use super::display::{SnapshotJson, format_hash, format_id};
use super::file::{SaveTarget, TempSnapshotFile};
use super::inventory::{DownloadSource, SnapshotInventory};
use super::{download, trigger};
use crate::codes::ErrorCode;
use crate::commands::cluster_status::{ClusterStatus, QueriedNode};
use crate::context::Context;
use crate::dry_run;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Blob, JSON_VERSION, Output, SUCCESS_STYLE, Seconds, styled};
use crate::progress::Progress;

#[derive(Serialize)]
struct SaveJson<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    file: Blob<'a>,
    #[serde(flatten)]
    snapshot: SnapshotJson,
    /// The nodes that the bytes came from, or would come from.
    nodes: Vec<Option<u16>>,
    seconds: Option<Seconds>,
}

impl<'a> SaveJson<'a> {
    /// `elapsed` is `None` for a dry run.
    fn new(
        args: &'a SnapshotSaveArgs,
        snapshot: Option<RetainedSnapshot>,
        sources: &[DownloadSource],
        elapsed: Option<Duration>,
    ) -> Self {
        SaveJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run: elapsed.is_none(),
            file: Blob(args.file.as_os_str().as_bytes()),
            snapshot: snapshot
                .map(|snapshot| SnapshotJson::new(snapshot.id, snapshot.log_time))
                .unwrap_or_default(),
            nodes: sources.iter().map(|source| source.node_id).collect(),
            seconds: elapsed.map(Seconds),
        }
    }
}

pub(super) fn run(
    args: &SnapshotSaveArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let target = SaveTarget::new(&args.file, args.force)?;
    if context.global.dry_run {
        return dry_run(args, context, out).map(|()| Exit::Success);
    }
    let triggered = if args.trigger { Some(trigger::take_snapshot(context)?) } else { None };
    let (snapshot, sources) = select_snapshot(args, triggered, context)?;
    let id = snapshot.id;
    let started_at = Instant::now();
    let mut file = TempSnapshotFile::create(target)?;
    let senders =
        download::download_snapshot(id, sources, &mut |chunk| file.write(chunk), context)?;
    let sender_names: Vec<&str> = senders.iter().map(|sender| sender.name.as_str()).collect();
    let sender_list = sender_names.join(" and ");
    let progress = Progress::spinner("verifying the file on the disk");
    file.verify(id, &sender_list)?;
    drop(progress);
    file.publish()?;
    let elapsed = started_at.elapsed();
    if out.is_json() {
        out.print_json(&SaveJson::new(args, Some(snapshot), &senders, Some(elapsed)))?;
        return Ok(Exit::Success);
    }
    let rate = output::format_bytes((id.bytes as f64 / elapsed.as_secs_f64().max(1e-9)) as u64);
    let label = styled(SUCCESS_STYLE, "saved");
    let size = output::format_bytes(id.bytes);
    let elapsed = output::format_duration(elapsed);
    out.print_wrapped(
        &format!("{label} {} from {sender_list}  {size}  in {elapsed} ({rate}/s)", format_id(id)),
        2,
    )?;
    out.print_line(format!("hash {}, verified", format_hash(id)))?;
    Ok(Exit::Success)
}

/// Selects the snapshot that was just triggered, the one at the given index, or else the newest.
/// Also returns the nodes that have it: at least one, the leader first.
fn select_snapshot(
    args: &SnapshotSaveArgs,
    triggered: Option<RetainedSnapshot>,
    context: &Context,
) -> Result<(RetainedSnapshot, Vec<DownloadSource>), CliError> {
    let inventory = &SnapshotInventory::query(context)?;
    let requested_index =
        triggered.map(|triggered| triggered.id.last.index).or(args.index.map(Index));
    let newest_index = inventory.snapshots().map(|(_, snapshot)| snapshot.id.last.index).max();
    let Some(index) = requested_index.or(newest_index) else {
        return Err(no_snapshot_error(inventory, None));
    };
    let candidates = inventory.at_index(index);
    let Some(&(_, snapshot)) = candidates.first() else {
        return Err(no_snapshot_error(inventory, Some(index)));
    };
    let expected = triggered.unwrap_or(snapshot);
    if candidates.iter().any(|(_, other)| !inventory.is_same_state(other.id, expected.id)) {
        return Err(mismatch_error(index, &candidates));
    }
    Ok((snapshot, inventory.sources(snapshot.id)))
}

fn no_snapshot_error(inventory: &SnapshotInventory, index: Option<Index>) -> CliError {
    let reachable_count = inventory.by_node().filter(|(_, response)| response.is_ok()).count();
    let description = index.map_or_else(
        || "a snapshot".to_owned(),
        |index| format!("a snapshot of entry {}", output::format_count(index.0)),
    );
    let message = match reachable_count {
        1 => format!("the only reachable node doesn't have {description}"),
        _ => format!("none of the {reachable_count} reachable nodes has {description}"),
    };
    let node_errors = inventory
        .by_node()
        .filter_map(|(node, response)| Some(format!("{}  {}", node.name(), response.err()?)));
    CliError::new(ErrorCode::NoSnapshot, message).details(node_errors).hint(match index {
        Some(_) => {
            "`raft-ctl snapshot ls` lists the snapshots that nodes keep; nothing was written"
        }
        None => "take one first with --trigger; nothing was written",
    })
}

fn mismatch_error(index: Index, candidates: &[(&QueriedNode, RetainedSnapshot)]) -> CliError {
    let message =
        format!("nodes keep different snapshots of entry {}", output::format_count(index.0));
    let lines = candidates.iter().map(|(node, snapshot)| {
        let id = snapshot.id;
        format!(
            "{}  {}  {}  hash {}",
            node.name(),
            format_id(id),
            output::format_bytes(id.bytes),
            format_hash(id)
        )
    });
    CliError::new(ErrorCode::SnapshotsDiffer, message).details(lines).hint(
        "keep all data directories as they are; `raft-ctl hash` compares the nodes' states, and \
         --node N saves the snapshot of that node once a majority has its state; nothing was \
         written",
    )
}

/// Prints what would be saved. With `--trigger` that isn't known yet.
fn dry_run(args: &SnapshotSaveArgs, context: &Context, out: &mut Output) -> Result<(), CliError> {
    let (description, json) = if args.trigger {
        ClusterStatus::wait_for_leader(context)?;
        ("a new snapshot".to_owned(), SaveJson::new(args, None, &[], None))
    } else {
        let (snapshot, sources) = select_snapshot(args, None, context)?;
        let size = output::format_bytes(snapshot.id.bytes);
        let description = format!("{} from {}  {size}", format_id(snapshot.id), sources[0].name);
        (description, SaveJson::new(args, Some(snapshot), &sources[..1], None))
    };
    // Reading a snapshot needs the same permission as taking one.
    dry_run::check_permission(IntendedAction::TakeSnapshot, context)?;
    if out.is_json() {
        out.print_json(&json)
    } else {
        out.print_wrapped(&format!("{} {description}", styled(SUCCESS_STYLE, "would save")), 2)
    }
}
