//! Tests of the crates that `cargo package` builds from this repository.

use std::path::Path;
use std::process::Command;

#[test]
fn crates_can_be_packaged_with_readme_and_licences() {
    raft_test_support::deadline::start();
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let target = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO"))
        .args(["package", "--workspace", "--no-verify", "--allow-dirty", "--offline"])
        .arg("--target-dir")
        .arg(target.path())
        .current_dir(repository)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    for name in ["raft-node", "raft-ctl"] {
        let root_dir = format!("{name}-{}", env!("CARGO_PKG_VERSION"));
        let package = target.path().join("package").join(format!("{root_dir}.crate"));
        let listing = Command::new("tar").arg("tzf").arg(package).output().unwrap();
        let files = String::from_utf8(listing.stdout).unwrap();
        for file in ["README.md", "LICENSE-MIT", "LICENSE-APACHE"] {
            let file = format!("{root_dir}/{file}");
            assert!(files.lines().any(|line| line == file), "{file} is missing:\n{files}");
        }
    }
}
