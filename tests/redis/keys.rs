//! The commands for keys.
