//! Tests of the Debian packages' scripts and unit files, without systemd. `tools/debian/test` runs
//! them under systemd.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_test_support::deadline;
use tempfile::TempDir;

use crate::support::raft_ctl;

fn packaging_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../debian").join(name)
}

/// Returns the values of `key` in a systemd unit. `unit` is relative to the raft-ctl package.
fn unit_values(unit: &str, key: &str) -> Vec<String> {
    let text = fs::read_to_string(packaging_path("raft-ctl").join(unit)).unwrap();
    let lines = text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    lines.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

#[test]
fn singleton_unit_mounts_directory_updated_by_client_tls_unit() {
    let (singleton_unit, tls_copy_unit) = ("raft-singleton@.service", "raft-client-tls.service");
    let copy_dir = format!("/run/{}", unit_values(tls_copy_unit, "RuntimeDirectory")[0]);
    assert_eq!(
        unit_values(singleton_unit, "BindReadOnlyPaths"),
        [format!("{copy_dir}:/etc/raft/tls")]
    );
    let command = ["/usr/libexec/raft-client-tls", "/etc/raft/tls", &copy_dir];
    assert_eq!(unit_values(tls_copy_unit, "ExecStartPre"), command);
    assert!(unit_values(tls_copy_unit, "ExecStart").join(" ").contains(&command.join(" ")));
    for key in ["Wants", "After"] {
        assert!(unit_values(singleton_unit, key).contains(&tls_copy_unit.to_owned()), "{key}");
    }
}

/// A file that is hidden by its own path becomes visible when it is created or replaced.
#[test]
fn secrets_that_archive_env_suggests_are_in_a_directory_hidden_from_the_gate() {
    let read = |name| fs::read_to_string(packaging_path(name)).unwrap();
    let (settings, postinst) = (read("raft-ctl/archive.env"), read("raft-ctl/postinst"));
    let hidden = unit_values("../raft-gate/raft-gate.service", "InaccessiblePaths");
    let secrets: Vec<&str> =
        settings.lines().filter_map(|line| Some(&line[line.find("=/etc/")? + 1..])).collect();
    assert!(!secrets.is_empty());
    for secret in secrets {
        let (directory, _) = secret.rsplit_once('/').unwrap();
        assert!(hidden.contains(&format!("-{directory}")), "{secret}");
        let creates = |line: &str| line.contains("install -d") && line.contains(directory);
        assert!(postinst.lines().any(creates), "{secret}");
    }
}

#[test]
fn client_tls_script_mirrors_only_client_files() {
    let host = tempfile::tempdir().unwrap();
    let [config, source_dir, copy_dir] =
        ["raft.ini", "tls", "copy"].map(|name| host.path().join(name));
    let nodes = "[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = 3111\n";
    fs::write(&config, format!("[Tls]\nMode = off\nDirectory = {}\n{nodes}", source_dir.display()))
        .unwrap();
    fs::create_dir(&copy_dir).unwrap();
    let run_tls = |args: &[&str]| {
        let output = raft_ctl(&[&["-c", config.to_str().unwrap(), "tls"], args].concat(), b"");
        assert_eq!(output.code, 0, "{output:?}");
    };
    let sync_and_check = |names: &[&str]| {
        let mut script = Command::new(packaging_path("raft-ctl/raft-client-tls"));
        assert!(script.args([&source_dir, &copy_dir]).status().unwrap().success());
        assert_eq!(fs::read_dir(&copy_dir).unwrap().count(), names.len());
        for name in names {
            let read = |file: PathBuf| (fs::read(&file).unwrap(), file.metadata().unwrap().mode());
            assert_eq!(read(copy_dir.join(name)), read(source_dir.join(name)), "{name}");
        }
    };
    let client_files = ["ca.pem", "client.pem", "client.key", "revoked.pem"];
    sync_and_check(&[]);
    run_tls(&["init"]);
    sync_and_check(&client_files);
    run_tls(&["renew", "--new-key"]);
    sync_and_check(&client_files);
    fs::set_permissions(source_dir.join("client.key"), Permissions::from_mode(0o640)).unwrap();
    sync_and_check(&client_files);

    // Unchanged files must keep their inode, since clients reload a file whenever it is replaced.
    let inode = || copy_dir.join("client.pem").metadata().unwrap().ino();
    let original_inode = inode();
    fs::remove_file(source_dir.join("revoked.pem")).unwrap();
    sync_and_check(&client_files[..3]);
    assert_eq!(inode(), original_inode);
}

#[test]
fn gate_tls_script_copies_all_but_node_and_ca_keys() {
    deadline::start();
    let host = tempfile::tempdir().unwrap();
    let [config, source_dir, copy_dir] =
        ["raft.ini", "tls", "copy"].map(|name| host.path().join(name));
    let excluded = ["node-1.key", "node-1.key.old", "ca.key", "company/host.key"];
    let included = ["ca.pem", "client.key", "gate-node-1.key", "company/any name"];
    fs::create_dir_all(source_dir.join("company")).unwrap();
    for name in excluded.iter().chain(&included) {
        fs::write(source_dir.join(name), name).unwrap();
    }
    symlink("company", source_dir.join("live")).unwrap();
    let sync = |settings: &str| {
        fs::write(&config, settings.replace("FROM", source_dir.to_str().unwrap())).unwrap();
        let mut script = Command::new(packaging_path("raft-gate/raft-gate-tls"));
        assert!(script.args([&source_dir, &copy_dir, &config]).status().unwrap().success());
    };
    let is_copied =
        |name: &str| fs::read(copy_dir.join(name)).ok() == fs::read(source_dir.join(name)).ok();
    let inode = || copy_dir.join("client.key").metadata().unwrap().ino();

    sync("[Gate]\nCertificate = FROM/node-1.pem\n");
    assert!(is_copied("node-1.key"), "the gate was given this key");
    let original_inode = inode();
    fs::write(source_dir.join("ca.pem"), "renewed").unwrap();
    fs::remove_file(source_dir.join("gate-node-1.key")).unwrap();
    sync("[Tls]\nkey: FROM/live/host.key\n[Gate]\n");
    assert_eq!(excluded.map(|name| copy_dir.join(name).exists()), [false; 4]);
    assert_eq!(included.map(is_copied), [true; 4]);
    assert!(is_copied("live/any name"));
    assert_eq!(inode(), original_inode);
}

/// Runs `raft-setup` for the directory `root/node-1`, on a host whose files are below `root` and
/// whose node isn't enabled. Returns its output, which includes the arguments of each `chown`.
fn run_setup(root: &Path) -> String {
    const MOCKS: &str = r#"
        id() { echo 0; }
        raft() { :; }
        systemctl() { [[ $1 != is-* ]]; }
        chown() { echo chown "$@"; }
        install() { if [ "$1" = -d ]; then mkdir -p "${@:8}"; else command install "${@:5}"; fi; }
    "#;
    deadline::start();
    let script = fs::read_to_string(packaging_path("raft-node/raft-setup")).unwrap();
    assert!(script.contains("\netc=/etc/raft\n"), "the script would change this host's files");
    let script = script.replace("etc=/etc/raft", "etc=$PWD/etc").replace("/var/lib/raft", "data");
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("{MOCKS}{script}"), "raft-setup", "node-1"]).current_dir(root);
    let output = bash.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn write_file(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Creates a root for [`run_setup`].
fn create_host() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for name in ["ca.pem", "node-1.pem", "node-1.key", "client.pem", "client.key"] {
        write_file(&root.path().join("node-1/tls").join(name), name);
    }
    write_file(&root.path().join("node-1/raft.ini"), "[Cluster]\n");
    root
}

#[test]
fn setup_mentions_bootstrap_only_if_a_former_member_has_no_data() {
    let host = create_host();
    let root = host.path();
    let has_hint = || run_setup(root).contains("raft-ctl bootstrap");
    assert!(!has_hint());
    write_file(&root.join("etc/raft.ini.state/member-1"), "");
    assert!(has_hint());
    write_file(&root.join("data/1/identity"), "");
    assert!(!has_hint());
    fs::remove_dir_all(root.join("data")).unwrap();
    write_file(&root.join("node-1/raft.ini"), "[Cluster]\nDataDirectory = /srv/raft\n");
    assert!(!has_hint(), "the data may be in that directory");
}

#[test]
fn setup_keeps_a_link_to_the_same_file_and_writes_through_no_link() {
    let host = create_host();
    let root = host.path();
    let (source, other) = (root.join("node-1/tls/client.key"), root.join("other"));
    let [kept, replaced] = ["client.key", "node-1.key"].map(|name| root.join("etc/tls").join(name));
    fs::create_dir_all(root.join("etc/tls")).unwrap();
    fs::set_permissions(&source, Permissions::from_mode(0o600)).unwrap();
    fs::write(&other, "other").unwrap();
    symlink(&source, &kept).unwrap();
    symlink(&other, &replaced).unwrap();

    let output = run_setup(root);
    let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
    assert!(kept.is_symlink() && !output.contains("chown"), "{output}");
    assert_eq!((mode(&source), mode(&replaced)), (0o600, 0o640));
    let contents = [&replaced, &other].map(|path| fs::read_to_string(path).unwrap());
    assert_eq!(contents, ["node-1.key", "other"]);
    assert!(!output.contains("no longer needed"), "the link needs its target: {output}");
}

/// Runs a package's `prerm` script, and returns the arguments of its `systemctl` calls.
fn run_prerm(package: &str, action: &str) -> String {
    deadline::start();
    let script = fs::read_to_string(packaging_path(package).join("prerm")).unwrap();
    // Pretend that systemd is running.
    let script = script.replace("/run/systemd/system", "/");
    let script = format!("systemctl() {{ echo \"$@\"; }}\n{script}");
    let output = Command::new("sh").args(["-c", &script, "prerm", action]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn services_stop_on_package_removal_but_not_on_upgrade() {
    for (package, template) in [("raft-ctl", "raft-singleton@"), ("raft-node", "raft@")] {
        assert_eq!(run_prerm(package, "remove"), format!("stop {template}*.service\n"));
        assert_eq!(run_prerm(package, "upgrade"), "");
    }
}

#[test]
fn node_survives_oom_kill_of_lua_interpreter() {
    assert_eq!(unit_values("../raft-node/raft@.service", "OOMPolicy"), ["continue"]);
}
