//! Files that can't be used.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::tls::files::{certificates, revocation_lists};

/// Loads the files after `spoil` has changed something, and returns the error.
fn error(spoil: impl FnOnce(&Path, &Authority)) -> String {
    let (directory, authority) = (TempDir::new().unwrap(), Authority::new("CA"));
    let files = files(directory.path(), &authority, Some(&authority.issue(ONE, 1)));
    spoil(directory.path(), &authority);
    let error = Credentials::load(&files).unwrap_err().to_string();
    let shown = directory.path().display().to_string();
    assert!(error.starts_with(&shown), "{error}");
    error.replace(&format!("{shown}/"), "")
}

#[test]
fn an_error_names_the_file_and_says_what_to_do() {
    let missing = error(|at, _| fs::remove_file(at.join("own.pem")).unwrap());
    assert!(missing.starts_with("own.pem: can't be read: No such file"), "{missing}");
    let empty = error(|at, _| write(&at.join("ca.pem"), ""));
    assert_eq!(empty, "ca.pem: there is no certificate in it: it must be a PEM file");
    let cut = error(|at, authority| write(&at.join("ca.pem"), &authority.pem()[..200]));
    assert_eq!(cut, "ca.pem: isn't a PEM file: its end is missing");
    let no_key = error(|at, authority| write(&at.join("own.key"), &authority.pem()));
    assert!(no_key.starts_with("own.key: there is no private key in it"), "{no_key}");
    let other_key = error(|at, authority| write(&at.join("own.key"), &authority.issue(ONE, 2).key));
    assert_eq!(other_key, "own.key: isn't the key of the certificate in own.pem");
    let other_ca = error(|at, _| write(&at.join("ca.pem"), &Authority::new("CA").pem()));
    assert!(other_ca.starts_with("own.pem: its certificate comes from none"), "{other_ca}");
    let revoked = error(|at, authority| write(&at.join("revoked.pem"), &authority.revoke(&[1])));
    assert_eq!(revoked, "own.pem: its certificate was revoked: issue another one");
    let other_list = |at: &Path, lists: &[String]| write(&at.join("revoked.pem"), &lists.concat());
    let foreign = error(|at, _| other_list(at, &[Authority::new("CA").revoke(&[7])]));
    assert!(foreign.starts_with("revoked.pem: the revocation list isn't valid for"), "{foreign}");
    let doubled =
        error(|at, authority| other_list(at, &[authority.revoke(&[7]), authority.revoke(&[1])]));
    assert!(
        doubled.starts_with("revoked.pem: has two revocation lists of the same CA"),
        "{doubled}"
    );
    let no_ca = error(|at, authority| {
        let node = authority.issue(ONE, 2).certificate;
        write(&at.join("ca.pem"), &format!("{}{node}", authority.pem()));
    });
    assert!(no_ca.starts_with("ca.pem: a certificate in it isn't a CA certificate"), "{no_ca}");
    let for_clients = error(|at, authority| authority.issue_for_clients(ONE, 2).write(at, "own"));
    assert!(for_clients.starts_with("own.pem: its certificate isn't for this"), "{for_clients}");
    let no_list = error(|at, authority| write(&at.join("revoked.pem"), &authority.pem()));
    assert!(no_list.starts_with("revoked.pem: there is no revocation list"), "{no_list}");
}

#[test]
fn the_end_of_a_certificate_hides_no_other_mistake() {
    let ended = std::time::SystemTime::now() - super::certificates::DAY;
    let foreign =
        error(|at, _| Authority::new("other").issue_until(ONE, 1, ended).write(at, "own"));
    assert!(foreign.starts_with("own.pem: its certificate comes from none"), "{foreign}");
}

#[test]
fn files_may_begin_with_a_byte_order_mark() {
    let (directory, authority) = (TempDir::new().unwrap(), Authority::new("CA"));
    let files = files(directory.path(), &authority, Some(&authority.issue(ONE, 1)));
    write(&directory.path().join("revoked.pem"), &authority.revoke(&[7]));
    for name in ["ca.pem", "own.pem", "own.key", "revoked.pem"] {
        let path = directory.path().join(name);
        write(&path, &format!("\u{feff}{}", fs::read_to_string(&path).unwrap()));
    }
    Credentials::load(&files).unwrap();
}

#[test]
fn nothing_of_joined_files_is_skipped() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("joined.pem");
    let [first, second] = ["A", "B"].map(Authority::new);
    for (mark, end) in [("", "\n"), ("\u{feff}", "\n"), ("", ""), ("\u{feff}", "")] {
        let join = |parts: [String; 2]| {
            write(&path, &parts.map(|part| format!("{mark}{}{end}", part.trim_end())).concat());
        };
        join([first.pem(), second.pem()]);
        assert_eq!(certificates(&path).unwrap().len(), 2, "{mark:?} {end:?}");
        join([first.revoke(&[7]), second.revoke(&[7])]);
        assert_eq!(revocation_lists(&path).unwrap().unwrap().len(), 2, "{mark:?} {end:?}");
    }
}

#[test]
fn a_key_that_others_may_read_is_refused() {
    let open = |mode| {
        error(|at, _| {
            fs::set_permissions(at.join("own.key"), Permissions::from_mode(mode)).unwrap();
        })
    };
    for mode in [0o604, 0o644, 0o660] {
        let text = open(mode);
        assert!(text.contains("others may read this private key"), "{text}");
        assert!(text.contains("run `chmod 6"), "{text}");
    }
}

#[test]
fn a_list_that_raft_ini_names_must_exist() {
    let (directory, authority) = (TempDir::new().unwrap(), Authority::new("CA"));
    let files = files(directory.path(), &authority, None);
    Credentials::load(&files).unwrap();
    let error = Credentials::load(&Files { revoked_may_be_missing: false, ..files }).unwrap_err();
    assert!(error.to_string().ends_with("revoked.pem: doesn't exist"), "{error}");
}

#[test]
fn a_change_of_any_file_changes_the_stamp() {
    let (directory, authority) = (TempDir::new().unwrap(), Authority::new("CA"));
    let files = files(directory.path(), &authority, Some(&authority.issue(ONE, 1)));
    let mut before = files.stamp();
    assert_eq!(files.stamp(), before);
    for name in ["ca.pem", "own.pem", "own.key", "revoked.pem"] {
        write(&directory.path().join(name), "new");
        let after = files.stamp();
        assert_ne!(after, before, "{name}");
        before = after;
    }
    fs::set_permissions(directory.path().join("own.key"), Permissions::from_mode(0o400)).unwrap();
    assert_ne!(files.stamp(), before, "a key that is no longer open to others can be loaded");
}

#[test]
fn nothing_shows_a_key() {
    let authority = Authority::new("CA");
    let issued = authority.issue(ONE, 1);
    let shown = format!("{:?}", credentials(&authority, Some(&issued)));
    assert!(shown.contains("Node(n1)"), "{shown}");
    let key = issued.key.lines().nth(1).unwrap();
    assert!(!shown.contains(&key[..20]) && !shown.to_lowercase().contains("private"), "{shown}");
    let damaged = error(|at, _| write(&at.join("own.key"), &issued.key.replace("-----END", "")));
    assert!(!damaged.contains(&key[..20]), "{damaged}");
}
