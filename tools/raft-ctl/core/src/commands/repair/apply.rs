//! `repair apply`: rebuilds the corrupt log segments with entries from other nodes. It takes the
//! hash that `repair plan` printed, and fails if the plan has changed since.

use std::path::Path;

use raft_storage::{LogRepair, REJOIN_ADVICE, RealDisk, RepairOutcome, RepairReport};
use raft_wire::IntendedAction;
use serde::Serialize;

use super::plan::{self, RepairPlan};
use super::{find_sources, repair_error};
use crate::codes::ErrorCode;
use crate::context::Context;
use crate::dry_run;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, JSON_VERSION, Output, SUCCESS_STYLE, styled};

/// The maximum number of segments that one invocation rebuilds.
const MAX_REPAIRS: usize = 64;

#[derive(Serialize)]
struct ApplyJson {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    node: u16,
    done: Vec<RepairedSegmentJson>,
}

#[derive(Serialize)]
struct RepairedSegmentJson {
    segment: String,
    /// The name under which the corrupt file was retained.
    kept: Option<String>,
    /// The number of entries fetched from other nodes.
    fetched: u64,
}

pub(super) fn run(
    plan_hash: &str,
    directory: &Path,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let (plan, mut repair) = plan::build_plan(directory)?;
    if plan.hash != plan_hash {
        let message = format!("the plan has the hash {}, not {plan_hash}", plan.hash);
        return Err(CliError::new(ErrorCode::PlanChanged, message).hint(
            "the directory has changed since: `raft-ctl repair plan` shows the current damage; \
             nothing was changed",
        ));
    }
    let dry_run = context.global.dry_run;
    if dry_run && repair.is_some() {
        dry_run::check_permission(IntendedAction::ReadLog, context)?;
        print_result(plan.node, &[], dry_run, out)?;
        return Ok(Exit::Success);
    }
    let mut reports = Vec::new();
    let mut current_plan = plan;
    // Each repair covers one segment, so plan again after it.
    while let Some(next_repair) = repair.take().filter(|_| reports.len() < MAX_REPAIRS) {
        reports.push(repair_segment(next_repair, context, reports.len())?);
        let previous_hash = current_plan.hash;
        (current_plan, repair) = plan::build_plan(directory)?;
        // Stop if the repair changed nothing, to avoid an endless loop.
        repair = repair.filter(|_| current_plan.hash != previous_hash);
    }
    if !current_plan.corruptions.is_empty() {
        return Err(unrepairable_error(&current_plan, reports.len()));
    }
    print_result(current_plan.node, &reports, dry_run, out)?;
    Ok(Exit::Success)
}

fn unrepairable_error(plan: &RepairPlan, repaired: usize) -> CliError {
    let details = plan
        .corruptions
        .iter()
        .map(|corruption| format!("{}: {}", corruption.file.display(), corruption.what));
    let repaired = match repaired {
        0 => "nothing was changed".to_owned(),
        _ => format!(
            "{} rebuilt",
            output::pluralize(repaired as u64, "segment was", "segments were")
        ),
    };
    CliError::new(ErrorCode::Corrupt, "the damage can't be repaired")
        .details(details)
        .detail(repaired)
        .hint(REJOIN_ADVICE)
}

/// Repairs one corrupt segment. `repaired_count` is the number of segments repaired before it.
fn repair_segment(
    repair: LogRepair<RealDisk>,
    context: &Context,
    repaired_count: usize,
) -> Result<RepairReport, CliError> {
    let (mut sources, mut diagnostics) = find_sources(&repair, context);
    match repair.attempt(&mut sources, &mut diagnostics).map_err(repair_error)? {
        RepairOutcome::Done(report) => Ok(report),
        RepairOutcome::Waits(_) => {
            let message = match repaired_count {
                0 => "no node that is up has the lost entries; nothing was changed".to_owned(),
                1 => "1 segment was rebuilt; no node that is up has the rest".to_owned(),
                count => format!("{count} segments were rebuilt; no node that is up has the rest"),
            };
            Err(CliError::new(ErrorCode::NoLeader, message).details(diagnostics).hint(
                "start the other nodes, wait for a leader (`raft-ctl wait --leader`), and run the \
                 command again",
            ))
        }
    }
}

fn print_result(
    node: u16,
    repairs: &[RepairReport],
    dry_run: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    if out.is_json() {
        let repairs = repairs.iter().map(|repair| RepairedSegmentJson {
            segment: repair.segment.clone(),
            kept: repair.kept.clone(),
            fetched: repair.fetched,
        });
        let repairs = repairs.collect();
        return out.print_json(&ApplyJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run,
            node,
            done: repairs,
        });
    }
    for repair in repairs {
        let retained_file = repair
            .kept
            .as_ref()
            .map_or(String::new(), |retained_file| format!("; kept: log/{retained_file}"));
        let fetched_entries = output::pluralize(repair.fetched, "entry", "entries");
        let summary =
            format!("log/{} was rebuilt, with {fetched_entries} from other nodes", repair.segment);
        out.print_wrapped(
            &format!("{} {summary}{retained_file}", styled(SUCCESS_STYLE, "repaired")),
            2,
        )?;
    }
    if repairs.is_empty() {
        let message = if dry_run { "nothing was changed" } else { "there is nothing to repair" };
        return out.print_line(message);
    }
    Ok(())
}
