//! Updates patches when the source has changed. The lines around a planted bug may be reworded, and
//! its code may move within the file or to another one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::programs::{failed, output, tracked};
use super::{Mutant, MutantError};

/// The most lines of context on each side of a change.
const CONTEXT: usize = 3;

/// The result for one patch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refreshed {
    /// The patch fits the tree.
    Fits,
    /// The patch was rewritten with the present lines around its changes.
    Rewritten,
    /// A change no longer has an unambiguous place. The text says which.
    Lost(String),
}

/// One run of changed lines, with the lines before and after it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct Edit {
    /// The number of the first old line, counted from 0.
    at: usize,
    before: Vec<String>,
    old: Vec<String>,
    new: Vec<String>,
    after: Vec<String>,
}

/// Rewrites a patch if it no longer fits the tree at `root`.
pub fn refresh(root: &Path, mutant: &Mutant) -> Result<Refreshed, MutantError> {
    let patch = mutant.patch()?;
    if fits(root, mutant)? {
        return Ok(Refreshed::Fits);
    }
    let mut placed: BTreeMap<PathBuf, Vec<(usize, Edit)>> = BTreeMap::new();
    for (file, edit) in edits(&patch) {
        let Some((file, line)) = place(root, &file, &edit)? else {
            let line = edit.old.iter().chain(&edit.new).next().map_or("", |line| line.trim());
            return Ok(Refreshed::Lost(format!("{}: {line}", file.display())));
        };
        placed.entry(file).or_default().push((line, edit));
    }
    let mut changed = Vec::new();
    for (file, mut edits) in placed {
        let path = root.join(&file);
        let text = fs::read_to_string(&path).map_err(MutantError::file(&path))?;
        let mut lines: Vec<&str> = text.lines().collect();
        // From last to first, so that no change moves the place of another.
        edits.sort_by_key(|(line, _)| std::cmp::Reverse(*line));
        for (line, edit) in &edits {
            lines.splice(*line..line + edit.old.len(), edit.new.iter().map(String::as_str));
        }
        let patched = lines.join("\n") + "\n";
        changed.push((file, text, patched));
    }
    let head = patch.split_once("\ndiff --git ").map_or("", |(head, _)| head);
    let text = format!("{head}\n{}", diff(&changed)?);
    fs::write(&mutant.path, text).map_err(MutantError::file(&mutant.path))?;
    Ok(Refreshed::Rewritten)
}

fn fits(root: &Path, mutant: &Mutant) -> Result<bool, MutantError> {
    let mut command = Command::new("git");
    command.args(["apply", "--check"]).arg(&mutant.path).current_dir(root);
    Ok(output(&mut command)?.status.success())
}

/// The changes of a patch, each with its file.
fn edits(patch: &str) -> Vec<(PathBuf, Edit)> {
    let mut edits = Vec::new();
    for part in patch.split("\ndiff --git ").skip(1) {
        let name = part.lines().find_map(|line| line.strip_prefix("+++ b/")).unwrap_or_default();
        for hunk in part.split("\n@@ -").skip(1) {
            let first = hunk.split([',', ' ']).next().and_then(|first| first.parse().ok());
            let lines: Vec<&str> = hunk.lines().skip(1).collect();
            let edits_of_hunk = edits_of(&lines, first.unwrap_or(1_usize).saturating_sub(1));
            edits.extend(edits_of_hunk.into_iter().map(|edit| (PathBuf::from(name), edit)));
        }
    }
    edits
}

/// The changes in the lines of a hunk. `first` is the number of the first line.
fn edits_of(lines: &[&str], first: usize) -> Vec<Edit> {
    let is_change = |line: &&str| line.starts_with(['+', '-']);
    let texts = |lines: &[&str], mark: char| -> Vec<String> {
        lines.iter().filter_map(|line| line.strip_prefix(mark)).map(str::to_owned).collect()
    };
    let (mut edits, mut start) = (Vec::new(), 0);
    while let Some(from) = lines[start..].iter().position(is_change).map(|at| start + at) {
        let end = lines[from..].iter().position(|line| !is_change(line)).map(|at| from + at);
        let end = end.unwrap_or(lines.len());
        let next = lines[end..].iter().position(is_change).map_or(lines.len(), |at| end + at);
        let added = lines[..from].iter().filter(|line| line.starts_with('+')).count();
        edits.push(Edit {
            at: first + from - added,
            before: texts(&lines[start.max(from.saturating_sub(CONTEXT))..from], ' '),
            old: texts(&lines[from..end], '-'),
            new: texts(&lines[from..end], '+'),
            after: texts(&lines[end..next.min(end + CONTEXT)], ' '),
        });
        start = end;
    }
    edits
}

/// The file and line to which a change now belongs: in its own file, or else in the only other file
/// of its crate that has its lines.
fn place(root: &Path, file: &Path, edit: &Edit) -> Result<Option<(PathBuf, usize)>, MutantError> {
    if let Ok(text) = fs::read_to_string(root.join(file))
        && let Some(line) = edit.find(&text)
    {
        return Ok(Some((file.to_owned(), line)));
    }
    let mut found = Vec::new();
    // Code moves within its crate: that of the node, or that of the gate.
    let folder = file.ancestors().find(|folder| folder.ends_with("src"));
    let sources = tracked(root, folder.unwrap_or(Path::new("src")))?.into_iter();
    for other in sources.filter(|other| other != file && root.join(other).exists()) {
        let path = root.join(&other);
        let text = fs::read_to_string(&path).map_err(MutantError::file(&path))?;
        found.extend(edit.find(&text).map(|line| (other, line)));
    }
    Ok(if found.len() == 1 { found.pop() } else { None })
}

impl Edit {
    /// The line to which this change belongs in a text: the only place that has its old lines and
    /// matches as much of the context as any place does.
    fn find(&self, text: &str) -> Option<usize> {
        let lines: Vec<&str> = text.lines().collect();
        let mut contexts: Vec<(usize, usize)> = (0..=self.before.len())
            .flat_map(|before| (0..=self.after.len()).map(move |after| (before, after)))
            .collect();
        contexts.sort_by_key(|(before, after)| std::cmp::Reverse((before + after, *before)));
        for (before, after) in contexts {
            let wanted: Vec<&str> = self.before[self.before.len() - before..]
                .iter()
                .chain(&self.old)
                .chain(&self.after[..after])
                .map(String::as_str)
                .collect();
            // Braces and blank lines occur everywhere.
            if !wanted.iter().any(|line| line.matches(char::is_alphanumeric).count() > 3) {
                continue;
            }
            let places = (0..(lines.len() + 1).saturating_sub(wanted.len()))
                .filter(|line| lines[*line..].starts_with(&wanted))
                .map(|line| line + before);
            let places: Vec<usize> = places.collect();
            let is_whole = before == self.before.len() && after == self.after.len();
            match places[..] {
                [] => {}
                [place] => return Some(place),
                _ if is_whole => return places.into_iter().min_by_key(|at| at.abs_diff(self.at)),
                _ => return None,
            }
        }
        None
    }
}

/// Makes the patch from the first text of each file to the second.
fn diff(changed: &[(PathBuf, String, String)]) -> Result<String, MutantError> {
    let directory = tempfile::tempdir().map_err(MutantError::file(&std::env::temp_dir()))?;
    for (file, original, patched) in changed {
        for (side, text) in [("a", original), ("b", patched)] {
            let path = directory.path().join(side).join(file);
            let parent = path.parent().unwrap_or(&path);
            fs::create_dir_all(parent).map_err(MutantError::file(parent))?;
            fs::write(&path, text).map_err(MutantError::file(&path))?;
        }
    }
    let mut command = Command::new("git");
    command.args(["diff", "--no-index", "--no-prefix", "--no-color", "--no-ext-diff", "a", "b"]);
    let made = output(command.current_dir(directory.path()))?;
    // Exit code 1 means that the files differ.
    if made.status.code() != Some(1) {
        return Err(failed("git diff", &made));
    }
    let text = String::from_utf8_lossy(&made.stdout);
    Ok(text.split_inclusive('\n').filter(|line| !line.starts_with("index ")).collect())
}
