//! Judges the planted bugs, one after the other.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_sim::mutants::{
    Bench, Explored, Judged, Limits, Memory, Mutant, MutantError, MutantResult, Refreshed, Tools,
    as_json, as_text, read_all, refresh,
};

use super::output::{progress, say, written};
use super::{FINDING, FINE, MutantsArgs};

pub(super) fn mutants(args: &MutantsArgs) -> Result<u8, MutantError> {
    let root = absolute(&args.tree)?;
    let work = absolute(args.work.as_ref().unwrap_or(&root.join("target").join("mutants")))?;
    let mutants = chosen(&root, &args.only)?;
    if args.refresh {
        return refresh_all(&root, &mutants);
    }
    if args.explore {
        return explore_all(&root, &work, &mutants);
    }
    let judged = judge_all(args, &root, &work, mutants)?;
    let text = if args.json { as_json(&judged) } else { as_text(&judged) };
    let are_found = judged.iter().all(|one| one.verdict.is_found());
    Ok(written(say([text]), if are_found { FINE } else { FINDING }))
}

/// Updates the patches that no longer fit, and names those whose place can't be found.
fn refresh_all(root: &Path, mutants: &[Mutant]) -> Result<u8, MutantError> {
    let (mut lines, mut code) = (Vec::new(), FINE);
    for mutant in mutants {
        let name = mutant.full_name();
        match refresh(root, mutant)? {
            Refreshed::Fits => {}
            Refreshed::Rewritten => lines.push(format!("{name}: rewritten")),
            Refreshed::Lost(change) => {
                code = FINDING;
                lines.push(format!(
                    "{name}: these lines have changed: {change}\n    Make the change by hand, put \
                     the output of git diff below the patch's first lines, and undo the change"
                ));
            }
        }
    }
    Ok(written(say(lines), code))
}

/// Explores with each bug of the consensus core, and keeps the scripts that show them.
fn explore_all(root: &Path, work: &Path, mutants: &[Mutant]) -> Result<u8, MutantError> {
    let scripts = work.join("explored");
    let file = |error| MutantError::file(&scripts)(error);
    let bench = Bench::prepare(root, work, Tools::default())?;
    fs::create_dir_all(&scripts).map_err(file)?;
    let mut code = FINE;
    for mutant in mutants {
        if !mutant.is_of_core()? {
            continue;
        }
        let name = mutant.full_name();
        let line = match bench.explore(mutant)? {
            Explored::Found { scope, finding, script } => {
                fs::write(scripts.join(format!("{name}.txt")), script).map_err(file)?;
                format!("{name}: {scope}, {}", finding.replace('\n', "; "))
            }
            other => {
                code = FINDING;
                format!("{name}: {other:?}")
            }
        };
        if let Err(error) = say([line]) {
            return Ok(written(Err(error), code));
        }
    }
    Ok(code)
}

fn judge_all(
    args: &MutantsArgs,
    root: &Path,
    work: &Path,
    mutants: Vec<Mutant>,
) -> Result<Vec<Judged>, MutantError> {
    let bar = progress(mutants.len() as u64, "{pos} of {len} judged  {elapsed}  {msg}");
    bar.enable_steady_tick(Duration::from_secs(1));
    bar.set_message("builds the simulator with all bugs");
    let bench = Bench::prepare(root, work, Tools::default())?;
    let memory = Memory::open(work.join("judged.jsonl"), bench.tag()?)?;
    let limits = Limits { seeds: args.seeds, jobs: args.jobs };
    let mut judged = Vec::new();
    for mutant in mutants {
        bar.set_message(mutant.full_name());
        let recalled = if args.resume { memory.recall(&mutant, limits)? } else { None };
        let one = match recalled {
            Some(recalled) => recalled,
            None => {
                let begun = Instant::now();
                let verdict = bench.judge(&mutant, limits)?;
                let one = Judged { mutant, verdict, took: begun.elapsed() };
                memory.keep(&one)?;
                one
            }
        };
        if args.record
            && let MutantResult::Found { seed, .. } = one.verdict
        {
            one.mutant.record_seed(seed)?;
        }
        // The table at the end repeats this.
        bar.suspend(|| eprintln!("{}", one.as_text()));
        bar.inc(1);
        judged.push(one);
    }
    bar.finish_and_clear();
    Ok(judged)
}

/// The planted bugs whose names contain one of `only`, or all.
fn chosen(root: &Path, only: &[String]) -> Result<Vec<Mutant>, MutantError> {
    let mut mutants = read_all(root)?;
    let is_wanted = |full: &str| only.iter().any(|part| full.contains(part.as_str()));
    mutants.retain(|mutant| only.is_empty() || is_wanted(&mutant.full_name()));
    if mutants.is_empty() {
        return Err(MutantError::new("mutants", "no planted bug has such a name"));
    }
    Ok(mutants)
}

fn absolute(path: &Path) -> Result<PathBuf, MutantError> {
    std::path::absolute(path).map_err(MutantError::file(path))
}
