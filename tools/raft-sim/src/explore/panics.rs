//! Turns a panic of the core into a finding.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    /// The message of the panic in the present attempt. `None` outside of attempts.
    static MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Does something that may panic. Returns the panic's message in that case, without printing it.
///
/// This needs a build in which panics unwind. The release profile doesn't.
pub(crate) fn attempt<T>(act: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let otherwise = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            let is_expected = MESSAGE.with_borrow_mut(|message| {
                message.as_mut().map(|message| *message = panic.to_string()).is_some()
            });
            if !is_expected || cfg!(panic = "abort") {
                otherwise(panic);
            }
        }));
    });
    MESSAGE.set(Some(String::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(act));
    let message = MESSAGE.take().unwrap_or_default();
    result.map_err(|_| message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_returned_with_its_place() {
        assert_eq!(attempt(|| 7), Ok(7));
        let message = attempt(|| assert_eq!(1, 2, "numbers")).unwrap_err();
        assert!(message.contains("panics.rs") && message.contains("numbers"), "{message}");
    }
}
