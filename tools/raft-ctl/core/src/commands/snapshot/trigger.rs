//! `snapshot trigger`: take a snapshot on every node.

use std::time::{Duration, Instant};

use raft_client::{Client, Options};
use raft_wire::{IntendedAction, RetainedSnapshot};
use serde::Serialize;

use super::display::{SnapshotJson, format_hash, format_id};
use crate::codes::ErrorCode;
use crate::commands::cluster_status::ClusterStatus;
use crate::context::Context;
use crate::diagnose;
use crate::dry_run;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, JSON_VERSION, Output, SUCCESS_STYLE, Seconds, styled};
use crate::progress::Progress;

/// How long to wait for the leader, unless `--timeout` is given: it may write many GiB while it
/// serves clients.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10 * 60);

#[derive(Serialize)]
struct TriggerJson {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    #[serde(flatten)]
    snapshot: SnapshotJson,
    seconds: Seconds,
}

#[derive(Serialize)]
struct DryRunJson {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    leader: u16,
}

pub(super) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    if context.global.dry_run {
        return dry_run(context, out).map(|()| Exit::Success);
    }
    let started_at = Instant::now();
    let snapshot = take_snapshot(context)?;
    let elapsed = started_at.elapsed();
    if out.is_json() {
        out.print_json(&TriggerJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run: false,
            snapshot: SnapshotJson::new(snapshot.id, snapshot.log_time),
            seconds: Seconds(elapsed),
        })?;
    } else {
        let size = output::format_bytes(snapshot.id.bytes);
        let elapsed = output::format_duration(elapsed);
        out.print_line(format!(
            "{} {}  {size}  in {elapsed}",
            styled(SUCCESS_STYLE, "taken"),
            format_id(snapshot.id)
        ))?;
        out.print_line(format!("hash {}", format_hash(snapshot.id)))?;
    }
    Ok(Exit::Success)
}

/// Starts a snapshot, and waits until the leader has written it.
fn take_snapshot(context: &Context) -> Result<RetainedSnapshot, CliError> {
    ClusterStatus::wait_for_leader(context)?;
    take_snapshot_with_timeout(context.timeout_or(DEFAULT_TIMEOUT), context)
}

/// Like [`take_snapshot`], but doesn't check first that there is a leader.
pub(in crate::commands) fn take_snapshot_with_timeout(
    timeout: Duration,
    context: &Context,
) -> Result<RetainedSnapshot, CliError> {
    let _progress = Progress::spinner("taking a snapshot");
    let options = Options { timeout, ..context.client_options() };
    let result = Client::from_setup(options.with_auth(&context.auth)).take_snapshot();
    result.map_err(|client_error| {
        let error = diagnose::to_cli_error(&client_error, context);
        match error.code() {
            ErrorCode::TimedOut => error.hint(
                "the snapshot may still be finished: `raft-ctl snapshot ls` shows it then; \
                 --timeout waits longer",
            ),
            _ => error,
        }
    })
}

fn dry_run(context: &Context, out: &mut Output) -> Result<(), CliError> {
    let leader_id = ClusterStatus::wait_for_leader(context)?.node.id.number();
    dry_run::check_permission(IntendedAction::TakeSnapshot, context)?;
    if out.is_json() {
        return out.print_json(&DryRunJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run: true,
            leader: leader_id,
        });
    }
    out.print_line(format!(
        "{} node {leader_id} for a snapshot on every node",
        styled(SUCCESS_STYLE, "would ask")
    ))
}
