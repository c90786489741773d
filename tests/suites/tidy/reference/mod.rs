//! Keeps the lists in docs/guide/reference/ equal to the names in the source code.
//!
//! Events and health reasons come from their types. Metrics and JSON keys come from the source's
//! tokens, because many appear only after rare faults. `UPDATE_GOLDEN=1` regenerates the tables,
//! except those of JSON keys.

mod events;
mod json_keys;
mod metrics;
mod page;
mod tokens;
