//! Catches panics of the consensus core, so that they can be reported as violations.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    /// Receives the panic message during a call of `catch_panic`, and is `None` otherwise.
    static PANIC_MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `action`. If it panics, returns the panic message without printing it.
///
/// This requires a build in which panics unwind, which they don't in the release profile.
pub(crate) fn catch_panic<T>(action: impl FnOnce() -> T) -> Result<T, String> {
    static INSTALL_HOOK: Once = Once::new();
    INSTALL_HOOK.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let is_captured = PANIC_MESSAGE.with_borrow_mut(|message| {
                message.as_mut().map(|message| *message = info.to_string()).is_some()
            });
            if !is_captured || cfg!(panic = "abort") {
                previous_hook(info);
            }
        }));
    });
    PANIC_MESSAGE.set(Some(String::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(action));
    let message = PANIC_MESSAGE.take().unwrap_or_default();
    result.map_err(|_| message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caught_panic_includes_message_and_location() {
        assert_eq!(catch_panic(|| 7), Ok(7));
        let message = catch_panic(|| assert_eq!(1, 2, "numbers")).unwrap_err();
        assert!(message.contains("panics.rs") && message.contains("numbers"), "{message}");
    }
}
