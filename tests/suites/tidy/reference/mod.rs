//! Keeps the lists in docs/guide/reference/ equal to the names in the source code.
//!
//! The names come from the source's tokens rather than from running programs, because many appear
//! only after rare faults. `UPDATE_GOLDEN=1` regenerates the tables, except those of JSON keys.

mod events;
mod health_reasons;
mod json_keys;
mod metrics;
mod page;
mod tokens;
