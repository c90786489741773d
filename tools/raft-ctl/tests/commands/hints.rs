//! Tests that the commands in hints are safe to paste into a shell.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::support::{raft_ctl, terminal_output};

/// A shell would split this name, and expand its parts.
const AWKWARD_NAME: &str = "it's a $HOME *";

/// Returns the first text in backticks that starts with `start`.
#[track_caller]
fn hinted_command<'a>(text: &'a str, start: &str) -> &'a str {
    let mut commands = text.split('`').skip(1).step_by(2);
    commands.find(|command| command.starts_with(start)).unwrap_or_else(|| panic!("{text}"))
}

/// Returns the words into which a shell turns `command`.
fn shell_words(command: &str) -> Vec<String> {
    let script = format!("printf '%s\\n' {command}");
    let output = Command::new("sh").args(["-c", &script]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

/// Writes a configuration with an awkward name, and creates its certificates. Returns the paths of
/// the file and of the certificates' directory.
fn init_tls(parent: &tempfile::TempDir) -> [String; 2] {
    let paths =
        [AWKWARD_NAME, "tls files"].map(|name| format!("{}/{name}", parent.path().display()));
    let [config, directory] = &paths;
    let nodes = "[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = 1\n";
    fs::write(config, format!("[Tls]\nMode = require\nDirectory = {directory}\n{nodes}")).unwrap();
    raft_ctl(&["-c", config, "tls", "init"], b"").expect_code(0);
    paths
}

#[test]
fn hint_names_the_same_configuration_and_stays_on_one_line() {
    let parent = tempfile::tempdir().unwrap();
    let [config, _] = init_tls(&parent);
    let screen = terminal_output(40, &["-c", &config, "tls", "revoke", "--offline", "node-1"]);
    let words = shell_words(hinted_command(&screen, "raft-ctl"));
    assert_eq!(words, ["raft-ctl", "-c", &config, "tls", "renew", "node-1"], "{screen}");
}

#[test]
fn chmod_hint_quotes_the_path() {
    let parent = tempfile::tempdir().unwrap();
    let [config, directory] = init_tls(&parent);
    let key = format!("{directory}/client.key");
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    let stderr = raft_ctl(&["-c", &config, "status"], b"").stderr;
    assert_eq!(shell_words(hinted_command(&stderr, "chmod"))[2..], [key]);
}

#[test]
fn dry_run_suggests_only_a_dry_run() {
    let parent = tempfile::tempdir().unwrap();
    let [config, _] = init_tls(&parent);
    let output =
        raft_ctl(&["-c", &config, "--dry-run", "tls", "revoke", "--offline", "node-1"], b"");
    output.expect_stdout(" --dry-run tls renew node-1`");
}
