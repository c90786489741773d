//! Protects the private keys and tokens in the process's memory.

use rustix::process::{DumpableBehavior, set_dumpable_behavior};

/// Disables core dumps, and prevents other processes of the same user from reading this process's
/// memory. Either could leak keys and tokens.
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
        let original_behavior = dumpable_behavior().unwrap();
        disable_core_dumps();
        assert_eq!(dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
        set_dumpable_behavior(original_behavior).unwrap();
    }
}
