//! Tests of rejected certificates, and of the errors that both peers report.

use std::time::SystemTime;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::certificates::{DAY, self_signed};
use super::*;

/// Connects node 1 to node 2, and returns the error of each side.
fn connect(node1: &Credentials, node2: &Credentials) -> [Option<TlsError>; 2] {
    let mut client = TestPeer::new(node1.connect(&expected_node(2)), b"hello");
    let mut server = TestPeer::new(node2.accept(), b"");
    let errors = run_connection(&mut client, &mut server, usize::MAX);
    assert_eq!(server.received.is_empty(), errors[1].is_some());
    errors
}

/// Asserts that the rejecting side's error contains `local_text`, and that its peer's error
/// contains `peer_text`.
fn assert_rejected(
    local_error: &Option<TlsError>,
    local_text: &str,
    peer_error: &Option<TlsError>,
    peer_text: &str,
) {
    match (local_error, peer_error) {
        (Some(TlsError::Refused(local_message)), Some(TlsError::RefusedByOther(peer_message))) => {
            assert!(local_message.contains(local_text), "{local_message}");
            assert!(peer_message.contains(peer_text), "{peer_message}");
        }
        errors => panic!("{errors:?}"),
    }
}

/// Loads a certificate from a foreign `issuer`. The issuer is added to the trusted CAs, because
/// loading would fail otherwise.
fn foreign_credentials(authority: &TestCa, issuer: &TestCa, cert: &CertifiedKeyPem) -> Credentials {
    let directory = TempDir::new().unwrap();
    let files = write_tls_files(directory.path(), issuer, Some(cert));
    write_private_file(&files.ca, &format!("{}{}", authority.pem(), issuer.pem()));
    Credentials::load(&files).unwrap()
}

/// Loads credentials with a CRL that revokes the certificate with serial number `serial`.
fn credentials_with_crl(
    authority: &TestCa,
    cert: Option<&CertifiedKeyPem>,
    serial: u64,
) -> Credentials {
    let directory = TempDir::new().unwrap();
    let files = write_tls_files(directory.path(), authority, cert);
    write_private_file(files.revoked.as_ref().unwrap(), &authority.revocation_list(&[serial]));
    Credentials::load(&files).unwrap()
}

#[test]
fn expired_certificate_is_rejected_by_either_side() {
    let authority = TestCa::new("CA");
    let issue_expired = |name| authority.issue_until(name, 7, SystemTime::now() - 3 * DAY);
    let [node1, node2] = two_node_credentials(&authority);
    let [expired1, expired2] = [NODE1_NAME, NODE2_NAME]
        .map(|name| load_credentials(&authority, Some(&issue_expired(name))));
    assert!(expired1.certificate().unwrap().is_expired(SystemTime::now()));
    let [client_error, server_error] = connect(&node1, &expired2);
    assert_rejected(
        &client_error,
        "expired 3 days ago: renew it",
        &server_error,
        "compare the clocks of both",
    );
    let [client_error, server_error] = connect(&expired1, &node2);
    assert_rejected(&server_error, "expired 3 days ago: renew it", &client_error, "it has expired");
}

#[test]
fn certificate_from_another_ca_is_rejected_by_either_side() {
    let (authority, other_ca) = (TestCa::new("CA"), TestCa::new("other CA"));
    let [node1, node2] = two_node_credentials(&authority);
    let [foreign1, foreign2] = [NODE1_NAME, NODE2_NAME]
        .map(|name| foreign_credentials(&authority, &other_ca, &other_ca.issue(name, 1)));
    let [client_error, server_error] = connect(&node1, &foreign2);
    assert_rejected(
        &client_error,
        "none of the CAs that this side trusts",
        &server_error,
        "compare the CA",
    );
    let [client_error, server_error] = connect(&foreign1, &node2);
    assert_rejected(
        &server_error,
        "none of the CAs that this side trusts",
        &client_error,
        "compare the CA",
    );
}

#[test]
fn revoked_certificate_is_rejected_by_either_side() {
    let authority = TestCa::new("CA");
    let [cert1, cert2] =
        [(NODE1_NAME, 1), (NODE2_NAME, 2)].map(|(name, serial)| authority.issue(name, serial));
    let with_crl =
        |cert, revoked_serial| credentials_with_crl(&authority, Some(cert), revoked_serial);
    let [client_error, server_error] =
        connect(&with_crl(&cert1, 2), &load_credentials(&authority, Some(&cert2)));
    assert_rejected(&client_error, "was revoked", &server_error, "was revoked");
    let [client_error, server_error] =
        connect(&load_credentials(&authority, Some(&cert1)), &with_crl(&cert2, 1));
    assert_rejected(&server_error, "was revoked", &client_error, "was revoked");
}

#[test]
fn open_session_is_reverified_with_new_credentials() {
    let authority = TestCa::new("CA");
    let [cert1, cert2] =
        [(NODE1_NAME, 1), (NODE2_NAME, 2)].map(|(name, serial)| authority.issue(name, serial));
    let (client_credentials, old_credentials) =
        (load_credentials(&authority, Some(&cert1)), load_credentials(&authority, Some(&cert2)));
    let mut server = TestPeer::new(old_credentials.accept(), b"");
    let errors = run_connection(
        &mut TestPeer::new(client_credentials.connect(&expected_node(2)), b""),
        &mut server,
        usize::MAX,
    );
    assert_eq!((errors, old_credentials.reverify_peer(&server.session)), ([None, None], Ok(())));
    for (revoked_serial, is_accepted) in [(3, true), (1, false)] {
        let new_credentials = credentials_with_crl(&authority, Some(&cert2), revoked_serial);
        assert_eq!(new_credentials.reverify_peer(&server.session).is_ok(), is_accepted);
    }
    let other_ca = TestCa::new("other CA");
    let other_credentials = load_credentials(&other_ca, Some(&other_ca.issue(NODE2_NAME, 2)));
    assert!(matches!(other_credentials.reverify_peer(&server.session), Err(TlsError::Refused(_))));
}

#[test]
fn expired_certificate_can_still_be_revoked() {
    let authority = TestCa::new("CA");
    let expired = authority.issue_until(NODE1_NAME, 7, SystemTime::now() - 3 * DAY).certificate;
    let certificates = [CertificateDer::from_pem_slice(expired.as_bytes()).unwrap()];
    for (revoked_serial, is_accepted) in [(3, true), (7, false)] {
        assert_eq!(
            credentials_with_crl(&authority, None, revoked_serial)
                .verify_ignoring_time(&certificates)
                .is_ok(),
            is_accepted
        );
    }
    let without_this_ca = load_credentials(&TestCa::new("other CA"), None);
    assert!(without_this_ca.verify_ignoring_time(&certificates).is_err());
}

#[test]
fn only_the_dialed_node_is_accepted() {
    let authority = TestCa::new("CA");
    let node1 = load_credentials(&authority, Some(&authority.issue(NODE1_NAME, 1)));
    for (name, expected_text) in [
        ("node-3.raft.raft.internal", "names node-3.raft.raft.internal"),
        ("node-2.other.raft.internal", "names node-2.other.raft.internal"),
        ("user-alice.raft.raft.internal", "names user-alice.raft.raft.internal"),
        ("db.example.org", "names neither a node nor a user"),
    ] {
        let impostor = load_credentials(&authority, Some(&authority.issue(name, 2)));
        let [client_error, server_error] = connect(&node1, &impostor);
        assert_rejected(&client_error, expected_text, &server_error, "its log or message says why");
        let Some(TlsError::Refused(text)) = client_error else { unreachable!("asserted above") };
        assert!(text.contains("dialed node 2 of cluster raft"), "{text}");
    }
}

#[test]
fn self_signed_certificate_fails_to_load() {
    let (authority, cert) = (TestCa::new("CA"), self_signed(NODE1_NAME));
    let directory = TempDir::new().unwrap();
    let error =
        Credentials::load(&write_tls_files(directory.path(), &authority, Some(&cert))).unwrap_err();
    assert!(error.to_string().contains("none of the CAs in"), "{error}");
}

#[test]
fn node_rejects_tls_1_2() {
    let [_, node] = two_node_credentials(&TestCa::new("CA"));
    // A `ClientHello` that offers only TLS 1.2, which `raft-gate` would accept.
    let hello = [
        &[0x16, 3, 1, 0, 55, 1, 0, 0, 51][..], // the headers of the record and of the message
        &[3, 3],                               // TLS 1.2
        &[7; 32],                              // the random number
        &[0, 0, 2, 0xc0, 0x2b, 1, 0],          // no session, one cipher, no compression
        &[0, 8, 0, 13, 0, 4, 0, 2, 4, 3],      // one signature algorithm
    ]
    .concat();
    let error = node.accept().read(&mut &hello[..], &mut [0]).unwrap_err();
    assert_eq!(error.to_string(), "the peer doesn't support TLS 1.3");
}
