//! The commands for lists.
