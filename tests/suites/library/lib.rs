//! What programs could write against the library of each release still compiles. An error in one of the
//! included files is a broken promise. tests/data/versions/README.md says how they are made.

#![deny(deprecated)]
#![allow(unused, clippy::all, reason = "the recorded code is only compiled")]

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

use raft_node::*;

/// The body of each method in an implementation of a trait.
const fn any<T>() -> T {
    unreachable!()
}

#[cfg(feature = "client")]
include!("../../data/versions/0.1/library.txt");
#[cfg(feature = "tls")]
include!("../../data/versions/0.4-released/library.txt");
#[cfg(feature = "all")]
include!("../../data/versions/0.8-released/library.txt");
#[cfg(feature = "all")]
include!("../../data/versions/0.9-released/library.txt");
#[cfg(feature = "all")]
include!("../../data/versions/0.10-released/library.txt");
