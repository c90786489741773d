//! Judges planted bugs with a simulator that has all of them, each behind a switch.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

use super::needs::need_of;
use super::programs::{failed, output};
use super::{Explored, Mutant, MutantError, Tree, Unfit, read_all, switch};

/// The result of a planted bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MutantResult {
    /// A seed finds something with the bug that it doesn't find without it.
    Found {
        /// The seed.
        seed: u64,
        /// How many seeds were tried.
        seeds: u64,
        /// The finding.
        finding: String,
    },
    /// A scope of the explorer has a finding with the bug, and none without it.
    FoundInScope {
        /// The name of the scope.
        scope: String,
        /// The finding.
        finding: String,
    },
    /// No seed has found the bug.
    NotFound {
        /// How many seeds were tried.
        seeds: u64,
    },
    /// The patch doesn't fit the tree.
    NotApplied(String),
    /// The patch can't be put behind a switch.
    NotBuilt(String),
}

impl MutantResult {
    /// Whether it was found.
    #[must_use]
    pub const fn is_found(&self) -> bool {
        matches!(self, MutantResult::Found { .. } | MutantResult::FoundInScope { .. })
    }
}

/// The commands that build the simulator, and the program that they build.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tools {
    /// The command that builds in a tree, program and arguments.
    pub build: Vec<String>,
    /// The path of the simulator in the target directory.
    pub simulator: PathBuf,
}

impl Default for Tools {
    fn default() -> Tools {
        let build =
            ["cargo", "build", "--message-format=short", "--package=raft-sim", "--profile=sim"];
        Tools {
            build: build.map(str::to_owned).to_vec(),
            simulator: Path::new("sim").join("raft-sim"),
        }
    }
}

/// How long to look for a planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The number of seeds, from 0 on.
    pub seeds: u64,
    /// The number of parallel processes.
    pub jobs: u16,
}

/// A simulator that was built with all planted bugs.
#[derive(Debug)]
pub struct Bench {
    /// The source without them.
    pub(super) original: Tree,
    simulator: PathBuf,
}

impl Bench {
    /// Copies the tree at `root` into `work`, plants its bugs there and builds the copy, unless an
    /// earlier run has done so.
    pub fn prepare(root: &Path, work: &Path, tools: Tools) -> Result<Bench, MutantError> {
        let original = Tree::read(root)?;
        let mutants = read_all(root)?;
        let copy = work.join("tree");
        let target = work.join("target");
        let simulator = target.join(&tools.simulator);

        let _lock = lock(work)?;
        let stamp = work.join("built-from");
        let fingerprint = original.fingerprint(&mutants)?.to_string();
        let is_current = fs::read_to_string(&stamp).is_ok_and(|found| found == fingerprint);
        if !is_current || !simulator.exists() {
            // After an interruption, the stamp must not vouch for another simulator.
            fs::write(&stamp, "").map_err(MutantError::file(&stamp))?;
            original.with_bugs(&mutants)?.write(&copy)?;
            build(&tools, &copy, &target)?;
            fs::write(&stamp, fingerprint).map_err(MutantError::file(&stamp))?;
        }
        Ok(Bench { original, simulator })
    }

    /// The tag of the simulator's sources.
    pub fn tag(&self) -> Result<String, MutantError> {
        let swept = self.run(None, &["sweep", "--seeds", "0..1", "--time", "1ms", "--json"])?;
        let report: Value = serde_json::from_slice(&swept.stdout).unwrap_or_default();
        let tag = report["tag"].as_str().map(str::to_owned);
        tag.ok_or_else(|| failed("a sweep without bugs", &swept))
    }

    /// Looks for a bug: first where its patch says, and then with all seeds within the limit.
    pub fn judge(&self, mutant: &Mutant, limits: Limits) -> Result<MutantResult, MutantError> {
        match self.original.why_unfit(mutant)? {
            Some(Unfit::NotApplied(why)) => return Ok(MutantResult::NotApplied(why)),
            Some(Unfit::NotBuilt(why)) => return Ok(MutantResult::NotBuilt(why)),
            None => {}
        }
        if let Some(name) = &mutant.scope
            && let Explored::Found { scope, finding, .. } =
                self.explore_scopes(Some(mutant), &[name])?
            && self.explore_scopes(None, &[name])? == Explored::NotFound
        {
            return Ok(MutantResult::FoundInScope { scope, finding });
        }
        if let Some(known) = mutant.seed
            && let Some((seed, finding)) = self.search(mutant, only(known), 1)?
        {
            return Ok(MutantResult::Found { seed, seeds: 1, finding });
        }
        Ok(match self.search(mutant, 0..limits.seeds, limits.jobs)? {
            Some((seed, finding)) => MutantResult::Found { seed, seeds: seed + 1, finding },
            None => MutantResult::NotFound { seeds: limits.seeds },
        })
    }

    /// Sweeps until a seed finds something that it doesn't find without the bug.
    fn search(
        &self,
        mutant: &Mutant,
        mut seeds: Range<u64>,
        jobs: u16,
    ) -> Result<Option<(u64, String)>, MutantError> {
        while !seeds.is_empty() {
            let with_bug = self.sweep(Some(mutant), seeds.clone(), jobs)?;
            let Some((seed, finding)) = finding_of(&with_bug)? else { break };
            let without_bug = self.sweep(None, only(seed), 1)?;
            if finding_of(&without_bug)?.is_none() {
                check_need(mutant, seed, &without_bug)?;
                return Ok(Some((seed, finding)));
            }
            seeds.start = seed + 1;
        }
        Ok(None)
    }

    fn sweep(
        &self,
        bug: Option<&Mutant>,
        seeds: Range<u64>,
        jobs: u16,
    ) -> Result<Output, MutantError> {
        let range = format!("{}..{}", seeds.start, seeds.end);
        self.run(bug, &["sweep", "--seeds", &range, "--jobs", &jobs.to_string(), "--json"])
    }

    /// Runs the simulator with one bug switched on, or with none.
    pub(super) fn run(
        &self,
        bug: Option<&Mutant>,
        arguments: &[&str],
    ) -> Result<Output, MutantError> {
        let mut command = Command::new(&self.simulator);
        command.args(arguments);
        command.env(switch::VARIABLE, bug.map(Mutant::full_name).unwrap_or_default());
        output(&mut command)
    }
}

const fn only(seed: u64) -> Range<u64> {
    seed..seed.saturating_add(1)
}

/// Creates the work directory, and waits until no other process is building there.
fn lock(work: &Path) -> Result<fs::File, MutantError> {
    fs::create_dir_all(work).map_err(MutantError::file(work))?;
    let directory = fs::File::open(work).map_err(MutantError::file(work))?;
    directory.lock().map_err(MutantError::file(work))?;
    Ok(directory)
}

fn build(tools: &Tools, tree: &Path, target: &Path) -> Result<(), MutantError> {
    let (program, arguments) = tools.build.split_first().expect("the tools name a program");
    let mut command = Command::new(program);
    command.args(arguments).env("CARGO_TARGET_DIR", target).current_dir(tree);
    let built = output(&mut command)?;
    if built.status.success() {
        return Ok(());
    }
    // Any patch may be the cause, and only the compiler's messages show which.
    let messages = String::from_utf8_lossy(&built.stderr);
    Err(MutantError::new(tree.display(), format!("the build has failed:\n{messages}")))
}

/// Checks that a seed which has found the bug reaches the state that the bug is said to need.
/// Until then the bug changes nothing, so the seed also reaches the state without it.
fn check_need(mutant: &Mutant, seed: u64, without_bug: &Output) -> Result<(), MutantError> {
    let Some(marker) = need_of(&mutant.full_name()) else { return Ok(()) };
    let report: Value = serde_json::from_slice(&without_bug.stdout).unwrap_or_default();
    if report["markers"][marker].as_u64().is_some_and(|count| count > 0) {
        return Ok(());
    }
    let what = format!("seed {seed} finds it without the state that needs.rs names: {marker}");
    Err(MutantError::new(mutant.path.display(), what))
}

/// The lowest seed with a finding in a sweep. A simulation that died or timed out is an error: no check has
/// judged it, and the machine may be the cause.
fn finding_of(swept: &Output) -> Result<Option<(u64, String)>, MutantError> {
    if swept.status.success() {
        return Ok(None);
    }
    let unreadable = || failed("a sweep", swept);
    let told: Value = serde_json::from_slice(&swept.stdout).map_err(|_| unreadable())?;
    let findings = told["findings"].as_array().ok_or_else(unreadable)?;
    let first = findings.iter().min_by_key(|finding| finding["seed"].as_u64());
    let first = first.ok_or_else(unreadable)?;
    let seed = first["seed"].as_u64().ok_or_else(unreadable)?;
    let text = first["text"].as_str().ok_or_else(unreadable)?;
    if first["is_unfinished"] == true {
        return Err(MutantError::new(format!("seed {seed}"), format!("no verdict, since {text}")));
    }
    Ok(Some((seed, text.to_owned())))
}
