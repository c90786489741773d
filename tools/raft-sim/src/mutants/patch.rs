//! Reads the patches and their headers.

use std::fmt::Display;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The folder of the patches, relative to the root of the tree.
pub const DIRECTORY: &str = "tools/raft-sim/mutants";

/// These begin the optional lines of a patch's head.
const SCOPE_FIELD: &str = "Scope: ";
const SEED_FIELD: &str = "Seed: ";

/// A planted bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mutant {
    /// The row of the failure catalogue that the bug belongs to, for example C1 or S13.
    pub row: String,
    /// The name of the bug. In the file's name it follows the row.
    pub name: String,
    /// What the bug breaks.
    pub breaks: String,
    /// What a user would lose because of it.
    pub loses: String,
    /// The scope of the explorer that finds the bug, if it is too rare for seeds.
    pub scope: Option<String>,
    /// A seed that has found the bug. A later change of the source may have given it another world.
    pub seed: Option<u64>,
    /// The path of the patch.
    pub path: PathBuf,
}

/// Why planted bugs can't be read or judged.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MutantError(String);

impl MutantError {
    /// Says what is wrong with a file or a program.
    pub fn new(subject: impl Display, what: impl Display) -> MutantError {
        MutantError(format!("{subject}: {what}"))
    }

    /// Adds the path to an error of the system.
    pub fn file(path: &Path) -> impl FnOnce(io::Error) -> MutantError {
        move |error| MutantError::new(path.display(), error)
    }
}

/// Reads the planted bugs of a tree, in the order of their rows.
pub fn read_all(root: &Path) -> Result<Vec<Mutant>, MutantError> {
    let directory = root.join(DIRECTORY);
    let mut mutants = Vec::new();
    for entry in fs::read_dir(&directory).map_err(MutantError::file(&directory))? {
        let path = entry.map_err(MutantError::file(&directory))?.path();
        if path.extension().is_some_and(|extension| extension == "patch") {
            mutants.push(Mutant::read(path)?);
        }
    }
    mutants.sort_by_key(|mutant| (place(&mutant.row), mutant.name.clone()));
    Ok(mutants)
}

impl Mutant {
    /// Row and name, as in the file's name.
    #[must_use]
    pub fn full_name(&self) -> String {
        format!("{}-{}", self.row, self.name)
    }

    pub(super) fn patch(&self) -> Result<String, MutantError> {
        fs::read_to_string(&self.path).map_err(MutantError::file(&self.path))
    }

    /// The files that the patch changes.
    pub(super) fn files(&self) -> Result<Vec<PathBuf>, MutantError> {
        let patch = self.patch()?;
        let names = patch.lines().filter_map(|line| line.strip_prefix("+++ b/"));
        Ok(names.map(PathBuf::from).collect())
    }

    /// Writes a seed into the head of the patch, in place of the former one.
    pub fn record_seed(&self, seed: u64) -> Result<(), MutantError> {
        let patch = self.patch()?;
        let Some((head, diff)) = patch.split_once("\n\n") else {
            return Err(MutantError::new(self.path.display(), "no empty line follows its head"));
        };
        let fields: Vec<&str> = head.lines().filter(|line| !line.starts_with(SEED_FIELD)).collect();
        let text = format!("{}\n{SEED_FIELD}{seed}\n\n{diff}", fields.join("\n"));
        fs::write(&self.path, text).map_err(MutantError::file(&self.path))
    }

    fn read(path: PathBuf) -> Result<Mutant, MutantError> {
        let text = fs::read_to_string(&path).map_err(MutantError::file(&path))?;
        let wrong = |what: String| MutantError::new(path.display(), what);
        let mut lines = text.lines();
        let mut field = |name: &str| {
            let line = lines.next().and_then(|line| line.strip_prefix(name));
            let value = line.and_then(|rest| rest.strip_prefix(": ")).map(str::to_owned);
            value.ok_or_else(|| wrong(format!("its head has no line \"{name}: ...\" in its place")))
        };
        let (row, breaks, loses) = (field("Row")?, field("Breaks")?, field("Loses")?);
        let optional = |field| text.lines().find_map(|line| line.strip_prefix(field));
        let scope = optional(SCOPE_FIELD).map(str::to_owned);
        let seed = optional(SEED_FIELD).map(str::parse);
        let seed = seed.transpose().map_err(|_| wrong("its seed is no number".to_owned()))?;
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let Some(name) = stem.strip_prefix(row.as_str()).and_then(|rest| rest.strip_prefix('-'))
        else {
            return Err(wrong(format!("its head says row {row}, and its name another")));
        };
        Ok(Mutant { name: name.to_owned(), row, breaks, loses, scope, seed, path })
    }
}

/// Rows in the order of their numbers.
fn place(row: &str) -> (char, u32) {
    let number = row.get(1..).and_then(|digits| digits.parse().ok());
    (row.chars().next().unwrap_or_default(), number.unwrap_or(u32::MAX))
}
