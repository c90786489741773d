//! A deadline for a whole test, whatever it waits for: a process, a pipe, a socket or a thread.
//!
//! The helpers that start a process or a server call [`start`]. A test that may block and uses none
//! of these helpers must call it directly.

use std::cell::OnceCell;
use std::io::{self, Write};
use std::process::{self, Command};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{fs, thread};

/// Far longer than any test takes, even one that builds an earlier release.
const MAX_TEST_TIME: Duration = Duration::from_secs(20 * 60);

thread_local! {
    /// Each test runs on its own thread. When that thread exits, it drops the sender, which stops
    /// the watchdog.
    static WATCHDOG_GUARD: OnceCell<Sender<()>> = const { OnceCell::new() };
}

/// Starts the deadline of the calling test, unless it has one already.
pub fn start() {
    start_with_timeout(MAX_TEST_TIME);
}

/// Like `start`, with a custom timeout. A blocked thread can't be made to panic, so the whole test
/// binary fails when the timeout expires.
pub fn start_with_timeout(timeout: Duration) {
    let spawn_watchdog = || {
        let test_name = thread::current().name().unwrap_or("(a thread of a test)").to_owned();
        let (guard, test_exit_rx) = channel();
        thread::spawn(move || {
            if test_exit_rx.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
                // Unlike `eprintln!`, this isn't captured.
                let _ = writeln!(
                    io::stderr(),
                    "test {test_name} FAILED: it still runs after {timeout:?}"
                );
                let child_pids = descendant_pids("self");
                let _ = Command::new("sh")
                    .args(["-c", "kill -9 \"$@\"", "sh"])
                    .args(child_pids)
                    .output();
                process::exit(101);
            }
        });
        guard
    };
    WATCHDOG_GUARD.with(|guard| {
        guard.get_or_init(spawn_watchdog);
    });
}

/// Returns the ids of all direct and indirect children of the process `pid`.
fn descendant_pids(pid: &str) -> Vec<String> {
    let mut pids = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace() {
            pids.push(child.to_owned());
            pids.extend(descendant_pids(child));
        }
    }
    pids
}
