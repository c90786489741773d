//! The commands for sets.
