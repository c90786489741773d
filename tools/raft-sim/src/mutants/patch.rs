//! Reads the patch files that define the mutants, and parses their headers.

use std::fmt::Display;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The directory of the patches, relative to the root of the source tree.
pub const PATCH_DIRECTORY: &str = "tools/raft-sim/mutants";

/// The prefixes of the optional lines in a patch header.
const SCOPE_PREFIX: &str = "Scope: ";
const SEED_PREFIX: &str = "Seed: ";

/// A deliberate bug, defined by a patch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mutant {
    /// The mutant's row in the failure catalogue, for example C1 or S13.
    pub catalogue_id: String,
    /// The name of the mutant, which follows the catalogue id in the file name.
    pub name: String,
    /// What the bug breaks.
    pub broken_behavior: String,
    /// What a user would lose because of it.
    pub user_impact: String,
    /// The model checker scope that kills (detects) the mutant, if random seeds trigger the bug too
    /// rarely.
    pub scope: Option<String>,
    /// A seed that killed the mutant. After a source change, the seed may produce a different
    /// simulation.
    pub seed: Option<u64>,
    /// The path of the patch.
    pub path: PathBuf,
}

/// An error while reading or evaluating mutants.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MutantError(String);

impl MutantError {
    /// Creates an error about `subject`, which is a file or a program.
    pub fn new(subject: impl Display, message: impl Display) -> MutantError {
        MutantError(format!("{subject}: {message}"))
    }

    /// Returns a function that adds `path` to an I/O error.
    pub fn with_path(path: &Path) -> impl FnOnce(io::Error) -> MutantError {
        move |error| MutantError::new(path.display(), error)
    }
}

/// Reads all mutants of a source tree, sorted by catalogue id.
pub fn read_mutants(root: &Path) -> Result<Vec<Mutant>, MutantError> {
    let directory = root.join(PATCH_DIRECTORY);
    let mut mutants = Vec::new();
    for entry in fs::read_dir(&directory).map_err(MutantError::with_path(&directory))? {
        let path = entry.map_err(MutantError::with_path(&directory))?.path();
        if path.extension().is_some_and(|extension| extension == "patch") {
            mutants.push(Mutant::read(path)?);
        }
    }
    mutants.sort_by_key(|mutant| (sort_key(&mutant.catalogue_id), mutant.name.clone()));
    Ok(mutants)
}

impl Mutant {
    /// Returns the catalogue id and the name, joined as in the file name.
    #[must_use]
    pub fn full_name(&self) -> String {
        format!("{}-{}", self.catalogue_id, self.name)
    }

    pub(super) fn read_patch(&self) -> Result<String, MutantError> {
        fs::read_to_string(&self.path).map_err(MutantError::with_path(&self.path))
    }

    pub(super) fn changed_files(&self) -> Result<Vec<PathBuf>, MutantError> {
        let patch = self.read_patch()?;
        let names = patch.lines().filter_map(|line| line.strip_prefix("+++ b/"));
        Ok(names.map(PathBuf::from).collect())
    }

    /// Writes `seed` into the patch header, replacing any previous seed.
    pub fn record_seed(&self, seed: u64) -> Result<(), MutantError> {
        let patch = self.read_patch()?;
        let Some((header, diff)) = patch.split_once("\n\n") else {
            return Err(MutantError::new(
                self.path.display(),
                "expected an empty line after the header",
            ));
        };
        let fields: Vec<&str> =
            header.lines().filter(|line| !line.starts_with(SEED_PREFIX)).collect();
        let text = format!("{}\n{SEED_PREFIX}{seed}\n\n{diff}", fields.join("\n"));
        fs::write(&self.path, text).map_err(MutantError::with_path(&self.path))
    }

    fn read(path: PathBuf) -> Result<Mutant, MutantError> {
        let text = fs::read_to_string(&path).map_err(MutantError::with_path(&path))?;
        let header_error = |message: String| MutantError::new(path.display(), message);
        let mut lines = text.lines();
        let mut required_field = |name: &str| {
            let line = lines.next().and_then(|line| line.strip_prefix(name));
            let value = line.and_then(|rest| rest.strip_prefix(": ")).map(str::to_owned);
            value.ok_or_else(|| {
                header_error(format!("the header line \"{name}: ...\" is missing or out of order"))
            })
        };
        let (catalogue_id, broken_behavior, user_impact) =
            (required_field("Row")?, required_field("Breaks")?, required_field("Loses")?);
        let optional_field = |prefix| text.lines().find_map(|line| line.strip_prefix(prefix));
        let scope = optional_field(SCOPE_PREFIX).map(str::to_owned);
        let seed = optional_field(SEED_PREFIX).map(str::parse);
        let seed =
            seed.transpose().map_err(|_| header_error("the seed isn't a number".to_owned()))?;
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let Some(name) =
            stem.strip_prefix(catalogue_id.as_str()).and_then(|rest| rest.strip_prefix('-'))
        else {
            return Err(header_error(format!(
                "the file name doesn't match row {catalogue_id} in the header"
            )));
        };
        Ok(Mutant {
            name: name.to_owned(),
            catalogue_id,
            broken_behavior,
            user_impact,
            scope,
            seed,
            path,
        })
    }
}

/// Orders catalogue ids by letter, then by number.
fn sort_key(catalogue_id: &str) -> (char, u32) {
    let number = catalogue_id.get(1..).and_then(|digits| digits.parse().ok());
    (catalogue_id.chars().next().unwrap_or_default(), number.unwrap_or(u32::MAX))
}
