//! `repair apply`: repair the damage.

use std::path::Path;

use raft_storage::{Attempt, COME_IN_ANEW, RealDisk, Repair, Repaired};
use raft_wire::Intent;
use serde::Serialize;

use super::plan::{self, Plan};
use super::{explain, sources};
use crate::codes::Code;
use crate::context::Context;
use crate::dry_run;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, GOOD, Output, VERSION, styled};

/// How many segments one command rebuilds at most.
const MAX_REPAIRS: usize = 64;

#[derive(Serialize)]
struct ApplyObject {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    node: u16,
    done: Vec<DoneObject>,
}

#[derive(Serialize)]
struct DoneObject {
    segment: String,
    kept: Option<String>,
    fetched: u64,
}

pub(super) fn run(
    hash: &str,
    directory: &Path,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let (plan, mut repair) = plan::make(directory)?;
    if plan.hash != hash {
        let text = format!("the plan has the hash {}, not {hash}", plan.hash);
        return Err(CliError::new(Code::PlanChanged, text).hint(
            "the directory has changed since: `raft-ctl repair plan` shows the present damage; \
             nothing was changed",
        ));
    }
    let dry_run = context.global.dry_run;
    if dry_run && repair.is_some() {
        dry_run::permit(Intent::ReadLog, context)?;
        print(plan.node, &[], dry_run, out)?;
        return Ok(Exit::Done);
    }
    let mut done = Vec::new();
    let mut left = plan;
    while let Some(begun) = repair.take().filter(|_| done.len() < MAX_REPAIRS) {
        done.push(one(begun, context, done.len())?);
        let before = left.hash;
        (left, repair) = plan::make(directory)?;
        // Damage that stays the same would be repaired forever.
        repair = repair.filter(|_| left.hash != before);
    }
    if !left.damage.is_empty() {
        return Err(still_damaged(&left, done.len()));
    }
    print(left.node, &done, dry_run, out)?;
    Ok(Exit::Done)
}

/// Damage is left that can't be repaired.
fn still_damaged(left: &Plan, done: usize) -> CliError {
    let damage = left.damage.iter().map(|one| format!("{}: {}", one.file.display(), one.what));
    let done = match done {
        0 => "nothing was changed".to_owned(),
        _ => format!("{} rebuilt", output::counted(done as u64, "segment was", "segments were")),
    };
    CliError::new(Code::Corrupt, "the damage can't be repaired")
        .details(damage)
        .detail(done)
        .hint(COME_IN_ANEW)
}

/// Repairs one damage, after `done` others.
fn one(repair: Repair<RealDisk>, context: &Context, done: usize) -> Result<Repaired, CliError> {
    let (mut others, mut said) = sources(&repair, context);
    match repair.attempt(&mut others, &mut said).map_err(explain)? {
        Attempt::Done(repaired) => Ok(repaired),
        Attempt::Waits(_) => {
            let text = match done {
                0 => "no node that is up has the lost entries; nothing was changed".to_owned(),
                1 => "1 segment was rebuilt; no node that is up has the rest".to_owned(),
                count => format!("{count} segments were rebuilt; no node that is up has the rest"),
            };
            Err(CliError::new(Code::NoLeader, text).details(said).hint(
                "start the other nodes, wait for a leader (`raft-ctl wait --leader`), and run the \
                 command again",
            ))
        }
    }
}

fn print(node: u16, done: &[Repaired], dry_run: bool, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        let done = done.iter().map(|one| DoneObject {
            segment: one.segment.clone(),
            kept: one.kept.clone(),
            fetched: one.fetched,
        });
        let done = done.collect();
        return out.json(&ApplyObject { v: VERSION, outcome: "ok", dry_run, node, done });
    }
    for one in done {
        let kept = one.kept.as_ref().map_or(String::new(), |kept| format!("; kept: log/{kept}"));
        let fetched = output::counted(one.fetched, "entry", "entries");
        let made = format!("log/{} was rebuilt, with {fetched} from other nodes", one.segment);
        out.words(&format!("{} {made}{kept}", styled(GOOD, "repaired")), 2)?;
    }
    if done.is_empty() {
        let text = if dry_run { "nothing was changed" } else { "there is nothing to repair" };
        return out.line(text);
    }
    Ok(())
}
