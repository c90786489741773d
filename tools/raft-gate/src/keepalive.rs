//! The TCP keepalive setting, with which the gate detects clients whose host has disappeared.

use std::time::Duration;

/// The idle time after which the kernel starts to send keepalive probes, as in Redis.
pub(crate) const TCP_KEEPALIVE_TIME: Duration = Duration::from_secs(300);
