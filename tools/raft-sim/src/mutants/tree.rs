//! The files of a source tree in memory, where the bugs are planted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::subprocess::{first_error_line, run_command, tracked_files};
use super::switch::{self, FunctionChange, LIBRARY_ROOT};
use super::{Mutant, MutantError};

/// Why a bug can't be planted.
#[derive(Debug)]
pub enum PatchError {
    /// The patch doesn't fit the tree.
    NotApplied(String),
    /// The patch can't be put behind a switch.
    NotBuilt(String),
}

/// What a patch does, with the name of the file for each change.
type PatchChanges = Vec<(PathBuf, FunctionChange)>;

/// The content of each file that git tracks, by its name within the tree.
#[derive(Clone, Debug)]
pub struct SourceTree(BTreeMap<PathBuf, Vec<u8>>);

impl SourceTree {
    /// Reads the tree at `root`.
    pub fn read(root: &Path) -> Result<SourceTree, MutantError> {
        let mut files = BTreeMap::new();
        for name in tracked_files(root, Path::new("."))? {
            let path = root.join(&name);
            files.insert(name, fs::read(&path).map_err(MutantError::with_path(&path))?);
        }
        Ok(SourceTree(files))
    }

    /// A hash of everything that [`SourceTree::with_mutants`] uses. Git may not track a new patch yet.
    pub(super) fn fingerprint(&self, mutants: &[Mutant]) -> Result<u64, MutantError> {
        let mut patches = Vec::new();
        for mutant in mutants {
            patches.push((mutant.full_name(), mutant.read_patch()?));
        }
        Ok(BuildHasherDefault::<DefaultHasher>::new().hash_one((&self.0, patches)))
    }

    /// Says why a bug can't be planted in this tree, unless it can.
    pub fn find_patch_error(&self, mutant: &Mutant) -> Result<Option<PatchError>, MutantError> {
        Ok(self.patch_changes(mutant)?.err())
    }

    /// This tree with all bugs that fit it, each behind its switch.
    pub(super) fn with_mutants(&self, mutants: &[Mutant]) -> Result<SourceTree, MutantError> {
        let mut names = Vec::new();
        let mut by_file: BTreeMap<PathBuf, Vec<(usize, FunctionChange)>> = BTreeMap::new();
        for mutant in mutants {
            let Ok(changes) = self.patch_changes(mutant)? else { continue };
            let mutant_index = names.len();
            names.push(mutant.full_name());
            for (file, change) in changes {
                by_file.entry(file).or_default().push((mutant_index, change));
            }
        }
        let mut files = self.0.clone();
        for (file, changes) in by_file {
            let text = switch::apply_changes(&file, &self.file_text(&file), &changes)
                .map_err(|reason| MutantError::new(file.display(), reason))?;
            files.insert(file, text.into_bytes());
        }
        let library = files.entry(LIBRARY_ROOT.into()).or_default();
        library.extend(switch::switch_source(&names).bytes());
        Ok(SourceTree(files))
    }

    /// Makes a directory hold exactly these files.
    pub(super) fn write_to(&self, directory: &Path) -> Result<(), MutantError> {
        for name in list_files(directory, Path::new(""))? {
            if !self.0.contains_key(&name) {
                let path = directory.join(name);
                fs::remove_file(&path).map_err(MutantError::with_path(&path))?;
            }
        }
        for (name, content) in &self.0 {
            let path = directory.join(name);
            // A file that is the same already isn't touched, so that it isn't compiled again.
            if !fs::read(&path).is_ok_and(|existing| existing == *content) {
                write_file(&path, content)?;
            }
        }
        Ok(())
    }

    /// Applies a patch to temporary copies of its files, and compares them with the originals.
    fn patch_changes(
        &self,
        mutant: &Mutant,
    ) -> Result<Result<PatchChanges, PatchError>, MutantError> {
        let scratch = tempfile::tempdir().map_err(MutantError::with_path(&std::env::temp_dir()))?;
        let copy_dir = scratch.path().join("tree");
        let files = mutant.changed_files()?;
        for file in &files {
            write_file(&copy_dir.join(file), self.file_text(file).as_bytes())?;
        }
        let mut apply = Command::new("git");
        apply.arg("apply").arg(&mutant.path).current_dir(&copy_dir);
        // The copies may be inside a working tree. Git must not use that one.
        apply.env("GIT_CEILING_DIRECTORIES", scratch.path());
        let apply_output = run_command(&mut apply)?;
        if !apply_output.status.success() {
            return Ok(Err(PatchError::NotApplied(first_error_line(&apply_output))));
        }
        let mut all_changes = Vec::new();
        for file in files {
            let path = copy_dir.join(&file);
            let patched = fs::read_to_string(&path).map_err(MutantError::with_path(&path))?;
            match switch::diff_functions(&self.file_text(&file), &patched) {
                Ok(changes) => {
                    all_changes.extend(changes.into_iter().map(|change| (file.clone(), change)))
                }
                Err(reason) => {
                    return Ok(Err(PatchError::NotBuilt(format!("{}: {reason}", file.display()))));
                }
            }
        }
        Ok(Ok(all_changes))
    }

    /// A missing file is empty.
    fn file_text(&self, file: &Path) -> String {
        let content = self.0.get(file).map(Vec::as_slice).unwrap_or_default();
        String::from_utf8_lossy(content).into_owned()
    }
}

fn write_file(path: &Path, content: &[u8]) -> Result<(), MutantError> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory).map_err(MutantError::with_path(directory))?;
    fs::write(path, content).map_err(MutantError::with_path(path))
}

/// All files below a directory of a tree, by their names within the tree.
fn list_files(tree: &Path, directory: &Path) -> Result<BTreeSet<PathBuf>, MutantError> {
    let path = tree.join(directory);
    let mut names = BTreeSet::new();
    if !path.exists() {
        return Ok(names);
    }
    for entry in fs::read_dir(&path).map_err(MutantError::with_path(&path))? {
        let entry = entry.map_err(MutantError::with_path(&path))?;
        let name = directory.join(entry.file_name());
        let kind = entry.file_type().map_err(MutantError::with_path(&entry.path()))?;
        if kind.is_dir() {
            names.extend(list_files(tree, &name)?);
        } else {
            names.insert(name);
        }
    }
    Ok(names)
}
