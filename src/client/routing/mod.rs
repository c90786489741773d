//! Decides which node a client talks to, and when it tries the next one.

pub(super) mod backoff;
pub(super) mod cluster_binding;
pub(super) mod endpoint;
pub(super) mod leader_finder;
pub(super) mod leader_probe;
pub(super) mod routes;
