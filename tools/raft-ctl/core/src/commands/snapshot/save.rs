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
use super::{download, fresh};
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
    /// `None` for a new snapshot.
    age_seconds: Option<Seconds>,
}

/// The snapshot to save.
struct Selection {
    snapshot: RetainedSnapshot,
    /// The nodes that have it: at least one, the leader first.
    sources: Vec<DownloadSource>,
    /// `None` for a new snapshot.
    staleness: Option<Staleness>,
}

/// How far an existing snapshot is behind the newest log of any reachable node.
#[derive(Clone, Copy)]
struct Staleness {
    age: Duration,
    later_entries: u64,
}

impl Staleness {
    fn measure(snapshot: RetainedSnapshot, cluster: &ClusterStatus) -> Staleness {
        let now = cluster.live_statuses().map(|status| status.log_time.0).max().unwrap_or(0);
        let last = cluster.live_statuses().map(|status| status.last.0).max().unwrap_or(0);
        Staleness {
            age: Duration::from_nanos(now.saturating_sub(snapshot.log_time.0)),
            later_entries: last.saturating_sub(snapshot.id.last.index.0),
        }
    }

    fn print(self, out: &mut Output) -> Result<(), CliError> {
        let age = output::format_duration(self.age);
        let entries = output::pluralize(self.later_entries, "later entry", "later entries");
        out.print_wrapped(&format!("it is {age} old, and the reachable nodes have {entries}"), 2)
    }
}

impl<'a> SaveJson<'a> {
    /// `elapsed` is `None` for a dry run.
    fn new(
        args: &'a SnapshotSaveArgs,
        selection: Option<&Selection>,
        sources: &[DownloadSource],
        elapsed: Option<Duration>,
    ) -> Self {
        SaveJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run: elapsed.is_none(),
            file: Blob(args.file.as_os_str().as_bytes()),
            snapshot: selection
                .map(|Selection { snapshot, .. }| SnapshotJson::new(snapshot.id, snapshot.log_time))
                .unwrap_or_default(),
            nodes: sources.iter().map(|source| source.node_id).collect(),
            seconds: elapsed.map(Seconds),
            age_seconds: selection.and_then(|selection| Some(Seconds(selection.staleness?.age))),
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
    // Create the file first, so that a wrong directory doesn't cost every node a snapshot.
    let mut file = TempSnapshotFile::create(target)?;
    let triggered = takes_snapshot(args).then(|| fresh::take_snapshot(context)).transpose()?;
    let selection = select_snapshot(args, triggered, context)?;
    let (id, sources) = (selection.snapshot.id, selection.sources.clone());
    let started_at = Instant::now();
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
        out.print_json(&SaveJson::new(args, Some(&selection), &senders, Some(elapsed)))?;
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
    selection.staleness.map_or(Ok(()), |staleness| staleness.print(out))?;
    Ok(Exit::Success)
}

const fn takes_snapshot(args: &SnapshotSaveArgs) -> bool {
    !args.existing && args.index.is_none()
}

/// Selects the snapshot at the given index, or `triggered`, or else the newest. A node that
/// `--node` selects may have skipped `triggered`, and have a later one.
fn select_snapshot(
    args: &SnapshotSaveArgs,
    triggered: Option<RetainedSnapshot>,
    context: &Context,
) -> Result<Selection, CliError> {
    let inventory = &SnapshotInventory::query(context)?;
    let triggered_index = triggered.map(|triggered| triggered.id.last.index);
    let newest_index = inventory.snapshots().map(|(_, snapshot)| snapshot.id.last.index).max();
    // A later index may be another cluster's. Only a selected node is known to be in the leader's.
    let newest_index = newest_index.filter(|_| triggered.is_none() || context.fixed_endpoints);
    let Some(index) = args.index.map(Index).or(newest_index.max(triggered_index)) else {
        return Err(no_snapshot_error(inventory, None));
    };
    let candidates = inventory.at_index(index);
    let Some(&(_, snapshot)) = candidates.first() else {
        return Err(no_snapshot_error(inventory, Some(index)));
    };
    let expected = triggered.filter(|_| triggered_index == Some(index)).unwrap_or(snapshot);
    if candidates.iter().any(|(_, other)| !inventory.is_same_state(other.id, expected.id)) {
        return Err(mismatch_error(index, &candidates));
    }
    let staleness = triggered.is_none().then(|| {
        if context.fixed_endpoints {
            // The selected node may lag itself.
            Staleness::measure(snapshot, &ClusterStatus::query_all(context))
        } else {
            Staleness::measure(snapshot, inventory.cluster())
        }
    });
    Ok(Selection { snapshot, sources: inventory.sources(snapshot.id), staleness })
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
        None => "leave out --existing to take one; nothing was written",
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
         --existing --node N saves the snapshot of that node once a majority has its state; \
         nothing was written",
    )
}

/// Prints what would be saved. For a new snapshot, that isn't known yet.
fn dry_run(args: &SnapshotSaveArgs, context: &Context, out: &mut Output) -> Result<(), CliError> {
    let selection = if takes_snapshot(args) {
        fresh::wait_for_leader(context).map_err(fresh::suggest_existing)?;
        None
    } else {
        Some(select_snapshot(args, None, context)?)
    };
    // Reading a snapshot needs the same permission as taking one.
    dry_run::check_permission(IntendedAction::TakeSnapshot, context)?;
    if out.is_json() {
        let source = selection.as_ref().map_or(&[][..], |selection| &selection.sources[..1]);
        return out.print_json(&SaveJson::new(args, selection.as_ref(), source, None));
    }
    let label = styled(SUCCESS_STYLE, "would save");
    let Some(Selection { snapshot, sources, staleness }) = selection else {
        return out.print_line(format!("{label} a new snapshot"));
    };
    let (id, size) = (format_id(snapshot.id), output::format_bytes(snapshot.id.bytes));
    out.print_wrapped(&format!("{label} {id} from {}  {size}", sources[0].name), 2)?;
    staleness.map_or(Ok(()), |staleness| staleness.print(out))
}
