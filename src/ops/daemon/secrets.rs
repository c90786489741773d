//! Keeping keys and tokens in the process.

use rustix::process::{DumpableBehavior, set_dumpable_behavior};

/// Lets the process leave no core file, and no other process of its user read its memory. Both
/// could contain keys and tokens.
pub fn disable_core_dumps() {
    // The call can't fail with this value. If it did, the process would work as before.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
}

#[cfg(test)]
mod tests {
    use rustix::process::dumpable_behavior;

    use super::*;

    #[test]
    fn process_becomes_non_dumpable() {
        let before = dumpable_behavior().unwrap();
        disable_core_dumps();
        assert_eq!(dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
        set_dumpable_behavior(before).unwrap();
    }
}
