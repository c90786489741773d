//! The options of `lock` and `elect`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;

use super::parse;

#[derive(Args, Debug)]
#[command(
    override_usage = "raft-ctl lock [OPTIONS] NAME [-- COMMAND [ARGUMENTS]...]",
    after_help = LOCK_HELP
)]
pub struct LockArgs {
    /// Name of the lock; the keys NAME/lock-NUMBER are its queue
    pub name: OsString,
    #[command(flatten)]
    pub options: LockOptions,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "raft-ctl elect [OPTIONS] NAME\n       \
                      raft-ctl elect [OPTIONS] NAME CANDIDATE [-- COMMAND [ARGUMENTS]...]",
    after_help = "Without CANDIDATE, print the elected candidate; the exit code is 1 if there is \
                  none. With CANDIDATE, do the same as `lock`, and show CANDIDATE to other clients."
)]
pub struct ElectArgs {
    /// Name of the election; its candidates are the keys NAME/lock-NUMBER
    pub name: OsString,
    /// Value that other clients see once this candidate is elected
    pub candidate: Option<OsString>,
    /// Accept a CANDIDATE that looks like a file or standard input, such as @NAME or -
    #[arg(long)]
    pub literal: bool,
    #[command(flatten)]
    pub options: LockOptions,
}

/// Options for acquiring and holding a lock.
#[derive(Args, Debug)]
pub struct LockOptions {
    /// Release the lock if the client is unresponsive for this long, at most 1h
    #[arg(
        long,
        value_name = "TIME",
        default_value = "10s",
        value_parser = parse::session_timeout
    )]
    pub ttl: Duration,
    /// Give up after waiting for this time, for example 30s; 0s doesn't wait [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse::duration_with_unit)]
    pub wait: Option<Duration>,
    /// Run this command while the lock is held
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

const LOCK_HELP: &str = "\
COMMAND runs while the lock is held, and raft-ctl exits with its exit code. If the lock \
is lost, for example because its key was deleted, COMMAND and everything that it has started \
get SIGTERM, then SIGKILL, and the exit code is 5. The same happens to COMMAND if raft-ctl is \
killed. Without COMMAND, the lock is held until standard input ends or the program is \
stopped. SIGUSR1 and SIGUSR2 are forwarded to COMMAND while it runs, and otherwise ignored.

COMMAND receives the fencing token in RAFT_LOCK_TOKEN. A process that was paused can't know that \
it has lost its lock. So send the token with each request to the resource that the lock \
protects, and have the resource reject any token lower than the highest it has seen.";
