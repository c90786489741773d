//! `recover`: restart a cluster that lost its majority for good.

mod apply;
mod plan;
mod quorum;
mod reach;
mod show;
mod survivor;

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;

use raft_ctl_args::{Global, PlanArgs, RecoverCommand};
use serde::Serialize;

use self::plan::Plan;
use self::survivor::Survivor;
use crate::codes::Code;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

pub fn run(command: &RecoverCommand, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    match command {
        RecoverCommand::Survey { dir, save } => survey(dir, save.as_deref(), global.dry_run, out),
        RecoverCommand::Plan(args) => plan(args, global.dry_run, out),
        RecoverCommand::Apply(args) => apply::run(args, global.dry_run, out),
    }
}

fn survey(
    dir: &Path,
    file: Option<&Path>,
    dry_run: bool,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let survivor = Survivor::look_at(dir)?;
    if let Some(path) = file.filter(|_| !dry_run) {
        save(path, &file_content(&survivor))?;
    }
    match out.is_json() {
        true => out.json(&survivor)?,
        false => show::survivor(&survivor, out)?,
    }
    Ok(Exit::Done)
}

/// A plan and its hash, as `--json` prints them.
#[derive(Serialize)]
struct PlanObject<'a> {
    hash: String,
    #[serde(flatten)]
    plan: &'a Plan,
}

fn plan(args: &PlanArgs, dry_run: bool, out: &mut Output) -> Result<Exit, CliError> {
    let survivors = args.survivors.iter().map(|path| Survivor::read(path));
    let survivors: Vec<Survivor> = survivors.collect::<Result<_, _>>()?;
    let plan = plan::make(&survivors, &args.keep)?;
    if !args.no_probe {
        reach::require_silence(plan.given_up.iter().chain(&plan.seats))?;
    }
    if let Some(path) = args.save.as_ref().filter(|_| !dry_run) {
        save(path, &file_content(&plan))?;
    }
    match out.is_json() {
        true => out.json(&PlanObject { hash: plan.hash(), plan: &plan })?,
        false => show::plan(&plan, args, out)?,
    }
    Ok(Exit::Done)
}

/// The content of the file of a survey or a plan.
fn file_content(value: &impl Serialize) -> Vec<u8> {
    (serde_json::to_string(value).expect("texts and numbers have a JSON form") + "\n").into_bytes()
}

/// Writes a new file durably. If that fails, nothing is left of it.
fn save(path: &Path, bytes: &[u8]) -> Result<(), CliError> {
    let written = File::create_new(path).and_then(|mut file| {
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        // The first error is the one to report.
        written.inspect_err(|_| _ = fs::remove_file(path))
    });
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            CliError::new(Code::FileExists, format!("{} exists already", path.display()))
                .hint("give another name, or move that file away; nothing was written")
        }
        _ => CliError::file(path, "written", &error),
    })
}
