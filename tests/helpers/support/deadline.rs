//! A deadline for a whole test, whatever it waits for: a process, a pipe, a socket or a thread.
//!
//! The helpers that start a process or a server call [`start`]. A test that blocks without one of
//! them calls it itself.

use std::cell::OnceCell;
use std::io::{self, Write};
use std::process::{self, Command};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{fs, thread};

/// Far longer than any test takes, also one that builds an earlier version.
const MAX_TEST_TIME: Duration = Duration::from_secs(20 * 60);

thread_local! {
    /// Each test has a thread of its own. Its end drops the sender, which ends the watchdog.
    static WATCHDOG_GUARD: OnceCell<Sender<()>> = const { OnceCell::new() };
}

/// Starts the deadline of the calling test, unless it has one already.
pub fn start() {
    start_with_timeout(MAX_TEST_TIME);
}

/// The same with another time. A blocked thread can't be made to panic, so after this time the
/// whole test program fails.
pub fn start_with_timeout(timeout: Duration) {
    let spawn_watchdog = || {
        let test_name = thread::current().name().unwrap_or("(a thread of a test)").to_owned();
        let (guard, done_rx) = channel();
        thread::spawn(move || {
            if done_rx.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
                // Unlike `eprintln!`, this isn't captured.
                let _ = writeln!(
                    io::stderr(),
                    "test {test_name} FAILED: it still runs after {timeout:?}"
                );
                let child_pids = descendants("self");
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

/// The ids of the processes that this one has started, and of those that they have started.
fn descendants(pid: &str) -> Vec<String> {
    let mut pids = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace() {
            pids.push(child.to_owned());
            pids.extend(descendants(child));
        }
    }
    pids
}
