//! Runs git, cargo and the simulator, and reports their failures.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use super::MutantError;

/// The files in a folder of the tree that git tracks.
pub(super) fn tracked(root: &Path, folder: &Path) -> Result<BTreeSet<PathBuf>, MutantError> {
    let mut command = Command::new("git");
    command.args(["ls-files", "-z"]).arg(folder).current_dir(root);
    let listed = succeeded("git ls-files", output(&mut command)?)?;
    Ok(String::from_utf8_lossy(&listed.stdout).split_terminator('\0').map(PathBuf::from).collect())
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
pub(super) fn first_line(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let is_error = |line: &&str| line.starts_with("error");
    let line = text.lines().find(is_error).or_else(|| text.lines().next());
    line.unwrap_or_default().to_owned()
}
