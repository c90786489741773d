//! Tests of the files that `init` and `host` write. The manual's tests start nodes with them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::support::{raft_ctl_command, split_args};

struct Workstation(TempDir);

impl Workstation {
    fn new() -> Workstation {
        Workstation(tempfile::tempdir().unwrap())
    }

    fn with_cluster() -> Workstation {
        let workstation = Workstation::new();
        workstation.run("init 10.0.0.1 db2.example.com:4000 fd00::3", 0);
        workstation
    }

    /// Asserts the exit code, and returns all output.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> String {
        let output = raft_ctl_command(&split_args(line)).current_dir(&self.0).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {text}");
        text
    }

    #[track_caller]
    fn assert_writes_nothing(&self, line: &str, code: i32, message: &str) {
        let before = self.files("");
        let output = self.run(line, code);
        assert!(output.contains(message), "{line}: {output}");
        assert!(self.files("") == before, "{line} has changed files");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// The text of everything below a directory, by relative path.
    fn files(&self, directory: &str) -> BTreeMap<String, String> {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(self.path(directory)).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            if entry.path().is_dir() {
                let inner = self.files(Path::new(directory).join(&name).to_str().unwrap());
                files
                    .extend(inner.into_iter().map(|(path, text)| (format!("{name}/{path}"), text)));
            }
            files.insert(name, fs::read_to_string(entry.path()).unwrap_or_default());
        }
        files
    }

    /// Asserts that a host's directory has the current version of its own files, and no others.
    #[track_caller]
    fn assert_current(&self, id: u16) {
        let copies = [
            ("raft.ini", "raft.ini"),
            ("tls/ca.pem", "tls/ca.pem"),
            ("tls/revoked.pem", "tls/revoked.pem"),
            ("tls/node-N.pem", "tls/node-N.pem"),
            ("tls/node-N.key", "tls/node-N.key"),
            ("tls/client.pem", "tls/client-N.pem"),
            ("tls/client.key", "tls/client-N.key"),
        ];
        let numbered = |name: &str| name.replace('N', &id.to_string());
        let copies = copies.map(|(copy, source)| (numbered(copy), self.read(&numbered(source))));
        let mut expected = BTreeMap::from(copies);
        expected.insert("tls".to_owned(), String::new());
        assert_eq!(self.files(&numbered("node-N")), expected);
        for name in ["node-N", "node-N/tls/node-N.key", "node-N/tls/client.key"] {
            let mode = self.path(&numbered(name)).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{name} isn't private");
        }
    }
}

#[test]
fn hosts_get_only_their_own_keys_and_follow_renewals() {
    let workstation = Workstation::with_cluster();
    let config = workstation.read("raft.ini");
    assert!(config.contains("Host = db2.example.com\nPort = 4000\nListen = 0.0.0.0\n"), "{config}");
    assert!(config.ends_with("Host = fd00::3\nPort = 3111\n"), "{config}");
    // The `tls` commands try to ask the nodes.
    let workstation = Workstation::new();
    workstation.run("init 127.0.0.1:1 127.0.0.1:2 127.0.0.1:3", 0);
    let users = workstation.run("tls show", 0);
    assert_eq!((users.matches("user admin").count(), users.matches("user host").count()), (1, 3));
    for line in ["tls renew --new-key", "tls revoke --offline client-2", "tls renew ca"] {
        workstation.run(line, 0);
        (1..=3).for_each(|id| workstation.assert_current(id));
    }
}

#[test]
fn init_writes_nothing_if_a_file_exists_or_an_argument_is_wrong() {
    for name in ["raft.ini", "tls", "node-2"] {
        let workstation = Workstation::new();
        symlink("missing", workstation.path(name)).unwrap();
        workstation.assert_writes_nothing("init a b c", 6, &format!("{name} exists already"));
    }
    let workstation = Workstation::new();
    for (line, code, message) in [
        ("init a b a", 2, "have the same address"),
        ("init root@a", 2, "must be a host name or an IP address"),
        ("init a:0", 2, "must be a host name or an IP address"),
        ("init a --name x\n[Storage]", 2, "--name must be valid in DNS"),
        ("init a --name x-", 2, "can't be used in certificates"),
        ("init a b c --dry-run", 0, "node-3"),
        ("host add d", 8, "where you ran `raft-ctl init`"),
    ] {
        workstation.assert_writes_nothing(line, code, message);
    }
}

#[test]
fn added_and_replaced_hosts_keep_edits_and_get_no_revoked_key() {
    let workstation = Workstation::with_cluster();
    let edited = workstation.read("node-1/raft.ini") + "Priority = 1\n";
    fs::write(workstation.path("node-1/raft.ini"), &edited).unwrap();
    workstation.assert_writes_nothing("host add 10.0.0.1", 2, "have the same address");
    workstation.assert_writes_nothing("host add 10.0.0.4 --dry-run", 0, "node-4");
    workstation.assert_writes_nothing("host replace 9", 2, "has no node");

    let three_nodes = workstation.read("raft.ini");
    assert!(workstation.run("host add 10.0.0.4", 0).contains("node-1/raft.ini differs"));
    let old_key = workstation.read("node-2/tls/node-2.key");
    assert!(workstation.run("host replace 2 10.0.0.5", 0).contains("--previous"));
    assert_ne!(workstation.read("node-2/tls/node-2.key"), old_key);
    assert!(
        workstation.read("raft.ini").contains("Host = 10.0.0.5\nPort = 4000\nListen = 0.0.0.0\n")
    );
    assert_eq!(workstation.read("node-1/raft.ini"), edited);
    (2..=4).for_each(|id| workstation.assert_current(id));

    workstation.run("tls revoke --offline node-4", 0);
    workstation.assert_writes_nothing("host replace 4", 2, "tls renew node-4`");
    fs::write(workstation.path("raft.ini"), three_nodes).unwrap();
    workstation.run("host add 10.0.0.4", 0);
    workstation.assert_current(5);

    fs::remove_file(workstation.path("tls/ca.key")).unwrap();
    assert!(workstation.run("host replace 1", 0).contains("kept as node-1/raft.ini.old"));
    fs::remove_file(workstation.path("node-1/raft.ini.old")).unwrap();
    workstation.assert_current(1);
}
