//! This crate has no code. It unifies the Cargo features of the dependencies, so that the tests of
//! all packages share one build of them. See its Cargo.toml.
