//! Helpers that run `raft-ctl`, with pipes or on a pseudoterminal.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

/// The exit code and output of a `raft-ctl` run.
#[derive(Debug)]
pub(crate) struct ProcessOutput {
    /// Appears in the messages of failed assertions.
    _command_line: String,
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) stdout_bytes: Vec<u8>,
}

impl ProcessOutput {
    #[track_caller]
    pub(crate) fn expect_code(self, code: i32) -> ProcessOutput {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    /// Asserts that standard output contains `expected`.
    #[track_caller]
    pub(crate) fn expect_stdout(self, expected: &str) -> ProcessOutput {
        assert!(self.stdout.contains(expected), "stdout doesn't contain {expected:?}: {self:?}");
        self
    }

    /// Asserts that standard error contains `expected`.
    #[track_caller]
    pub(crate) fn expect_stderr(self, expected: &str) -> ProcessOutput {
        assert!(self.stderr.contains(expected), "stderr doesn't contain {expected:?}: {self:?}");
        self
    }
}

pub(crate) const RAFT_CTL_BIN: &str = env!("CARGO_BIN_EXE_raft-ctl");

pub(crate) fn split_args(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Builds a `raft-ctl` command with an empty environment.
pub(crate) fn raft_ctl_command(args: &[&str]) -> Command {
    let mut command = Command::new(RAFT_CTL_BIN);
    command.args(args).env_clear().current_dir("/");
    command
}

/// Builds a command that a test will send signals to. It would otherwise inherit the test's ignored
/// signals, for example under `nohup` or in a script's background job.
pub(crate) fn command_with_default_signals(program: &str) -> Command {
    let mut command = Command::new("/usr/bin/env");
    // Go through `sh`, since `env` would mistake a path that contains `=` for a variable.
    command.args(["--default-signal", "/bin/sh", "-c", "exec \"$0\" \"$@\"", program]);
    command
}

/// Runs `raft-ctl` with `path` as its last argument.
pub(crate) fn run_with_path(args: &[&str], path: &Path) -> ProcessOutput {
    let path = path.display().to_string();
    raft_ctl(&[args, &[&path]].concat(), b"")
}

/// Runs `raft-ctl` with `input` on standard input.
pub(crate) fn raft_ctl(args: &[&str], input: &[u8]) -> ProcessOutput {
    raft_test_support::deadline::start();
    let mut process = raft_ctl_command(args);
    process.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = process.spawn().unwrap();
    let mut stdin = process.stdin.take().unwrap();
    let input = input.to_vec();
    let stdin_writer = thread::spawn(move || {
        // The program may have exited without reading its input.
        let _ = stdin.write_all(&input);
    });
    let output = process.wait_with_output().unwrap();
    stdin_writer.join().unwrap();
    ProcessOutput {
        _command_line: args.join(" "),
        code: output.status.code().unwrap(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        stdout_bytes: output.stdout,
    }
}

/// Returns what `raft-ctl` prints on a terminal with this many columns, without styles.
pub(crate) fn terminal_output(columns: u16, args: &[&str]) -> String {
    let (_, screen) = run_on_terminal(columns, None, &mut raft_ctl_command(args));
    strip_styles(&screen).replace("\r\n", "\n")
}

/// Opens a pseudoterminal, and returns its master and slave sides.
pub(crate) fn open_pty() -> (File, File) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&master).unwrap();
    unlockpt(&master).unwrap();
    let name = ptsname(&master, Vec::new()).unwrap();
    (master.into(), File::options().read(true).write(true).open(name.to_str().unwrap()).unwrap())
}

/// Runs a command on a terminal, which is also its standard input if there are `keystrokes` to
/// type. Returns the exit code and everything written to the terminal.
pub(crate) fn run_on_terminal(
    columns: u16,
    keystrokes: Option<&str>,
    command: &mut Command,
) -> (i32, String) {
    raft_test_support::deadline::start();
    let (mut master, slave) = open_pty();
    tcsetwinsize(&slave, Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 })
        .unwrap();
    let input = match keystrokes {
        Some(keystrokes) => {
            master.write_all(keystrokes.as_bytes()).unwrap();
            Stdio::from(slave.try_clone().unwrap())
        }
        None => Stdio::null(),
    };
    let mut child = command
        .env("TERM", "xterm")
        .current_dir("/")
        .stdin(input)
        .stdout(slave.try_clone().unwrap())
        .stderr(slave)
        .spawn()
        .unwrap();
    // Drop the slave handles that `command` still holds.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut screen = Vec::new();
    // Reading fails once all slave handles are closed.
    let _ = master.read_to_end(&mut screen);
    (child.wait().unwrap().code().unwrap(), String::from_utf8(screen).unwrap())
}

fn strip_styles(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap().to_owned();
    parts.fold(first, |plain, part| plain + part.split_once('m').unwrap().1)
}
