//! Runs the program, also on a terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command as Process, Stdio};
use std::thread;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

/// The result of running the program.
#[derive(Debug)]
pub(crate) struct Ran {
    /// The command line, for the message of a failed check.
    _arguments: String,
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
    pub(crate) raw: Vec<u8>,
}

impl Ran {
    #[track_caller]
    pub(crate) fn exits(self, code: i32) -> Ran {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    /// Checks that standard output contains this.
    #[track_caller]
    pub(crate) fn prints(self, part: &str) -> Ran {
        assert!(self.out.contains(part), "{part:?} isn't printed: {self:?}");
        self
    }

    /// Checks that standard error contains this.
    #[track_caller]
    pub(crate) fn says(self, part: &str) -> Ran {
        assert!(self.err.contains(part), "{part:?} isn't said: {self:?}");
        self
    }
}

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_raft-ctl");

pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// The program with these arguments, and without an environment.
pub(crate) fn program(arguments: &[&str]) -> Process {
    let mut process = Process::new(PROGRAM);
    process.args(arguments).env_clear().current_dir("/");
    process
}

/// A program that a test will send signals to. It would otherwise ignore those that the test
/// ignores, as under `nohup` or in the background of a script.
pub(crate) fn interruptible(program: &str) -> Process {
    let mut process = Process::new("/usr/bin/env");
    // `env` would take a path with `=` for a variable.
    process.args(["--default-signal", "/bin/sh", "-c", "exec \"$0\" \"$@\"", program]);
    process
}

/// Runs the program with this path as its last argument.
pub(crate) fn run_on(arguments: &[&str], path: &Path) -> Ran {
    let path = path.display().to_string();
    raft_ctl(&[arguments, &[&path]].concat(), b"")
}

/// Runs the program.
pub(crate) fn raft_ctl(arguments: &[&str], input: &[u8]) -> Ran {
    raft_test_support::deadline::start();
    let mut process = program(arguments);
    process.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = process.spawn().unwrap();
    let mut stdin = process.stdin.take().unwrap();
    let input = input.to_vec();
    let feeder = thread::spawn(move || {
        // The program may have exited without reading its input.
        let _ = stdin.write_all(&input);
    });
    let output = process.wait_with_output().unwrap();
    feeder.join().unwrap();
    Ran {
        _arguments: arguments.join(" "),
        code: output.status.code().unwrap(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
        raw: output.stdout,
    }
}

/// What the program shows on a terminal with this many columns, without styles.
pub(crate) fn on_terminal(columns: u16, arguments: &[&str]) -> String {
    let (_, shown) = with_terminal(columns, None, &mut program(arguments));
    without_styles(&shown).replace("\r\n", "\n")
}

/// A new terminal: the side of its user, and the side of a program.
pub(crate) fn open_terminal() -> (File, File) {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap();
    (terminal.into(), File::options().read(true).write(true).open(name.to_str().unwrap()).unwrap())
}

/// Runs a program on a terminal, with what is typed there if it reads from it. Returns its exit code
/// and everything that the terminal got.
pub(crate) fn with_terminal(
    columns: u16,
    typed: Option<&str>,
    program: &mut Process,
) -> (i32, String) {
    raft_test_support::deadline::start();
    let (mut terminal, end) = open_terminal();
    tcsetwinsize(&end, Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 })
        .unwrap();
    let input = match typed {
        Some(typed) => {
            terminal.write_all(typed.as_bytes()).unwrap();
            Stdio::from(end.try_clone().unwrap())
        }
        None => Stdio::null(),
    };
    let mut process = program
        .env("TERM", "xterm")
        .current_dir("/")
        .stdin(input)
        .stdout(end.try_clone().unwrap())
        .stderr(end)
        .spawn()
        .unwrap();
    // The command keeps the ends that it has given to the process.
    program.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut shown = Vec::new();
    // Reading fails once the other end is closed everywhere.
    let _ = terminal.read_to_end(&mut shown);
    (process.wait().unwrap().code().unwrap(), String::from_utf8(shown).unwrap())
}

fn without_styles(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap().to_owned();
    parts.fold(first, |plain, part| plain + part.split_once('m').unwrap().1)
}
