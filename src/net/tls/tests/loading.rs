//! Tests of loading TLS files, mainly of the errors for unusable ones. `own.pem` and `own.key` hold
//! the local certificate and its key. The numbers passed to `issue` and `revocation_list` are
//! serial numbers.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::tls::files::{read_certificates, read_revocation_lists};

/// Loads the files after `corrupt` has modified them, and returns the error message.
fn load_error(corrupt: impl FnOnce(&Path, &TestCa)) -> String {
    let (directory, authority) = (TempDir::new().unwrap(), TestCa::new("CA"));
    let files =
        write_tls_files(directory.path(), &authority, Some(&authority.issue(NODE1_NAME, 1)));
    corrupt(directory.path(), &authority);
    let error = Credentials::load(&files).unwrap_err().to_string();
    let dir_prefix = directory.path().display().to_string();
    assert!(error.starts_with(&dir_prefix), "{error}");
    error.replace(&format!("{dir_prefix}/"), "")
}

#[test]
fn load_error_names_the_file_and_the_fix() {
    let missing = load_error(|dir, _| fs::remove_file(dir.join("own.pem")).unwrap());
    assert!(missing.starts_with("own.pem: can't be read: No such file"), "{missing}");
    let empty = load_error(|dir, _| write_private_file(&dir.join("ca.pem"), ""));
    assert_eq!(empty, "ca.pem: there is no certificate in it: it must be a PEM file");
    let truncated = load_error(|dir, authority| {
        write_private_file(&dir.join("ca.pem"), &authority.pem()[..200])
    });
    assert_eq!(truncated, "ca.pem: isn't a PEM file: its end is missing");
    let no_key =
        load_error(|dir, authority| write_private_file(&dir.join("own.key"), &authority.pem()));
    assert!(no_key.starts_with("own.key: there is no private key in it"), "{no_key}");
    let other_key = load_error(|dir, authority| {
        write_private_file(&dir.join("own.key"), &authority.issue(NODE1_NAME, 2).key)
    });
    assert_eq!(other_key, "own.key: isn't the key of the certificate in own.pem");
    let other_ca =
        load_error(|dir, _| write_private_file(&dir.join("ca.pem"), &TestCa::new("CA").pem()));
    assert!(other_ca.starts_with("own.pem: its certificate comes from none"), "{other_ca}");
    let revoked = load_error(|dir, authority| {
        write_private_file(&dir.join("revoked.pem"), &authority.revocation_list(&[1]))
    });
    assert_eq!(revoked, "own.pem: its certificate was revoked: issue another one");
    let write_crls =
        |dir: &Path, crls: &[String]| write_private_file(&dir.join("revoked.pem"), &crls.concat());
    let foreign_crl =
        load_error(|dir, _| write_crls(dir, &[TestCa::new("CA").revocation_list(&[7])]));
    assert!(
        foreign_crl.starts_with("revoked.pem: the revocation list isn't valid for"),
        "{foreign_crl}"
    );
    let duplicate_crl = load_error(|dir, authority| {
        write_crls(dir, &[authority.revocation_list(&[7]), authority.revocation_list(&[1])])
    });
    assert!(
        duplicate_crl.starts_with("revoked.pem: has two revocation lists of the same CA"),
        "{duplicate_crl}"
    );
    let no_ca = load_error(|dir, authority| {
        let node_cert = authority.issue(NODE1_NAME, 2).certificate;
        write_private_file(&dir.join("ca.pem"), &format!("{}{node_cert}", authority.pem()));
    });
    assert!(no_ca.starts_with("ca.pem: a certificate in it isn't a CA certificate"), "{no_ca}");
    let client_only =
        load_error(|dir, authority| authority.issue_client_only(NODE1_NAME, 2).write(dir, "own"));
    assert!(client_only.starts_with("own.pem: its certificate isn't for this"), "{client_only}");
    let no_crl =
        load_error(|dir, authority| write_private_file(&dir.join("revoked.pem"), &authority.pem()));
    assert!(no_crl.starts_with("revoked.pem: there is no revocation list"), "{no_crl}");
}

#[test]
fn expired_certificate_does_not_hide_other_errors() {
    let expired_at = std::time::SystemTime::now() - super::certificates::DAY;
    let message = load_error(|dir, _| {
        TestCa::new("other").issue_until(NODE1_NAME, 1, expired_at).write(dir, "own")
    });
    assert!(message.starts_with("own.pem: its certificate comes from none"), "{message}");
}

#[test]
fn files_may_start_with_a_byte_order_mark() {
    let (directory, authority) = (TempDir::new().unwrap(), TestCa::new("CA"));
    let files =
        write_tls_files(directory.path(), &authority, Some(&authority.issue(NODE1_NAME, 1)));
    write_private_file(&directory.path().join("revoked.pem"), &authority.revocation_list(&[7]));
    for name in ["ca.pem", "own.pem", "own.key", "revoked.pem"] {
        let path = directory.path().join(name);
        write_private_file(&path, &format!("\u{feff}{}", fs::read_to_string(&path).unwrap()));
    }
    Credentials::load(&files).unwrap();
}

#[test]
fn concatenated_pem_files_are_read_completely() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("joined.pem");
    let [first, second] = ["A", "B"].map(TestCa::new);
    for (bom, line_ending) in [("", "\n"), ("\u{feff}", "\n"), ("", ""), ("\u{feff}", "")] {
        let write_concatenated = |parts: [String; 2]| {
            write_private_file(
                &path,
                &parts.map(|part| format!("{bom}{}{line_ending}", part.trim_end())).concat(),
            );
        };
        write_concatenated([first.pem(), second.pem()]);
        assert_eq!(read_certificates(&path).unwrap().len(), 2, "{bom:?} {line_ending:?}");
        write_concatenated([first.revocation_list(&[7]), second.revocation_list(&[7])]);
        assert_eq!(
            read_revocation_lists(&path).unwrap().unwrap().len(),
            2,
            "{bom:?} {line_ending:?}"
        );
    }
}

#[test]
fn key_readable_by_others_is_rejected() {
    let error_for_mode = |mode| {
        load_error(|dir, _| {
            fs::set_permissions(dir.join("own.key"), Permissions::from_mode(mode)).unwrap();
        })
    };
    for mode in [0o604, 0o644, 0o660] {
        let text = error_for_mode(mode);
        assert!(text.contains("others may read this private key"), "{text}");
        assert!(text.contains("run `chmod 6"), "{text}");
    }
}

#[test]
fn configured_revocation_list_must_exist() {
    let (directory, authority) = (TempDir::new().unwrap(), TestCa::new("CA"));
    let files = write_tls_files(directory.path(), &authority, None);
    Credentials::load(&files).unwrap();
    let error =
        Credentials::load(&TlsFiles { revoked_may_be_missing: false, ..files }).unwrap_err();
    assert!(error.to_string().ends_with("revoked.pem: doesn't exist"), "{error}");
}

#[test]
fn modifying_any_file_changes_the_timestamps() {
    let (directory, authority) = (TempDir::new().unwrap(), TestCa::new("CA"));
    let files =
        write_tls_files(directory.path(), &authority, Some(&authority.issue(NODE1_NAME, 1)));
    let mut before = files.timestamps();
    assert_eq!(files.timestamps(), before);
    for name in ["ca.pem", "own.pem", "own.key", "revoked.pem"] {
        write_private_file(&directory.path().join(name), "new");
        let after = files.timestamps();
        assert_ne!(after, before, "{name}");
        before = after;
    }
    fs::set_permissions(directory.path().join("own.key"), Permissions::from_mode(0o400)).unwrap();
    assert_ne!(files.timestamps(), before, "fixing the key's mode must trigger a reload");
}

#[test]
fn private_key_never_appears_in_output() {
    let authority = TestCa::new("CA");
    let cert = authority.issue(NODE1_NAME, 1);
    let debug = format!("{:?}", load_credentials(&authority, Some(&cert)));
    assert!(debug.contains("Node(n1)"), "{debug}");
    let key = cert.key.lines().nth(1).unwrap();
    assert!(!debug.contains(&key[..20]) && !debug.to_lowercase().contains("private"), "{debug}");
    let message = load_error(|dir, _| {
        write_private_file(&dir.join("own.key"), &cert.key.replace("-----END", ""))
    });
    assert!(!message.contains(&key[..20]), "{message}");
}
