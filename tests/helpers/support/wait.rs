//! Polls for a condition, with a timeout.

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for a condition before it fails. This is far longer than anything takes on
/// an idle host.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` returns a value.
#[track_caller]
pub fn wait_for<T>(description: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_with_timeout(WAIT_TIMEOUT, description, condition)
}

/// Like `wait_for`, for a condition that may take longer than `WAIT_TIMEOUT`.
#[track_caller]
pub fn wait_with_timeout<T>(
    timeout: Duration,
    description: &str,
    mut condition: impl FnMut() -> Option<T>,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(result) = condition() {
            return result;
        }
        assert!(Instant::now() < deadline, "waited {timeout:?} for {description}");
        thread::sleep(Duration::from_millis(10)); // polls
    }
}

/// Waits until `condition` holds.
#[track_caller]
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for(description, || condition().then_some(()));
}
