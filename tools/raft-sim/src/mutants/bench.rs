//! Judges planted bugs in a copy of the tree, which is built once for each bug.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use super::needs::need_of;
use super::{Mutant, MutantError};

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
    /// No seed has found the bug.
    NotFound {
        /// How many seeds were tried.
        seeds: u64,
    },
    /// The patch doesn't fit the tree.
    NotApplied(String),
    /// The patched tree can't be built.
    NotBuilt(String),
}

impl MutantResult {
    /// Whether it was found.
    #[must_use]
    pub const fn is_found(&self) -> bool {
        matches!(self, MutantResult::Found { .. })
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
        let build = ["cargo", "build", "--quiet", "--package", "raft-sim", "--profile", "sim"];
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

/// Why a planted bug can't be judged.
#[derive(Debug)]
pub(super) enum Unfit {
    /// The patch doesn't fit the tree.
    NotApplied(String),
    /// The patched tree can't be built.
    NotBuilt(String),
}

/// A copy of the tree, with the simulator built from it without bugs.
#[derive(Debug)]
pub struct Bench {
    tools: Tools,
    tree: PathBuf,
    target: PathBuf,
    unpatched: PathBuf,
}

impl Bench {
    /// Copies the tracked files of the tree at `root` into `work` and builds them, unless an earlier
    /// run has done so. All planted bugs share the target directory there, so only the code that a
    /// patch touches is built again.
    pub fn prepare(root: &Path, work: &Path, tools: Tools) -> Result<Bench, MutantError> {
        let bench = Bench {
            tools,
            tree: work.join("tree"),
            target: work.join("target"),
            unpatched: work.join("unpatched"),
        };
        let names = tracked(root, Path::new("."))?;
        for name in files(&bench.tree, Path::new(""))?.difference(&names) {
            bench.discard_unpatched()?;
            let path = bench.tree.join(name);
            fs::remove_file(&path).map_err(MutantError::file(&path))?;
        }
        for name in &names {
            let original = root.join(name);
            let copied = bench.tree.join(name);
            // A file that is the same already isn't touched, so that it isn't compiled again.
            if !is_copy(&original, &copied)? {
                bench.discard_unpatched()?;
                copy(&original, &copied)?;
            }
        }
        if !bench.unpatched.exists() {
            bench.build_unpatched()?;
        }
        Ok(bench)
    }

    /// This comes before each change of the copy, so an interrupted run leaves no outdated simulator.
    fn discard_unpatched(&self) -> Result<(), MutantError> {
        if !self.unpatched.exists() {
            return Ok(());
        }
        fs::remove_file(&self.unpatched).map_err(MutantError::file(&self.unpatched))
    }

    fn build_unpatched(&self) -> Result<(), MutantError> {
        succeeded("the build of the tree as it is", self.build()?)?;
        // The file gets its name only when it is whole.
        let partial = self.unpatched.with_extension("partial");
        copy(&self.target.join(&self.tools.simulator), &partial)?;
        fs::rename(&partial, &self.unpatched).map_err(MutantError::file(&self.unpatched))
    }

    /// The tag of the version that was built without bugs.
    pub fn tag(&self) -> Result<String, MutantError> {
        let arguments = ["sweep", "--seeds", "0..1", "--time", "1ms", "--json"];
        let swept = run(&self.unpatched, arguments, &self.tree)?;
        let told: Value = serde_json::from_slice(&swept.stdout).unwrap_or_default();
        let tag = told["tag"].as_str().map(str::to_owned);
        tag.ok_or_else(|| failed("a sweep of the tree as it is", &swept))
    }

    /// Applies the patch, builds, sweeps, and reverts the patch.
    pub fn judge(&self, mutant: &Mutant, limits: Limits) -> Result<MutantResult, MutantError> {
        let verdict = self.plant(mutant, |simulator| self.look(simulator, mutant, limits))?;
        Ok(verdict.unwrap_or_else(|unfit| match unfit {
            Unfit::NotApplied(text) => MutantResult::NotApplied(text),
            Unfit::NotBuilt(text) => MutantResult::NotBuilt(text),
        }))
    }

    /// The copy of the tree.
    pub(super) fn tree(&self) -> &Path {
        &self.tree
    }

    /// Applies the patch and builds, passes the patched simulator to `look`, and reverts the patch.
    pub(super) fn plant<T>(
        &self,
        mutant: &Mutant,
        look: impl FnOnce(&Path) -> Result<T, MutantError>,
    ) -> Result<Result<T, Unfit>, MutantError> {
        let applied = self.apply(mutant, false)?;
        if !applied.status.success() {
            return Ok(Err(Unfit::NotApplied(first_line(&applied))));
        }
        let verdict = match self.build()? {
            built if built.status.success() => {
                look(&self.target.join(&self.tools.simulator)).map(Ok)
            }
            built => Ok(Err(Unfit::NotBuilt(first_line(&built)))),
        };
        succeeded("taking a patch away", self.apply(mutant, true)?)?;
        verdict
    }

    fn apply(&self, mutant: &Mutant, reverse: bool) -> Result<Output, MutantError> {
        let mut command = Command::new("git");
        command.arg("apply").args(reverse.then_some("--reverse")).arg(&mutant.path);
        // The copy may be inside a working tree. Git must not use that one.
        command.env("GIT_CEILING_DIRECTORIES", self.tree.parent().unwrap_or(&self.tree));
        output(command.current_dir(&self.tree))
    }

    fn build(&self) -> Result<Output, MutantError> {
        let (program, arguments) =
            self.tools.build.split_first().expect("the tools name a program that builds");
        let mut command = Command::new(program);
        command.args(arguments).env("CARGO_TARGET_DIR", &self.target);
        output(command.current_dir(&self.tree))
    }

    /// Sweeps until a seed finds something that it doesn't find without the bug.
    fn look(
        &self,
        patched: &Path,
        mutant: &Mutant,
        limits: Limits,
    ) -> Result<MutantResult, MutantError> {
        let mut first = 0;
        while first < limits.seeds {
            let range = format!("{first}..{}", limits.seeds);
            let jobs = limits.jobs.to_string();
            let arguments = ["sweep", "--seeds", &range, "--jobs", &jobs, "--json"];
            let swept = run(patched, arguments, &self.tree)?;
            let Some((seed, finding)) = finding_of(&swept)? else { break };
            let number = seed.to_string();
            let unpatched = run(&self.unpatched, ["run", "--seed", &number], &self.tree)?;
            if unpatched.status.success() {
                self.check_need(mutant, seed)?;
                return Ok(MutantResult::Found { seed, seeds: seed + 1, finding });
            }
            first = seed + 1;
        }
        Ok(MutantResult::NotFound { seeds: limits.seeds })
    }

    /// Checks that a seed which has found the bug reaches the state that the bug is said to need.
    /// Until then the bug changes nothing, so the seed also reaches the state without it.
    fn check_need(&self, mutant: &Mutant, seed: u64) -> Result<(), MutantError> {
        let Some(marker) = need_of(&mutant.full_name()) else { return Ok(()) };
        let range = format!("{seed}..{}", seed.saturating_add(1));
        let swept = run(&self.unpatched, ["sweep", "--seeds", &range, "--json"], &self.tree)?;
        let told: Value = serde_json::from_slice(&swept.stdout).unwrap_or_default();
        if told["markers"][marker].as_u64().is_some_and(|count| count > 0) {
            return Ok(());
        }
        let what = format!("seed {seed} finds it without the state that needs.rs names: {marker}");
        Err(MutantError::new(mutant.path.display(), what))
    }
}

/// The lowest seed with a finding in a sweep.
fn finding_of(swept: &Output) -> Result<Option<(u64, String)>, MutantError> {
    if swept.status.success() {
        return Ok(None);
    }
    let unreadable = || failed("a sweep", swept);
    let told: Value = serde_json::from_slice(&swept.stdout).map_err(|_| unreadable())?;
    let findings = told["findings"].as_array().ok_or_else(unreadable)?;
    let read =
        |finding: &Value| Some((finding["seed"].as_u64()?, finding["text"].as_str()?.to_owned()));
    findings.iter().filter_map(read).min().map(Some).ok_or_else(unreadable)
}

/// The files in a folder of the tree that git tracks.
pub(super) fn tracked(root: &Path, folder: &Path) -> Result<BTreeSet<PathBuf>, MutantError> {
    let mut command = Command::new("git");
    command.args(["ls-files", "-z"]).arg(folder).current_dir(root);
    let listed = succeeded("git ls-files", output(&mut command)?)?;
    Ok(String::from_utf8_lossy(&listed.stdout).split_terminator('\0').map(PathBuf::from).collect())
}

/// All files below a directory of a tree, by their names within the tree.
fn files(tree: &Path, directory: &Path) -> Result<BTreeSet<PathBuf>, MutantError> {
    let place = tree.join(directory);
    let mut names = BTreeSet::new();
    if !place.exists() {
        return Ok(names);
    }
    for entry in fs::read_dir(&place).map_err(MutantError::file(&place))? {
        let entry = entry.map_err(MutantError::file(&place))?;
        let name = directory.join(entry.file_name());
        let kind = entry.file_type().map_err(MutantError::file(&entry.path()))?;
        if kind.is_dir() {
            names.extend(files(tree, &name)?);
        } else {
            names.insert(name);
        }
    }
    Ok(names)
}

fn is_copy(original: &Path, copied: &Path) -> Result<bool, MutantError> {
    let wanted = fs::read(original).map_err(MutantError::file(original))?;
    Ok(fs::read(copied).is_ok_and(|found| found == wanted))
}

fn copy(from: &Path, to: &Path) -> Result<(), MutantError> {
    let directory = to.parent().unwrap_or(to);
    fs::create_dir_all(directory).map_err(MutantError::file(directory))?;
    fs::copy(from, to).map_err(MutantError::file(from))?;
    Ok(())
}

pub(super) fn run<A: AsRef<OsStr>>(
    program: impl AsRef<OsStr>,
    arguments: impl IntoIterator<Item = A>,
    directory: &Path,
) -> Result<Output, MutantError> {
    output(Command::new(program).args(arguments).current_dir(directory))
}

pub(super) fn output(command: &mut Command) -> Result<Output, MutantError> {
    let output = command.stdin(Stdio::null()).output();
    output.map_err(|error| MutantError::new(command.get_program().display(), error))
}

pub(super) fn failed(program: &str, output: &Output) -> MutantError {
    MutantError::new(program, format!("{}: {}", output.status, first_line(output)))
}

fn succeeded(program: &str, output: Output) -> Result<Output, MutantError> {
    if output.status.success() { Ok(output) } else { Err(failed(program, &output)) }
}

/// The first line of a program's error output.
fn first_line(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let is_error = |line: &&str| line.starts_with("error");
    let line = text.lines().find(is_error).or_else(|| text.lines().next());
    line.unwrap_or_default().to_owned()
}
