//! The `mutants` command, which tests whether the simulator kills each mutant.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_sim::mutants::{
    BuildConfig, ExplorationResult, Mutant, MutantError, MutantHarness, MutantLimits, MutantReport,
    MutantResult, RefreshResult, ResultCache, format_json, format_text, read_mutants, refresh,
};

use super::output::{exit_code_after_print, new_progress_bar, print_lines};
use super::{EXIT_OK, EXIT_VIOLATION, MutantsArgs};

pub(super) fn run_mutants(args: &MutantsArgs) -> Result<u8, MutantError> {
    let root = absolute_path(&args.tree)?;
    let work_dir =
        absolute_path(args.work.as_ref().unwrap_or(&root.join("target").join("mutants")))?;
    let mutants = select_mutants(&root, &args.only)?;
    if args.refresh {
        return refresh_all(&root, &mutants);
    }
    if args.explore {
        return explore_all(&root, &work_dir, &mutants);
    }
    let reports = evaluate_all(args, &root, &work_dir, mutants)?;
    let text = if args.json { format_json(&reports) } else { format_text(&reports) };
    let all_killed = reports.iter().all(|report| report.result.is_killed());
    Ok(exit_code_after_print(
        print_lines([text]),
        if all_killed { EXIT_OK } else { EXIT_VIOLATION },
    ))
}

/// Updates the patches that no longer apply, and lists those whose changed lines can't be located.
fn refresh_all(root: &Path, mutants: &[Mutant]) -> Result<u8, MutantError> {
    let (mut lines, mut exit_code) = (Vec::new(), EXIT_OK);
    for mutant in mutants {
        let name = mutant.full_name();
        match refresh(root, mutant)? {
            RefreshResult::UpToDate => {}
            RefreshResult::Rewritten => lines.push(format!("{name}: rewritten")),
            RefreshResult::Conflict(change) => {
                exit_code = EXIT_VIOLATION;
                lines.push(format!(
                    "{name}: these lines have changed: {change}\n    Make the change by hand, put \
                     the output of git diff below the patch's first lines, and undo the change"
                ));
            }
        }
    }
    Ok(exit_code_after_print(print_lines(lines), exit_code))
}

/// Runs the model checker on each mutant of the consensus core, and saves the scripts that expose
/// them.
fn explore_all(root: &Path, work_dir: &Path, mutants: &[Mutant]) -> Result<u8, MutantError> {
    let scripts_dir = work_dir.join("explored");
    let file_error = |error| MutantError::with_path(&scripts_dir)(error);
    let harness = MutantHarness::prepare(root, work_dir, BuildConfig::default())?;
    fs::create_dir_all(&scripts_dir).map_err(file_error)?;
    let mut exit_code = EXIT_OK;
    for mutant in mutants {
        if !mutant.is_in_core()? {
            continue;
        }
        let name = mutant.full_name();
        let line = match harness.explore(mutant)? {
            ExplorationResult::Found { scope, violation, script } => {
                fs::write(scripts_dir.join(format!("{name}.txt")), script).map_err(file_error)?;
                format!("{name}: {scope}, {}", violation.replace('\n', "; "))
            }
            other => {
                exit_code = EXIT_VIOLATION;
                format!("{name}: {other:?}")
            }
        };
        if let Err(error) = print_lines([line]) {
            return Ok(exit_code_after_print(Err(error), exit_code));
        }
    }
    Ok(exit_code)
}

fn evaluate_all(
    args: &MutantsArgs,
    root: &Path,
    work_dir: &Path,
    mutants: Vec<Mutant>,
) -> Result<Vec<MutantReport>, MutantError> {
    let progress_bar =
        new_progress_bar(mutants.len() as u64, "{pos} of {len} tested  {elapsed}  {msg}");
    progress_bar.enable_steady_tick(Duration::from_secs(1));
    progress_bar.set_message("building the simulator with all mutants");
    let harness = MutantHarness::prepare(root, work_dir, BuildConfig::default())?;
    let cache = ResultCache::open(work_dir.join("judged.jsonl"), harness.source_hash()?)?;
    let limits = MutantLimits { max_seeds: args.seeds, jobs: args.jobs };
    let mut reports = Vec::new();
    for mutant in mutants {
        progress_bar.set_message(mutant.full_name());
        let cached = if args.resume { cache.get(&mutant, limits)? } else { None };
        let report = match cached {
            Some(cached) => cached,
            None => {
                let started_at = Instant::now();
                let result = harness.evaluate(&mutant, limits)?;
                let report = MutantReport { mutant, result, elapsed: started_at.elapsed() };
                cache.insert(&report)?;
                report
            }
        };
        if args.record
            && let MutantResult::Killed { seed, .. } = report.result
        {
            report.mutant.record_seed(seed)?;
        }
        // The table at the end repeats this.
        progress_bar.suspend(|| eprintln!("{}", report.to_text()));
        progress_bar.inc(1);
        reports.push(report);
    }
    progress_bar.finish_and_clear();
    Ok(reports)
}

/// Returns the mutants whose names contain one of `filters`, or all mutants if there is no filter.
fn select_mutants(root: &Path, filters: &[String]) -> Result<Vec<Mutant>, MutantError> {
    let mut mutants = read_mutants(root)?;
    let matches_filter =
        |full_name: &str| filters.iter().any(|filter| full_name.contains(filter.as_str()));
    mutants.retain(|mutant| filters.is_empty() || matches_filter(&mutant.full_name()));
    if mutants.is_empty() {
        return Err(MutantError::new("mutants", "no mutant matches the given names"));
    }
    Ok(mutants)
}

fn absolute_path(path: &Path) -> Result<PathBuf, MutantError> {
    std::path::absolute(path).map_err(MutantError::with_path(path))
}
