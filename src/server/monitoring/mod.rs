//! What a node tells operators: its log events, and its HTTP port.

pub(super) mod http;
pub(super) mod journal;
