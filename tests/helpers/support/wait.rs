//! Waits for a condition, with a time limit.

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for something before it fails. This is far longer than anything takes on
/// an idle machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `condition` returns a value.
#[track_caller]
pub fn wait_for<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_up_to(PATIENCE, what, condition)
}

/// The same, for something that may take longer than [`PATIENCE`].
#[track_caller]
pub fn wait_up_to<T>(
    patience: Duration,
    what: &str,
    mut condition: impl FnMut() -> Option<T>,
) -> T {
    let deadline = Instant::now() + patience;
    loop {
        if let Some(result) = condition() {
            return result;
        }
        assert!(Instant::now() < deadline, "waited {patience:?} for {what}");
        thread::sleep(Duration::from_millis(10)); // polls
    }
}

/// Waits until `condition` holds.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}
