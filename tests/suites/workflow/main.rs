//! Tests of the project's test and release scripts. The scripts run in a temporary checkout in
//! which cargo and the simulator are mocks.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod checkout;
mod ci;
mod features;
mod instructions;
mod soak;
mod test_command;
