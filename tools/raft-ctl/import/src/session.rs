//! The client sessions in which an import writes. A session makes a retried write take effect only
//! once.

use std::time::Duration;

/// A session that was idle for longer than this is opened again, because a cluster may remove it after
/// an hour without requests.
pub(super) const MAX_IDLE_TIME: Duration = Duration::from_secs(600);

/// Returns a unique session name.
pub(super) fn random_name() -> String {
    format!("import-{:016x}", rand::random::<u64>())
}
