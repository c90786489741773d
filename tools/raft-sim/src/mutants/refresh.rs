//! Updates the patches that define mutants after the source has changed. The lines around a mutant
//! may have been reworded, and its code may have moved within the file or to another file.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::subprocess::{command_error, run_command, tracked_files};
use super::{Mutant, MutantError};

/// The maximum number of context lines on each side of an edit.
const MAX_CONTEXT_LINES: usize = 3;

/// The result of refreshing one patch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RefreshResult {
    /// The patch still applies.
    UpToDate,
    /// The patch was rewritten with the current context lines.
    Rewritten,
    /// An edit can no longer be located unambiguously. The string identifies the edit.
    Conflict(String),
}

/// One run of changed lines, with the lines before and after it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct PatchEdit {
    /// The zero-based line number of the first old line.
    start_line: usize,
    context_before: Vec<String>,
    old_lines: Vec<String>,
    new_lines: Vec<String>,
    context_after: Vec<String>,
}

/// Rewrites a patch if it no longer applies to the source tree at `root`.
pub fn refresh(root: &Path, mutant: &Mutant) -> Result<RefreshResult, MutantError> {
    let patch = mutant.read_patch()?;
    if applies_cleanly(root, mutant)? {
        return Ok(RefreshResult::UpToDate);
    }
    let mut edits_by_file: BTreeMap<PathBuf, Vec<(usize, PatchEdit)>> = BTreeMap::new();
    for (file, edit) in parse_edits(&patch) {
        let Some((file, line)) = locate_edit(root, &file, &edit)? else {
            let line =
                edit.old_lines.iter().chain(&edit.new_lines).next().map_or("", |line| line.trim());
            return Ok(RefreshResult::Conflict(format!("{}: {line}", file.display())));
        };
        edits_by_file.entry(file).or_default().push((line, edit));
    }
    let mut changed_files = Vec::new();
    for (file, mut edits) in edits_by_file {
        let path = root.join(&file);
        let text = fs::read_to_string(&path).map_err(MutantError::with_path(&path))?;
        let mut lines: Vec<&str> = text.lines().collect();
        // Apply the edits from last to first, so that none shifts the position of another.
        edits.sort_by_key(|(line, _)| std::cmp::Reverse(*line));
        for (line, edit) in &edits {
            lines.splice(
                *line..line + edit.old_lines.len(),
                edit.new_lines.iter().map(String::as_str),
            );
        }
        let patched = lines.join("\n") + "\n";
        changed_files.push((file, text, patched));
    }
    let header = patch.split_once("\ndiff --git ").map_or("", |(header, _)| header);
    let text = format!("{header}\n{}", create_diff(&changed_files)?);
    fs::write(&mutant.path, text).map_err(MutantError::with_path(&mutant.path))?;
    Ok(RefreshResult::Rewritten)
}

fn applies_cleanly(root: &Path, mutant: &Mutant) -> Result<bool, MutantError> {
    let mut command = Command::new("git");
    command.args(["apply", "--check"]).arg(&mutant.path).current_dir(root);
    Ok(run_command(&mut command)?.status.success())
}

/// Returns the edits of a patch, each with its file.
fn parse_edits(patch: &str) -> Vec<(PathBuf, PatchEdit)> {
    let mut edits = Vec::new();
    for file_diff in patch.split("\ndiff --git ").skip(1) {
        let name =
            file_diff.lines().find_map(|line| line.strip_prefix("+++ b/")).unwrap_or_default();
        for hunk in file_diff.split("\n@@ -").skip(1) {
            let first_line =
                hunk.split([',', ' ']).next().and_then(|first_line| first_line.parse().ok());
            let lines: Vec<&str> = hunk.lines().skip(1).collect();
            let hunk_edits = parse_hunk(&lines, first_line.unwrap_or(1_usize).saturating_sub(1));
            edits.extend(hunk_edits.into_iter().map(|edit| (PathBuf::from(name), edit)));
        }
    }
    edits
}

/// Returns the edits in a hunk that starts at line `first_line`.
fn parse_hunk(lines: &[&str], first_line: usize) -> Vec<PatchEdit> {
    let is_change = |line: &&str| line.starts_with(['+', '-']);
    let lines_with_prefix = |lines: &[&str], prefix: char| -> Vec<String> {
        lines.iter().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned).collect()
    };
    let (mut edits, mut context_start) = (Vec::new(), 0);
    while let Some(edit_start) =
        lines[context_start..].iter().position(is_change).map(|offset| context_start + offset)
    {
        let edit_end = lines[edit_start..]
            .iter()
            .position(|line| !is_change(line))
            .map(|offset| edit_start + offset);
        let edit_end = edit_end.unwrap_or(lines.len());
        let next_edit_start = lines[edit_end..]
            .iter()
            .position(is_change)
            .map_or(lines.len(), |offset| edit_end + offset);
        let added_line_count =
            lines[..edit_start].iter().filter(|line| line.starts_with('+')).count();
        edits.push(PatchEdit {
            start_line: first_line + edit_start - added_line_count,
            context_before: lines_with_prefix(
                &lines[context_start.max(edit_start.saturating_sub(MAX_CONTEXT_LINES))..edit_start],
                ' ',
            ),
            old_lines: lines_with_prefix(&lines[edit_start..edit_end], '-'),
            new_lines: lines_with_prefix(&lines[edit_start..edit_end], '+'),
            context_after: lines_with_prefix(
                &lines[edit_end..next_edit_start.min(edit_end + MAX_CONTEXT_LINES)],
                ' ',
            ),
        });
        context_start = edit_end;
    }
    edits
}

/// Returns the file and line where an edit now belongs: in its original file, or else in the only
/// other file of the same crate that contains its lines.
fn locate_edit(
    root: &Path,
    file: &Path,
    edit: &PatchEdit,
) -> Result<Option<(PathBuf, usize)>, MutantError> {
    if let Ok(text) = fs::read_to_string(root.join(file))
        && let Some(line) = edit.find_position(&text)
    {
        return Ok(Some((file.to_owned(), line)));
    }
    let mut candidates = Vec::new();
    // Code only moves within its own `src` directory: that of the node or of `raft-gate`.
    let directory = file.ancestors().find(|directory| directory.ends_with("src"));
    let sources = tracked_files(root, directory.unwrap_or(Path::new("src")))?.into_iter();
    for other_file in
        sources.filter(|other_file| other_file != file && root.join(other_file).exists())
    {
        let path = root.join(&other_file);
        let text = fs::read_to_string(&path).map_err(MutantError::with_path(&path))?;
        candidates.extend(edit.find_position(&text).map(|line| (other_file, line)));
    }
    Ok(if candidates.len() == 1 { candidates.pop() } else { None })
}

impl PatchEdit {
    /// Returns the line of `text` where this edit belongs: the position that matches the old lines
    /// and the most context. If several positions match the full context, the one nearest to the
    /// original line wins. Any other ambiguity yields `None`.
    fn find_position(&self, text: &str) -> Option<usize> {
        let lines: Vec<&str> = text.lines().collect();
        let mut context_lens: Vec<(usize, usize)> = (0..=self.context_before.len())
            .flat_map(|before| (0..=self.context_after.len()).map(move |after| (before, after)))
            .collect();
        context_lens.sort_by_key(|(before, after)| std::cmp::Reverse((before + after, *before)));
        for (before, after) in context_lens {
            let pattern: Vec<&str> = self.context_before[self.context_before.len() - before..]
                .iter()
                .chain(&self.old_lines)
                .chain(&self.context_after[..after])
                .map(String::as_str)
                .collect();
            // Skip a pattern of little more than braces and blank lines, which occur everywhere.
            if !pattern.iter().any(|line| line.matches(char::is_alphanumeric).count() > 3) {
                continue;
            }
            let positions = (0..(lines.len() + 1).saturating_sub(pattern.len()))
                .filter(|line| lines[*line..].starts_with(&pattern))
                .map(|line| line + before);
            let positions: Vec<usize> = positions.collect();
            let is_full_context =
                before == self.context_before.len() && after == self.context_after.len();
            match positions[..] {
                [] => {}
                [position] => return Some(position),
                _ if is_full_context => {
                    return positions
                        .into_iter()
                        .min_by_key(|candidate| candidate.abs_diff(self.start_line));
                }
                _ => return None,
            }
        }
        None
    }
}

/// Creates a patch from (path, original text, patched text) triples.
fn create_diff(changed_files: &[(PathBuf, String, String)]) -> Result<String, MutantError> {
    let directory = tempfile::tempdir().map_err(MutantError::with_path(&std::env::temp_dir()))?;
    for (file, original, patched) in changed_files {
        for (side, text) in [("a", original), ("b", patched)] {
            let path = directory.path().join(side).join(file);
            let parent = path.parent().unwrap_or(&path);
            fs::create_dir_all(parent).map_err(MutantError::with_path(parent))?;
            fs::write(&path, text).map_err(MutantError::with_path(&path))?;
        }
    }
    let mut command = Command::new("git");
    command.args(["diff", "--no-index", "--no-prefix", "--no-color", "--no-ext-diff", "a", "b"]);
    let diff_output = run_command(command.current_dir(directory.path()))?;
    // Exit code 1 means that the files differ.
    if diff_output.status.code() != Some(1) {
        return Err(command_error("git diff", &diff_output));
    }
    let text = String::from_utf8_lossy(&diff_output.stdout);
    Ok(text.split_inclusive('\n').filter(|line| !line.starts_with("index ")).collect())
}
