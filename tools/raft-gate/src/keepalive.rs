//! How the gate notices clients whose host has gone.

use std::time::Duration;

/// After this silence the system asks a client's host whether the connection still exists, as with Redis.
pub(crate) const TCP_KEEPALIVE_TIME: Duration = Duration::from_secs(300);
