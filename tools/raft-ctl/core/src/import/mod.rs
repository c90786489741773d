//! Imports keys into the cluster. `open.rs` recognizes the input, and chooses one of two ways:
//!
//! - `plain.rs` writes JSON lines as they arrive.
//! - `moving.rs` reads any other [source](source::Source) three times: to check it (`check.rs`), to write
//!   it (`writer.rs`), and to compare it with the cluster (`compare.rs`).
//!
//! Both write through a pool of connections (`pool.rs`, `worker.rs`).

mod check;
mod collection;
mod compare;
mod etcd;
mod exports;
mod fingerprint;
mod following;
mod foreign;
mod leased_lines;
mod lines;
mod lines_file;
mod lookup;
mod moving;
mod open;
mod plain;
mod pool;
mod probe;
pub mod redis;
mod remote;
mod rereadable;
mod session;
mod source;
mod worker;
mod writer;

pub(crate) use lookup::deadlines;
pub use moving::run;
pub use open::{Input, open};
pub use plain::{Imported, StopReason, Stopped, check, import};
