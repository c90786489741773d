//! `raft-sim`: runs simulated clusters from the command line.

mod cli;

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// A simulation makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    cli::main()
}
