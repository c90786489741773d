//! Keeps the lists in docs/guide/reference/ equal to the names in the source code.
//!
//! Events, health reasons and metrics come from their tables. JSON keys come from the source's
//! tokens, because many appear only after rare faults. `UPDATE_GOLDEN=1` regenerates the tables,
//! except those of JSON keys.

mod events;
mod json_keys;
mod metrics;
mod page;
mod tokens;
