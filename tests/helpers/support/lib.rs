//! Test helpers that don't depend on the product, so that the unit tests of any crate can use them.

#![allow(missing_docs, clippy::unwrap_used, reason = "this is test code")]

pub mod allocator;
pub mod cargo;
pub mod certificates;
pub mod deadline;
pub mod process;
pub mod wait;
