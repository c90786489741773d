//! Tracks the entry that a state machine is applying, so that the panic hook can report it.

use std::cell::Cell;

use raft_model::LogId;

thread_local! {
    static CURRENT_ENTRY: Cell<Option<LogId>> = const { Cell::new(None) };
}

/// Runs `apply`. If it panics, the panic hook names this entry. `apply` must catch the panic
/// itself, or the entry would stay set.
pub fn with_apply_context<T>(entry: LogId, apply: impl FnOnce() -> T) -> T {
    CURRENT_ENTRY.set(Some(entry));
    let result = apply();
    CURRENT_ENTRY.set(None);
    result
}

/// Returns the explanation to append to a panic report, if this thread is applying an entry.
pub(super) fn current_explanation() -> Option<String> {
    CURRENT_ENTRY.get().map(explain_apply_panic)
}

/// Explains the consequences of a panic while applying `entry`, and how to recover.
pub fn explain_apply_panic(entry: LogId) -> String {
    format!(
        "the state machine panicked while it applied entry {entry}. The entry is committed, so \
         every node will apply it, even after a restart: fix the state machine, then start the \
         nodes again. Nothing was lost; `raft-ctl log` shows the entry"
    )
}
