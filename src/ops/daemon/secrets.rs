//! Keeping keys and tokens in the process.

use rustix::process::{DumpableBehavior, set_dumpable_behavior};

/// Lets the process leave no core file, and no other process of its user read its memory. Both
/// could contain keys and tokens.
pub fn keep_secrets() {
    // The call can't fail with this value. If it did, the process would work as before.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
}

#[cfg(test)]
mod tests {
    use rustix::process::dumpable_behavior;

    use super::*;

    #[test]
    fn a_process_that_keeps_secrets_leaves_no_core_file() {
        let before = dumpable_behavior().unwrap();
        keep_secrets();
        assert_eq!(dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
        set_dumpable_behavior(before).unwrap();
    }
}
