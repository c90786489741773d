//! Runs cargo from tests.

use std::process::Command;

/// Returns a cargo command without the environment variables that cargo sets for tests. The build
/// script of `ring` watches them, so `ring` and all its dependents would be rebuilt here, and again
/// by the developer's next command.
pub fn command() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_MANIFEST_")
            || text.starts_with("CARGO_PKG_")
            || text == "OUT_DIR"
            || text == "RUSTC_BOOTSTRAP"
        {
            cargo.env_remove(&name);
        }
    }
    cargo
}
