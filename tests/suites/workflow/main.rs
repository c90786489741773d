//! Tests of the project's test and release scripts. The scripts run in a temporary checkout in
//! which cargo and the simulator are mocks.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod checkout;
mod ci;
mod compare;
mod features;
mod instructions;
mod soak;
mod test_command;

use std::path::{Path, PathBuf};

fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}
