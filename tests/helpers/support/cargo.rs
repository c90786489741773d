//! Cargo, for tests that build something.

use std::process::Command;

/// Cargo, without the variables that it sets for the tests. The build of `ring` looks at them: it would run
/// again here, and once more with the next command of a developer, each time with all that depends on it.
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
