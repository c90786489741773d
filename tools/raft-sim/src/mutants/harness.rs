//! Evaluates mutants with a simulator build that contains all of them, each behind a runtime
//! switch.
//!
//! A mutant can be killed by a seed, or by a scope of the model checker.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use serde_json::Value;

use super::required_markers::required_marker;
use super::search_order::search_order;
use super::subprocess::{command_error, run_command};
use super::{ExplorationResult, Mutant, MutantError, PatchError, SourceTree, read_mutants, switch};

/// The result of evaluating a mutant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MutantResult {
    /// A seed fails with the mutant and passes without it.
    Killed {
        /// The failing seed.
        seed: u64,
        /// How many seeds were tried.
        seeds_tried: u64,
        /// The violation that the seed reported.
        violation: String,
    },
    /// A scope of the model checker fails with the mutant and passes without it.
    KilledInScope {
        /// The name of the scope.
        scope: String,
        /// The violation that the model checker reported.
        violation: String,
    },
    /// No seed killed the mutant.
    Survived {
        /// How many seeds were tried.
        seeds_tried: u64,
    },
    /// The patch doesn't apply to the source tree.
    NotApplied(String),
    /// The patch can't be put behind a switch.
    NotSwitchable(String),
}

impl MutantResult {
    /// Whether a seed or a scope killed the mutant.
    #[must_use]
    pub const fn is_killed(&self) -> bool {
        matches!(self, MutantResult::Killed { .. } | MutantResult::KilledInScope { .. })
    }
}

/// How to build the simulator, and where to find the resulting binary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BuildConfig {
    /// The program and arguments of the build command, which runs in the source tree.
    pub build_command: Vec<String>,
    /// The path of the simulator in the target directory.
    pub simulator_path: PathBuf,
}

impl Default for BuildConfig {
    fn default() -> BuildConfig {
        let build =
            ["cargo", "build", "--message-format=short", "--package=raft-sim", "--profile=sim"];
        BuildConfig {
            build_command: build.map(str::to_owned).to_vec(),
            simulator_path: Path::new("sim").join("raft-sim"),
        }
    }
}

/// Limits on the attempt to kill a mutant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MutantLimits {
    /// The number of seeds to try, starting at 0.
    pub max_seeds: u64,
    /// The number of parallel processes.
    pub jobs: u16,
}

/// A simulator build that contains all mutants.
#[derive(Debug)]
pub struct MutantHarness {
    /// The source tree without mutants.
    pub(super) original_tree: SourceTree,
    simulator_path: PathBuf,
}

impl MutantHarness {
    /// Copies the source tree at `root` into `work_dir`, inserts the mutants and builds the copy,
    /// unless an earlier run has already done so.
    pub fn prepare(
        root: &Path,
        work_dir: &Path,
        config: BuildConfig,
    ) -> Result<MutantHarness, MutantError> {
        let original_tree = SourceTree::read(root)?;
        let mutants = read_mutants(root)?;
        let tree_dir = work_dir.join("tree");
        let target_dir = work_dir.join("target");
        let simulator_path = target_dir.join(&config.simulator_path);

        let _lock = lock_work_dir(work_dir)?;
        let stamp_path = work_dir.join("built-from");
        let fingerprint = original_tree.fingerprint(&mutants)?.to_string();
        let is_current = fs::read_to_string(&stamp_path).is_ok_and(|stored| stored == fingerprint);
        if !is_current || !simulator_path.exists() {
            // Clear the stamp first, so that an interrupted build can't leave it describing the
            // wrong binary.
            fs::write(&stamp_path, "").map_err(MutantError::with_path(&stamp_path))?;
            original_tree.with_mutants(&mutants)?.write_to(&tree_dir)?;
            build_simulator(&config, &tree_dir, &target_dir)?;
            fs::write(&stamp_path, fingerprint).map_err(MutantError::with_path(&stamp_path))?;
        }
        Ok(MutantHarness { original_tree, simulator_path })
    }

    /// Returns the hash that identifies the simulator's sources.
    pub fn source_hash(&self) -> Result<String, MutantError> {
        // Every sweep reports the hash as its "tag", so run a minimal one.
        let sweep_output =
            self.run_simulator(None, &["sweep", "--seeds", "0..1", "--time", "1ms", "--json"])?;
        let report: Value = serde_json::from_slice(&sweep_output.stdout).unwrap_or_default();
        let hash = report["tag"].as_str().map(str::to_owned);
        hash.ok_or_else(|| command_error("a sweep without mutants", &sweep_output))
    }

    /// Tries to kill a mutant, first with the scope or seed recorded in its patch, then with all
    /// seeds up to the limit.
    pub fn evaluate(
        &self,
        mutant: &Mutant,
        limits: MutantLimits,
    ) -> Result<MutantResult, MutantError> {
        match self.original_tree.find_patch_error(mutant)? {
            Some(PatchError::NotApplied(reason)) => return Ok(MutantResult::NotApplied(reason)),
            Some(PatchError::NotSwitchable(reason)) => {
                return Ok(MutantResult::NotSwitchable(reason));
            }
            None => {}
        }
        if let Some(name) = &mutant.scope
            && let ExplorationResult::Found { scope, violation, .. } =
                self.explore_scopes(Some(mutant), &[name])?
            && self.explore_scopes(None, &[name])? == ExplorationResult::NotFound
        {
            return Ok(MutantResult::KilledInScope { scope, violation });
        }
        if let Some(seed) = mutant.seed
            && let Some(violation) = self.try_seed(mutant, seed)?
        {
            return Ok(MutantResult::Killed { seed, seeds_tried: 1, violation });
        }
        self.search(mutant, &search_order(mutant.seed, limits.max_seeds), limits.jobs)
    }

    /// Finds the first of `seeds` that kills the mutant, after its recorded seed has failed to.
    fn search(
        &self,
        mutant: &Mutant,
        seeds: &[u64],
        jobs: u16,
    ) -> Result<MutantResult, MutantError> {
        let tried_count = u64::from(mutant.seed.is_some());
        let next = AtomicUsize::new(0);
        let work = || loop {
            let position = next.fetch_add(1, Ordering::Relaxed);
            if let Some(outcome) = self.try_seed(mutant, *seeds.get(position)?).transpose() {
                next.store(seeds.len(), Ordering::Relaxed);
                return Some((position, outcome));
            }
        };
        let first = thread::scope(|scope| {
            let workers = Vec::from_iter((0..jobs).map(|_| scope.spawn(work)));
            let outcomes = workers.into_iter().map(|it| it.join().expect("no worker panics"));
            outcomes.flatten().min_by_key(|(position, _)| *position)
        });
        let Some((position, violation)) = first else {
            return Ok(MutantResult::Survived { seeds_tried: tried_count + seeds.len() as u64 });
        };
        let (seed, seeds_tried) = (seeds[position], tried_count + position as u64 + 1);
        Ok(MutantResult::Killed { seed, seeds_tried, violation: violation? })
    }

    /// Returns the violation, if the seed fails with the mutant and passes without it.
    fn try_seed(&self, mutant: &Mutant, seed: u64) -> Result<Option<String>, MutantError> {
        let range = format!("{seed}..{}", seed.saturating_add(1));
        let args = ["sweep", "--seeds", &range, "--jobs", "1", "--json"];
        let Some(violation) = read_violation(&self.run_simulator(Some(mutant), &args)?)? else {
            return Ok(None);
        };
        let baseline_output = self.run_simulator(None, &args)?;
        if read_violation(&baseline_output)?.is_some() {
            return Ok(None);
        }
        check_required_marker(mutant, seed, &baseline_output)?;
        Ok(Some(violation))
    }

    /// Runs the simulator with one mutant enabled, or with none.
    pub(super) fn run_simulator(
        &self,
        mutant: Option<&Mutant>,
        args: &[&str],
    ) -> Result<Output, MutantError> {
        let mut command = Command::new(&self.simulator_path);
        command.args(args);
        command.env(switch::MUTANT_ENV_VAR, mutant.map(Mutant::full_name).unwrap_or_default());
        run_command(&mut command)
    }
}

/// Creates the work directory, and waits until no other process is building there.
fn lock_work_dir(work_dir: &Path) -> Result<fs::File, MutantError> {
    fs::create_dir_all(work_dir).map_err(MutantError::with_path(work_dir))?;
    let directory = fs::File::open(work_dir).map_err(MutantError::with_path(work_dir))?;
    directory.lock().map_err(MutantError::with_path(work_dir))?;
    Ok(directory)
}

fn build_simulator(
    config: &BuildConfig,
    tree_dir: &Path,
    target_dir: &Path,
) -> Result<(), MutantError> {
    let (program, args) =
        config.build_command.split_first().expect("the build command isn't empty");
    let mut command = Command::new(program);
    command.args(args).env("CARGO_TARGET_DIR", target_dir).current_dir(tree_dir);
    let build_output = run_command(&mut command)?;
    if build_output.status.success() {
        return Ok(());
    }
    // Any patch may be the cause, and only the compiler's messages show which.
    let messages = String::from_utf8_lossy(&build_output.stderr);
    Err(MutantError::new(tree_dir.display(), format!("the build failed:\n{messages}")))
}

/// Checks that a seed that killed the mutant reaches the marker (coverage counter) that the mutant
/// is declared to require. The mutant has no effect before that point, so the baseline run must
/// reach the marker too.
fn check_required_marker(
    mutant: &Mutant,
    seed: u64,
    baseline_output: &Output,
) -> Result<(), MutantError> {
    let Some(marker) = required_marker(&mutant.full_name()) else { return Ok(()) };
    let report: Value = serde_json::from_slice(&baseline_output.stdout).unwrap_or_default();
    if report["markers"][marker].as_u64().is_some_and(|count| count > 0) {
        return Ok(());
    }
    let message = format!(
        "seed {seed} finds the mutant without reaching the marker listed in \
         required_markers.rs: {marker}"
    );
    Err(MutantError::new(mutant.path.display(), message))
}

/// Returns the violation that a sweep of one seed has found. A simulation that died or timed out is
/// an error, because no check evaluated it and the host may be at fault.
fn read_violation(sweep_output: &Output) -> Result<Option<String>, MutantError> {
    if sweep_output.status.success() {
        return Ok(None);
    }
    let parse_error = || command_error("a sweep", sweep_output);
    let report: Value = serde_json::from_slice(&sweep_output.stdout).map_err(|_| parse_error())?;
    let finding = &report["findings"][0];
    let seed = finding["seed"].as_u64().ok_or_else(parse_error)?;
    let text = finding["text"].as_str().ok_or_else(parse_error)?;
    if finding["is_unfinished"] == true {
        return Err(MutantError::new(format!("seed {seed}"), format!("no verdict, since {text}")));
    }
    Ok(Some(text.to_owned()))
}
