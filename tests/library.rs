//! What programs could write against the library of each release still compiles. An error in one of the
//! included files is a broken promise. versions/README.md says how they are made.

#![allow(unused, deprecated, clippy::all, reason = "the recorded code is only compiled")]

use std::fmt::Debug;
use std::fs;
use std::panic::{RefUnwindSafe, UnwindSafe};

use raft_node::*;

/// The body of each method in an implementation of a trait.
const fn any<T>() -> T {
    unreachable!()
}

include!("versions/0.1/library.txt");
include!("versions/0.4-released/library.txt");
include!("versions/0.8-released/library.txt");
include!("versions/0.9-released/library.txt");

#[test]
fn the_library_of_every_release_is_included() {
    for folder in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/versions")).unwrap() {
        let name = folder.unwrap().file_name().into_string().unwrap();
        let is_included = include_str!("library.rs").contains(&format!("/{name}/library.txt"));
        assert!(is_included || !name.ends_with("-released"), "{name} is missing");
    }
}
