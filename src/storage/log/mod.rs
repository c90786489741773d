//! The log's segment files: their format, and how they are written, scanned and read.

pub(super) mod block;
mod digest;
pub(super) mod listing;
pub(super) mod map;
pub(super) mod open_segment;
pub(super) mod outline;
pub(super) mod reader;
pub(super) mod scan;
pub(super) mod segment;
