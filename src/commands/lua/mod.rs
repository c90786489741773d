//! Lua scripts. They run in a child process of the node, which is killed if it takes too long, so that
//! no script can crash or block a node. Their commands come back through shared memory.
//!
//! `runner`, `timed`, `placement` and `pinning` are the node's side. `link` has the messages, which `mailbox`
//! carries in `shared` memory. The other modules are the child's. `src/lua_strings.c` replaces Lua's hash of long strings.
//!
//! The child is also called the *interpreter*. A *call* is a client's single command or transaction; it may run
//! several scripts, which share one time limit.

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
