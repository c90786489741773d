//! Monitoring interfaces for operators: the event log and the HTTP endpoints.

pub(super) mod event_log;
pub(super) mod http;
