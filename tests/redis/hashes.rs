//! The commands for hashes.
