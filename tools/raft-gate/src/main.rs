//! `raft-gate`: serves clients of Redis and of etcd from a cluster.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

raft_ops::limit_huge_pages_at_start!();

fn main() -> ExitCode {
    raft_ops::allocator::limit_arena_block_size(&ALLOCATOR);
    raft_gate::run()
}
