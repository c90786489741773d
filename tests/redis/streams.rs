//! The commands for streams.
