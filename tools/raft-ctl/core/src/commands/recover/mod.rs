//! `recover`: restart a cluster that has permanently lost its majority.
//!
//! `survey` summarizes a surviving data directory, `plan` decides which log and members to keep,
//! and `apply` starts a new epoch in the surviving directories.

mod apply;
mod display;
mod plan;
mod probe;
mod quorum;
mod survivor;

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;

use raft_ctl_args::{GlobalArgs, RecoverCommand, RecoverPlanArgs};
use serde::Serialize;

use self::plan::RecoveryPlan;
use self::survivor::Survivor;
use crate::codes::ErrorCode;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

pub fn run(
    command: &RecoverCommand,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        RecoverCommand::Survey { dir, save } => {
            run_survey(dir, save.as_deref(), global.dry_run, out)
        }
        RecoverCommand::Plan(args) => run_plan(args, global.dry_run, out),
        RecoverCommand::Apply(args) => apply::run(args, global.dry_run, out),
    }
}

fn run_survey(
    dir: &Path,
    save_path: Option<&Path>,
    dry_run: bool,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let survivor = Survivor::from_directory(dir)?;
    if let Some(path) = save_path.filter(|_| !dry_run) {
        write_new_file(path, &to_json_bytes(&survivor))?;
    }
    if out.is_json() {
        out.print_json(&survivor)?
    } else {
        display::print_survivor(&survivor, out)?
    }
    Ok(Exit::Success)
}

/// A plan and its hash, as `--json` prints them.
#[derive(Serialize)]
struct PlanJson<'a> {
    hash: String,
    #[serde(flatten)]
    plan: &'a RecoveryPlan,
}

fn run_plan(args: &RecoverPlanArgs, dry_run: bool, out: &mut Output) -> Result<Exit, CliError> {
    let survivors = args.survivors.iter().map(|path| Survivor::load(path));
    let survivors: Vec<Survivor> = survivors.collect::<Result<_, _>>()?;
    let plan = plan::build_plan(&survivors, &args.keep)?;
    if !args.no_probe {
        // Both the removed members (`given_up`) and the members of the new epoch (`seats`) must be
        // down.
        probe::ensure_unreachable(plan.given_up.iter().chain(&plan.seats))?;
    }
    if let Some(path) = args.save.as_ref().filter(|_| !dry_run) {
        write_new_file(path, &to_json_bytes(&plan))?;
    }
    if out.is_json() {
        out.print_json(&PlanJson { hash: plan.hash(), plan: &plan })?
    } else {
        display::print_plan(&plan, args, out)?
    }
    Ok(Exit::Success)
}

/// Serializes a survey or a plan as it is stored in a file.
fn to_json_bytes(value: &impl Serialize) -> Vec<u8> {
    (serde_json::to_string(value).expect("strings and numbers always serialize") + "\n")
        .into_bytes()
}

/// Writes a new file durably, and removes it if that fails.
fn write_new_file(path: &Path, bytes: &[u8]) -> Result<(), CliError> {
    let result = File::create_new(path).and_then(|mut file| {
        let result = file.write_all(bytes).and_then(|()| raft_storage::sync_all(&file));
        // Report the write error, not a failure to clean up.
        result.inspect_err(|_| _ = fs::remove_file(path))
    });
    result.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            CliError::new(ErrorCode::FileExists, format!("{} exists already", path.display()))
                .hint("give another name, or move that file away; nothing was written")
        }
        _ => CliError::file_io(path, "written", &error),
    })
}
