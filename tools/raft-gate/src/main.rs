//! `raft-gate`: a proxy that serves Redis and etcd clients from a Raft cluster.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

raft_ops::limit_huge_pages_at_start!();

fn main() -> ExitCode {
    raft_ops::allocator::limit_arena_block_size(&ALLOCATOR);
    raft_gate::run()
}
