//! The `raft` binary, which runs one node or all nodes configured for this host.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// mimalloc frees many small blocks quickly. The C library's allocator sorts all free small blocks
/// whenever a large one is freed. After a snapshot, which leaves millions of them, that blocks the
/// event loop for 13 to 40 ms.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

raft_ops::limit_huge_pages_at_start!();

fn main() -> ExitCode {
    raft_ops::allocator::limit_arena_block_size(&ALLOCATOR);
    raft_ops::allocator::limit_purge_delay(&ALLOCATOR);
    #[cfg(feature = "lua")]
    if let Some(exit_code) = raft_commands::lua::serve_if_child() {
        return exit_code;
    }
    raft_cli::run_as(raft_kv_server::KV_STORE, std::env::args_os())
}
