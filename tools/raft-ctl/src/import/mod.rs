//! Imports keys: JSON lines as they arrive, and the snapshot of any other source in three passes.

mod check;
mod collection;
mod compare;
mod crew;
mod etcd;
mod exports;
mod following;
mod foreign;
mod lines;
mod lookup;
mod moving;
mod open;
mod plain;
mod probe;
pub(crate) mod redis;
mod remote;
mod source;
mod worker;

pub(crate) use lookup::deadlines;
pub(crate) use moving::run;
pub(crate) use open::{Input, open};
pub(crate) use plain::{Imported, Stopped, Why, check, import};
