//! What a node tells operators: its log events, and its HTTP port.

pub(super) mod event_log;
pub(super) mod http;
