//! The files of a source tree in memory, where the bugs are planted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::programs::{first_line, output, tracked};
use super::switch::{self, Change, LIBRARY_ROOT};
use super::{Mutant, MutantError};

/// Why a bug can't be planted.
#[derive(Debug)]
pub enum Unfit {
    /// The patch doesn't fit the tree.
    NotApplied(String),
    /// The patch can't be put behind a switch.
    NotBuilt(String),
}

/// What a patch does, with the name of the file for each change.
type Changes = Vec<(PathBuf, Change)>;

/// The content of each file that git tracks, by its name within the tree.
#[derive(Clone, Debug)]
pub struct Tree(BTreeMap<PathBuf, Vec<u8>>);

impl Tree {
    /// Reads the tree at `root`.
    pub fn read(root: &Path) -> Result<Tree, MutantError> {
        let mut files = BTreeMap::new();
        for name in tracked(root, Path::new("."))? {
            let path = root.join(&name);
            files.insert(name, fs::read(&path).map_err(MutantError::file(&path))?);
        }
        Ok(Tree(files))
    }

    /// A hash of everything that [`Tree::with_bugs`] uses. Git may not track a new patch yet.
    pub(super) fn fingerprint(&self, mutants: &[Mutant]) -> Result<u64, MutantError> {
        let mut patches = Vec::new();
        for mutant in mutants {
            patches.push((mutant.full_name(), mutant.patch()?));
        }
        Ok(BuildHasherDefault::<DefaultHasher>::new().hash_one((&self.0, patches)))
    }

    /// Says why a bug can't be planted in this tree, unless it can.
    pub fn why_unfit(&self, mutant: &Mutant) -> Result<Option<Unfit>, MutantError> {
        Ok(self.changes(mutant)?.err())
    }

    /// This tree with all bugs that fit it, each behind its switch.
    pub(super) fn with_bugs(&self, mutants: &[Mutant]) -> Result<Tree, MutantError> {
        let mut names = Vec::new();
        let mut by_file: BTreeMap<PathBuf, Vec<(usize, Change)>> = BTreeMap::new();
        for mutant in mutants {
            let Ok(changes) = self.changes(mutant)? else { continue };
            let bug = names.len();
            names.push(mutant.full_name());
            for (file, change) in changes {
                by_file.entry(file).or_default().push((bug, change));
            }
        }
        let mut files = self.0.clone();
        for (file, changes) in by_file {
            let text = switch::with_changes(&file, &self.text(&file), &changes)
                .map_err(|why| MutantError::new(file.display(), why))?;
            files.insert(file, text.into_bytes());
        }
        let library = files.entry(LIBRARY_ROOT.into()).or_default();
        library.extend(switch::definition(&names).bytes());
        Ok(Tree(files))
    }

    /// Makes a directory hold exactly these files.
    pub(super) fn write(&self, directory: &Path) -> Result<(), MutantError> {
        for name in files_below(directory, Path::new(""))? {
            if !self.0.contains_key(&name) {
                let path = directory.join(name);
                fs::remove_file(&path).map_err(MutantError::file(&path))?;
            }
        }
        for (name, content) in &self.0 {
            let path = directory.join(name);
            // A file that is the same already isn't touched, so that it isn't compiled again.
            if !fs::read(&path).is_ok_and(|found| found == *content) {
                write_file(&path, content)?;
            }
        }
        Ok(())
    }

    /// Applies a patch to temporary copies of its files, and compares them with the originals.
    fn changes(&self, mutant: &Mutant) -> Result<Result<Changes, Unfit>, MutantError> {
        let scratch = tempfile::tempdir().map_err(MutantError::file(&std::env::temp_dir()))?;
        let copies = scratch.path().join("tree");
        let files = mutant.files()?;
        for file in &files {
            write_file(&copies.join(file), self.text(file).as_bytes())?;
        }
        let mut apply = Command::new("git");
        apply.arg("apply").arg(&mutant.path).current_dir(&copies);
        // The copies may be inside a working tree. Git must not use that one.
        apply.env("GIT_CEILING_DIRECTORIES", scratch.path());
        let applied = output(&mut apply)?;
        if !applied.status.success() {
            return Ok(Err(Unfit::NotApplied(first_line(&applied))));
        }
        let mut all = Vec::new();
        for file in files {
            let path = copies.join(&file);
            let patched = fs::read_to_string(&path).map_err(MutantError::file(&path))?;
            match switch::changes(&self.text(&file), &patched) {
                Ok(changes) => all.extend(changes.into_iter().map(|change| (file.clone(), change))),
                Err(why) => return Ok(Err(Unfit::NotBuilt(format!("{}: {why}", file.display())))),
            }
        }
        Ok(Ok(all))
    }

    /// A missing file is empty.
    fn text(&self, file: &Path) -> String {
        let content = self.0.get(file).map(Vec::as_slice).unwrap_or_default();
        String::from_utf8_lossy(content).into_owned()
    }
}

fn write_file(path: &Path, content: &[u8]) -> Result<(), MutantError> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory).map_err(MutantError::file(directory))?;
    fs::write(path, content).map_err(MutantError::file(path))
}

/// All files below a directory of a tree, by their names within the tree.
fn files_below(tree: &Path, directory: &Path) -> Result<BTreeSet<PathBuf>, MutantError> {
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
            names.extend(files_below(tree, &name)?);
        } else {
            names.insert(name);
        }
    }
    Ok(names)
}
