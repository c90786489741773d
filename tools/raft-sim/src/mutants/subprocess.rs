//! Runs git, cargo and the simulator, and reports their failures.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use super::MutantError;

/// Lists the files that git tracks in a directory of the source tree.
pub(super) fn tracked_files(
    root: &Path,
    directory: &Path,
) -> Result<BTreeSet<PathBuf>, MutantError> {
    let mut command = Command::new("git");
    command.args(["ls-files", "-z"]).arg(directory).current_dir(root);
    let listing = require_success("git ls-files", run_command(&mut command)?)?;
    Ok(String::from_utf8_lossy(&listing.stdout).split_terminator('\0').map(PathBuf::from).collect())
}

pub(super) fn run_command(command: &mut Command) -> Result<Output, MutantError> {
    let output = command.stdin(Stdio::null()).output();
    output.map_err(|error| MutantError::new(command.get_program().display(), error))
}

pub(super) fn command_error(program: &str, output: &Output) -> MutantError {
    MutantError::new(program, format!("{}: {}", output.status, first_error_line(output)))
}

fn require_success(program: &str, output: Output) -> Result<Output, MutantError> {
    if output.status.success() { Ok(output) } else { Err(command_error(program, &output)) }
}

/// Returns the first line of standard error that starts with "error", or else its first line.
pub(super) fn first_error_line(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let is_error = |line: &&str| line.starts_with("error");
    let line = text.lines().find(is_error).or_else(|| text.lines().next());
    line.unwrap_or_default().to_owned()
}
