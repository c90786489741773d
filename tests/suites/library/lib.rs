//! Checks that code written against the library of each release still compiles. A compile error in
//! an included file means a breaking API change. tests/data/versions/README.md describes how the
//! files are generated.

#![deny(deprecated)]
#![allow(unused, clippy::all, reason = "the recorded code is only compiled")]

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

use raft_node::*;

/// The placeholder body of every method in the recorded trait implementations.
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
#[cfg(feature = "all")]
include!("../../data/versions/0.11-released/library.txt");
#[cfg(feature = "all")]
include!("../../data/versions/0.12-released/library.txt");
