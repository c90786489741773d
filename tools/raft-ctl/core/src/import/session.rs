//! The sessions in which an import writes. In a session, a write that is retried takes effect once.

use std::time::Duration;

/// A session that was idle for longer than this is opened again, because a cluster may remove it after
/// an hour without requests.
pub(super) const MAX_IDLE_TIME: Duration = Duration::from_secs(600);

/// A name that no other session has.
pub(super) fn random_name() -> String {
    format!("import-{:016x}", rand::random::<u64>())
}
