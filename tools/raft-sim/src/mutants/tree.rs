//! An in-memory copy of the source tree, into which the mutants are inserted, each behind a runtime
//! switch. See `switch.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::subprocess::{first_error_line, run_command, tracked_files};
use super::switch::{self, FunctionChange, SWITCH_FILE};
use super::{Mutant, MutantError};

/// The reason why a mutant can't be inserted.
#[derive(Debug)]
pub enum PatchError {
    /// The patch doesn't apply to the source tree.
    NotApplied(String),
    /// The patch can't be put behind a switch.
    NotSwitchable(String),
}

/// The changes that a patch makes, each with the path of its file.
type PatchChanges = Vec<(PathBuf, FunctionChange)>;

/// The content of each file that git tracks, keyed by relative path.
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

    /// Hashes all inputs of [`SourceTree::with_mutants`]. The patches are hashed separately,
    /// because git may not track a new one yet.
    pub(super) fn fingerprint(&self, mutants: &[Mutant]) -> Result<u64, MutantError> {
        let mut patches = Vec::new();
        for mutant in mutants {
            patches.push((mutant.full_name(), mutant.read_patch()?));
        }
        Ok(BuildHasherDefault::<DefaultHasher>::new().hash_one((&self.0, patches)))
    }

    /// Returns the reason why a mutant can't be inserted into this tree, if there is one.
    pub fn find_patch_error(&self, mutant: &Mutant) -> Result<Option<PatchError>, MutantError> {
        Ok(self.patch_changes(mutant)?.err())
    }

    /// Returns a copy of this tree with all applicable mutants, each behind its switch.
    pub(super) fn with_mutants(&self, mutants: &[Mutant]) -> Result<SourceTree, MutantError> {
        let mut names = Vec::new();
        let mut changes_by_file: BTreeMap<PathBuf, Vec<(usize, FunctionChange)>> = BTreeMap::new();
        for mutant in mutants {
            let Ok(changes) = self.patch_changes(mutant)? else { continue };
            let mutant_index = names.len();
            names.push(mutant.full_name());
            for (file, change) in changes {
                changes_by_file.entry(file).or_default().push((mutant_index, change));
            }
        }
        let mut files = self.0.clone();
        for (file, changes) in changes_by_file {
            let text = switch::apply_changes(&file, &self.file_text(&file), &changes)
                .map_err(|reason| MutantError::new(file.display(), reason))?;
            files.insert(file, text.into_bytes());
        }
        let switch_file = files.entry(SWITCH_FILE.into()).or_default();
        switch_file.extend(switch::switch_source(&names).bytes());
        Ok(SourceTree(files))
    }

    /// Writes the tree to `directory`, and removes all other files there.
    pub(super) fn write_to(&self, directory: &Path) -> Result<(), MutantError> {
        for name in list_files(directory, Path::new(""))? {
            if !self.0.contains_key(&name) {
                let path = directory.join(name);
                fs::remove_file(&path).map_err(MutantError::with_path(&path))?;
            }
        }
        for (name, content) in &self.0 {
            let path = directory.join(name);
            // Leave unchanged files untouched, so that they aren't recompiled.
            if !fs::read(&path).is_ok_and(|existing| existing == *content) {
                write_file(&path, content)?;
            }
        }
        Ok(())
    }

    /// Applies a patch to temporary copies of its files, and compares them with the originals. The
    /// outer error is an I/O failure; the inner error means that the patch is unusable.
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
        let mut git_apply = Command::new("git");
        git_apply.arg("apply").arg(&mutant.path).current_dir(&copy_dir);
        // The temporary directory may be inside a git working tree, which git must not use.
        git_apply.env("GIT_CEILING_DIRECTORIES", scratch.path());
        let apply_output = run_command(&mut git_apply)?;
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
                    return Ok(Err(PatchError::NotSwitchable(format!(
                        "{}: {reason}",
                        file.display()
                    ))));
                }
            }
        }
        Ok(Ok(all_changes))
    }

    /// Returns the content of a file. A missing file counts as empty.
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

/// Lists the files under `directory` recursively, as paths relative to `tree`.
fn list_files(tree: &Path, directory: &Path) -> Result<BTreeSet<PathBuf>, MutantError> {
    let path = tree.join(directory);
    let mut names = BTreeSet::new();
    if !path.exists() {
        return Ok(names);
    }
    for entry in fs::read_dir(&path).map_err(MutantError::with_path(&path))? {
        let entry = entry.map_err(MutantError::with_path(&path))?;
        let name = directory.join(entry.file_name());
        let file_type = entry.file_type().map_err(MutantError::with_path(&entry.path()))?;
        if file_type.is_dir() {
            names.extend(list_files(tree, &name)?);
        } else {
            names.insert(name);
        }
    }
    Ok(names)
}
