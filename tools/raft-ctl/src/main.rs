//! The entry point of `raft-ctl`, the command-line client and administration tool.

use std::process::ExitCode;

fn main() -> ExitCode {
    raft_ctl::run()
}
