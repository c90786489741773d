//! Lua scripting. Scripts run in a child process of the node, the *interpreter*, which is killed if
//! it takes too long, so that no script can crash or block a node. A script's commands reach the
//! node through shared memory.
//!
//! `runner`, `watchdog`, `placement` and `pinning` are the node's side. `protocol` defines the
//! messages, which `mailbox` transfers through `shared_memory`. The other modules run in the
//! interpreter. `strings.c` replaces Lua's hash function for long strings.
//!
//! A *call* is a client's single command or transaction. It may run several scripts, which share
//! one time limit.

mod bits;
mod child;
mod conversion;
mod errors;
mod instance;
mod json;
mod limits;
mod mailbox;
mod memory;
mod msgpack;
mod native;
mod pinning;
mod placement;
mod protocol;
mod redis_call;
mod runner;
mod sandbox;
mod shared_memory;
mod state;
mod structs;
mod watchdog;

pub use child::serve_if_child;
pub use runner::{LuaRunner, ProcessRunner, ThreadRunner};
