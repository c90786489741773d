//! The scripts and units of the Debian package, without systemd. `tools/debian/test` runs them
//! with it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_test_support::deadline;

use crate::support::raft_ctl;

fn packaged(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../debian").join(name)
}

/// The values of a key in a unit of this package.
fn values(unit: &str, key: &str) -> Vec<String> {
    let text = fs::read_to_string(packaged("raft-ctl").join(unit)).unwrap();
    let lines = text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    lines.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

#[test]
fn a_singleton_mounts_the_directory_that_the_other_service_updates() {
    let (singleton, copier) = ("raft-singleton@.service", "raft-client-tls.service");
    let copy = format!("/run/{}", values(copier, "RuntimeDirectory")[0]);
    assert_eq!(values(singleton, "BindReadOnlyPaths"), [format!("{copy}:/etc/raft/tls")]);
    let command = ["/usr/libexec/raft-client-tls", "/etc/raft/tls", &copy];
    assert_eq!(values(copier, "ExecStartPre"), command);
    assert!(values(copier, "ExecStart").join(" ").contains(&command.join(" ")));
    for key in ["Wants", "After"] {
        assert!(values(singleton, key).contains(&copier.to_owned()), "{key}");
    }
}

#[test]
fn the_copy_for_singletons_follows_the_files_of_clients_and_has_no_others() {
    let host = tempfile::tempdir().unwrap();
    let [config, from, to] = ["raft.ini", "tls", "copy"].map(|name| host.path().join(name));
    let nodes = "[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = 3111\n";
    fs::write(&config, format!("[Tls]\nDirectory = {}\n{nodes}", from.display())).unwrap();
    fs::create_dir(&to).unwrap();
    let tls = |words: &[&str]| {
        let ran = raft_ctl(&[&["-c", config.to_str().unwrap(), "tls"], words].concat(), b"");
        assert_eq!(ran.code, 0, "{ran:?}");
    };
    let update = |names: &[&str]| {
        let mut script = Command::new(packaged("raft-ctl/raft-client-tls"));
        assert!(script.args([&from, &to]).status().unwrap().success());
        assert_eq!(fs::read_dir(&to).unwrap().count(), names.len());
        for name in names {
            let read = |file: PathBuf| (fs::read(&file).unwrap(), file.metadata().unwrap().mode());
            assert_eq!(read(to.join(name)), read(from.join(name)), "{name}");
        }
    };
    let all = ["ca.pem", "client.pem", "client.key", "revoked.pem"];
    update(&[]);
    tls(&["init"]);
    update(&all);
    tls(&["renew", "--new-key"]);
    update(&all);
    fs::set_permissions(from.join("client.key"), Permissions::from_mode(0o640)).unwrap();
    update(&all);

    // Clients load a file again whenever it is another one.
    let inode = || to.join("client.pem").metadata().unwrap().ino();
    let before = inode();
    fs::remove_file(from.join("revoked.pem")).unwrap();
    update(&all[..3]);
    assert_eq!(inode(), before);
}

#[test]
fn the_copy_for_the_gate_has_all_files_but_the_keys_of_nodes_and_the_ca() {
    deadline::start();
    let host = tempfile::tempdir().unwrap();
    let [config, from, to] = ["raft.ini", "tls", "copy"].map(|name| host.path().join(name));
    let hidden = ["node-1.key", "node-1.key.old", "ca.key", "company/host.key"];
    let shown = ["ca.pem", "client.key", "gate-node-1.key", "company/any name"];
    fs::create_dir_all(from.join("company")).unwrap();
    for name in hidden.iter().chain(&shown) {
        fs::write(from.join(name), name).unwrap();
    }
    symlink("company", from.join("live")).unwrap();
    let update = |settings: &str| {
        fs::write(&config, settings.replace("FROM", from.to_str().unwrap())).unwrap();
        let mut script = Command::new(packaged("raft-gate/raft-gate-tls"));
        assert!(script.args([&from, &to, &config]).status().unwrap().success());
    };
    let is_copied = |name: &str| fs::read(to.join(name)).ok() == fs::read(from.join(name)).ok();
    let inode = || to.join("client.key").metadata().unwrap().ino();

    update("[Gate]\nCertificate = FROM/node-1.pem\n");
    assert!(is_copied("node-1.key"), "the gate was given this key");
    let before = inode();
    fs::write(from.join("ca.pem"), "renewed").unwrap();
    fs::remove_file(from.join("gate-node-1.key")).unwrap();
    update("[Tls]\nkey: FROM/live/host.key\n[Gate]\n");
    assert_eq!(hidden.map(|name| to.join(name).exists()), [false; 4]);
    assert_eq!(shown.map(is_copied), [true; 4]);
    assert!(is_copied("live/any name"));
    assert_eq!(inode(), before);
}

/// What a package's `prerm` tells systemd.
fn before_removal(package: &str, action: &str) -> String {
    deadline::start();
    let script = fs::read_to_string(packaged(package).join("prerm")).unwrap();
    // As if systemd ran here.
    let script = script.replace("/run/systemd/system", "/");
    let script = format!("systemctl() {{ echo \"$@\"; }}\n{script}");
    let output = Command::new("sh").args(["-c", &script, "prerm", action]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_instances_of_a_service_stop_when_their_package_is_removed_but_not_upgraded() {
    for (package, template) in [("raft-ctl", "raft-singleton@"), ("raft-node", "raft@")] {
        assert_eq!(before_removal(package, "remove"), format!("stop {template}*.service\n"));
        assert_eq!(before_removal(package, "upgrade"), "");
    }
}

#[test]
fn a_node_outlives_its_interpreter_if_the_kernel_kills_that_for_memory() {
    assert_eq!(values("../raft-node/raft@.service", "OOMPolicy"), ["continue"]);
}
