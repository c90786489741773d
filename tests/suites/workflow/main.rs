//! The scripts that test and release the project, in a checkout where cargo and the simulator are mocks.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod checkout;
mod ci;
mod features;
mod instructions;
mod soak;
mod test_command;
