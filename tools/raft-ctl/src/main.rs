//! `raft-ctl`: requests, inspection and benchmark.

use std::process::ExitCode;

fn main() -> ExitCode {
    raft_ctl::run()
}
