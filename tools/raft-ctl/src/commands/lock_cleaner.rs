//! Releases a lock after raft-ctl has exited during an outage.
//!
//! Log time stops while the cluster is down, so the abandoned key would block everybody for most of
//! its TTL afterwards. Scripts need the exit code now, so raft-ctl leaves the attempts to a
//! *cleaner*: a second instance of this program, with the same options.

use std::env;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use raft_client::Lock;
use raft_ctl_core::commands::child::{self, CURRENT_EXE};
use raft_ctl_core::context::Context;

use crate::arguments;

/// The `argv[0]` that makes the program run as a cleaner.
const CLEANER_NAME: &str = "lock-cleaner";

/// A cleaner tries for the TTL, but at least this long.
const MIN_LIFETIME: Duration = Duration::from_secs(60);

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Starts cleaners for the waiters that this process has failed to remove.
pub(super) fn take_over(ttl: Duration) {
    Lock::leaving_keys().iter().for_each(|key| spawn(key, ttl));
}

/// Starts a cleaner for the waiter with this key, `NAME/SESSION`. If that fails, the key expires.
pub(super) fn spawn(key: &[u8], ttl: Duration) {
    let session = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let mut command = Command::new(CURRENT_EXE);
    command.arg0(CLEANER_NAME).arg(OsStr::from_bytes(session));
    command.arg(ttl.max(MIN_LIFETIME).as_secs().to_string()).args(env::args_os());
    // It must neither keep a pipe open nor get the signals that are meant for the script.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    let _ = child::spawn(&mut command);
}

/// Runs as a cleaner, if this process was started as one:
/// `lock-cleaner SESSION SECONDS COMMAND_LINE...`. Otherwise returns `None`.
pub(crate) fn run() -> Option<ExitCode> {
    let mut args = env::args_os();
    if args.next()? != CLEANER_NAME {
        return None;
    }
    let session = args.next()?;
    let lifetime = Duration::from_secs(args.next()?.to_str()?.parse().ok()?);
    let cli = arguments::parse(args.collect()).ok().map(|parsed| parsed.print_warnings());
    let Some(context) = cli.and_then(|cli| Context::new(cli.global).ok()) else {
        return Some(ExitCode::FAILURE);
    };
    let started_at = Instant::now();
    while started_at.elapsed() < lifetime {
        match context.client().end_session(session.as_bytes()) {
            Ok(_) => return Some(ExitCode::SUCCESS),
            Err(error) if error.is_shut_out() => break,
            Err(_) => thread::sleep(RETRY_DELAY),
        }
    }
    Some(ExitCode::FAILURE)
}
