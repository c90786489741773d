//! A temporary checkout that contains the project's real scripts and mocks of the programs that
//! they run.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use tempfile::TempDir;

use crate::repo_root;

pub(crate) struct MockCheckout(TempDir);

impl MockCheckout {
    pub(crate) fn with_scripts(scripts: &[&str]) -> MockCheckout {
        raft_test_support::deadline::start();
        let checkout = MockCheckout(tempfile::tempdir().unwrap());
        for script in scripts {
            let original = repo_root().join(script);
            checkout.write(script, &fs::read_to_string(original).unwrap());
        }
        checkout
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes an executable file.
    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // Another test may spawn a process concurrently. If that process inherited the open file,
        // executing the file would fail with "text file busy". So only a child process opens it.
        let mut shell = Command::new("sh");
        shell.args(["-c", "printf %s \"$0\" >\"$1\"", text]).arg(&path);
        assert!(shell.status().unwrap().success());
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    pub(crate) fn commit(&self) {
        self.run_expecting("git add --all", 0);
        self.run_expecting(
            "git -c user.name=a -c user.email=a commit --allow-empty --message=a",
            0,
        );
    }

    /// Builds a command from the space-separated `line`, with the mocks in `bin` first on its
    /// `PATH`.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new("env");
        let path = format!("{}:{}", self.path("bin").display(), env::var("PATH").unwrap());
        command.args(line.split(' ')).current_dir(self.0.path());
        command.env_clear().env("PATH", path);
        command
    }

    /// Runs a command, asserts that it exits with `code`, and returns its stdout followed by its
    /// stderr.
    #[track_caller]
    pub(crate) fn run_expecting(&self, line: &str, code: i32) -> String {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}:\n{text}");
        text
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "no {expected:?} in:\n{text}");
}
