//! `recover apply`: apply a recovery plan to one data directory after another, which starts a new
//! epoch in each. See docs/guide/how-to/recovery.md.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use raft_ctl_args::RecoverApplyArgs;
use raft_storage::{EpochPlan, EpochStart, Inspector, RealDisk, StorageDirectory};
use serde::Serialize;

use super::plan::{self, RecoveryPlan, RetainedNode};
use super::survivor::{Survivor, recovery_error};
use super::{display, probe};
use crate::codes::ErrorCode;
use crate::commands::log::storage_error;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{Blob, JSON_VERSION, Output, SUCCESS_STYLE, styled};

#[derive(Serialize)]
struct ApplyJson<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    plan: String,
    cluster: &'a str,
    epoch: u64,
    nodes: Vec<NodeJson<'a>>,
    /// The nodes whose directories this command wasn't given.
    missing: Vec<u16>,
}

#[derive(Serialize)]
struct NodeJson<'a> {
    node: u16,
    directory: Blob<'a>,
    /// Whether the directory was already in the new epoch.
    before: bool,
}

/// A data directory, and the epoch change to apply to it.
struct RecoveryTask<'a> {
    directory: &'a Path,
    survivor: &'a RetainedNode,
    epoch_plan: EpochPlan,
}

pub(super) fn run(
    args: &RecoverApplyArgs,
    dry_run: bool,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let plan = find_plan(args)?;
    let tasks = build_tasks(args, &plan)?;
    if !args.no_probe {
        // The members that the plan removes as lost must really be down.
        probe::ensure_unreachable(plan.given_up.iter())?;
    }
    // All directories are checked before the first one is changed.
    let mut statuses = Vec::new();
    for task in &tasks {
        let check_result =
            StorageDirectory::check_epoch(RealDisk, task.directory, &task.epoch_plan);
        statuses.push(check_result.map_err(|error| recovery_error(&error))?);
    }
    if !dry_run {
        for (i, task) in tasks.iter().enumerate() {
            let result = StorageDirectory::start_epoch(RealDisk, task.directory, &task.epoch_plan);
            result.map_err(|error| partial_failure_error(recovery_error(&error), i))?;
        }
    }
    print_result(&plan, &tasks, &statuses, dry_run, out)?;
    Ok(Exit::Success)
}

fn partial_failure_error(error: CliError, completed_count: usize) -> CliError {
    match completed_count {
        0 => error,
        _ => error.detail(format!(
            "the new epoch has started in {completed_count} of the directories; the others are \
             unchanged"
        )),
    }
    .detail("run the same command again once this is fixed")
}

/// Finds the plan with the given hash: in a file, in a directory that it was already applied to, or
/// by building it again.
fn find_plan(args: &RecoverApplyArgs) -> Result<RecoveryPlan, CliError> {
    if let Some(path) = &args.from {
        let bytes = fs::read(path).map_err(|error| CliError::file_io(path, "read", &error))?;
        let plan = RecoveryPlan::parse(&bytes).ok_or_else(|| {
            let message =
                format!("{} wasn't written by `raft-ctl recover plan --save`", path.display());
            CliError::usage(message)
        })?;
        return check_plan_hash(plan, args);
    }
    if let Some(plan) =
        args.dirs.iter().find_map(|directory| find_stored_plan(directory, &args.plan))
    {
        return Ok(plan);
    }
    let survivors = args.dirs.iter().map(|path| Survivor::from_directory(path));
    let survivors: Vec<Survivor> = survivors.collect::<Result<_, _>>()?;
    check_plan_hash(plan::build_plan(&survivors, &args.keep)?, args)
}

fn check_plan_hash(plan: RecoveryPlan, args: &RecoverApplyArgs) -> Result<RecoveryPlan, CliError> {
    let hash = plan.hash();
    if hash == args.plan {
        return Ok(plan);
    }
    let message = format!("the plan has the hash {hash}, not {}", args.plan);
    let hint = match args.from {
        Some(_) => "give the file and the hash of the same plan; nothing was changed",
        None => {
            "a directory has changed since, or the plan was made for different directories. \
             `raft-ctl recover plan` shows the current plan; nothing was changed"
        }
    };
    Err(CliError::new(ErrorCode::PlanChanged, message).hint(hint))
}

/// Returns the plan with this hash, if the directory has a copy of it.
fn find_stored_plan(directory: &Path, hash: &str) -> Option<RecoveryPlan> {
    let paths = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path());
    let is_plan_file = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.starts_with("recovery-") && name.ends_with(".json")
    };
    let plans =
        paths.filter(is_plan_file).filter_map(|path| RecoveryPlan::parse(&fs::read(path).ok()?));
    plans.into_iter().find(|plan| plan.hash() == hash)
}

/// Builds one task per directory, starting with the base node, whose log the other nodes adopt.
fn build_tasks<'a>(
    args: &'a RecoverApplyArgs,
    plan: &'a RecoveryPlan,
) -> Result<Vec<RecoveryTask<'a>>, CliError> {
    let mut tasks: Vec<RecoveryTask<'a>> = Vec::new();
    for directory in &args.dirs {
        let meta = Inspector::open(RealDisk, directory).and_then(|inspector| inspector.metadata());
        let identity = meta.map_err(|error| storage_error(&error))?.identity;
        let node = identity.node.number();
        let incarnation = identity.incarnation.to_string();
        let survivor = plan
            .survivors
            .iter()
            .find(|survivor| survivor.node == node && survivor.incarnation == incarnation);
        let Some(survivor) = survivor else {
            let message = format!("{}: the plan doesn't keep node {node}", directory.display());
            return Err(CliError::new(ErrorCode::PlanChanged, message).hint(
                "leave its directory as it is, and don't give it here; nothing was changed",
            ));
        };
        if tasks.iter().any(|task| task.survivor.node == node) {
            return Err(CliError::usage(format!("node {node} is given twice")));
        }
        tasks.push(RecoveryTask {
            directory,
            survivor,
            epoch_plan: plan.epoch_plan_for(survivor, rand::random()),
        });
    }
    tasks.sort_by_key(|task| (task.survivor.node != plan.base, task.survivor.node));
    Ok(tasks)
}

fn print_result(
    plan: &RecoveryPlan,
    tasks: &[RecoveryTask<'_>],
    statuses: &[EpochStart],
    dry_run: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    let has_task =
        |survivor: &&RetainedNode| tasks.iter().any(|task| task.survivor.node == survivor.node);
    let missing_nodes: Vec<u16> = plan
        .survivors
        .iter()
        .filter(|survivor| !has_task(survivor))
        .map(|survivor| survivor.node)
        .collect();
    if out.is_json() {
        let nodes = tasks.iter().zip(statuses).map(|(task, status)| NodeJson {
            node: task.survivor.node,
            directory: Blob(task.directory.as_os_str().as_bytes()),
            before: *status == EpochStart::Before,
        });
        return out.print_json(&ApplyJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run,
            plan: plan.hash(),
            cluster: &plan.cluster,
            epoch: plan.epoch,
            nodes: nodes.collect(),
            missing: missing_nodes,
        });
    }
    for (task, status) in tasks.iter().zip(statuses) {
        let description = match (status, dry_run) {
            (EpochStart::Before, _) => "was already started",
            (EpochStart::Now, false) => "has started",
            (EpochStart::Now, true) => "would start",
        };
        let description = styled(SUCCESS_STYLE, format!("epoch {} {description}", plan.epoch));
        out.print_wrapped(
            &format!("node {}  {}  {description}", task.survivor.node, task.directory.display()),
            2,
        )?;
    }
    if !dry_run {
        display::print_next_steps(plan, &missing_nodes, out)?;
    }
    Ok(())
}
