//! Certificates that aren't accepted, and what both sides say about that.

use std::time::SystemTime;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::certificates::{DAY, self_signed};
use super::*;

/// Node 1 calls node 2. Returns what each side says about it.
fn call(one: &Credentials, two: &Credentials) -> [Option<Failure>; 2] {
    let mut caller = Side::new(one.call(&expected(2)), b"hello");
    let mut called = Side::new(two.accept(), b"");
    let errors = run(&mut caller, &mut called, usize::MAX);
    assert_eq!(called.read.is_empty(), errors[1].is_some());
    errors
}

/// Checks that the side that refuses says `here`, and the other one `there`.
fn assert_refused(refusing: &Option<Failure>, here: &str, other: &Option<Failure>, there: &str) {
    match (refusing, other) {
        (Some(Failure::Refused(text)), Some(Failure::RefusedByOther(told))) => {
            assert!(text.contains(here), "{text}");
            assert!(told.contains(there), "{told}");
        }
        other => panic!("{other:?}"),
    }
}

/// Loads credentials that no check of their own accepts: with the CA that has issued them.
fn stranger(authority: &Authority, issuer: &Authority, issued: &Issued) -> Credentials {
    let directory = TempDir::new().unwrap();
    let files = files(directory.path(), issuer, Some(issued));
    write(&files.ca, &format!("{}{}", authority.pem(), issuer.pem()));
    Credentials::load(&files).unwrap()
}

/// Loads credentials with a list that revokes the certificate with this serial number.
fn revoking(authority: &Authority, own: Option<&Issued>, serial: u64) -> Credentials {
    let directory = TempDir::new().unwrap();
    let files = files(directory.path(), authority, own);
    write(files.revoked.as_ref().unwrap(), &authority.revoke(&[serial]));
    Credentials::load(&files).unwrap()
}

#[test]
fn an_expired_certificate_is_refused_by_either_side() {
    let authority = Authority::new("CA");
    let expired = |name| authority.issue_until(name, 7, SystemTime::now() - 3 * DAY);
    let [one, two] = two_nodes(&authority);
    let [old_one, old_two] = [ONE, TWO].map(|name| credentials(&authority, Some(&expired(name))));
    assert!(old_one.certificate().unwrap().has_ended(SystemTime::now()));
    let [caller, called] = call(&one, &old_two);
    assert_refused(&caller, "expired 3 days ago: renew it", &called, "compare the clocks of both");
    let [caller, called] = call(&old_one, &two);
    assert_refused(&called, "expired 3 days ago: renew it", &caller, "it has expired");
}

#[test]
fn a_certificate_of_another_ca_is_refused_by_either_side() {
    let (authority, other) = (Authority::new("CA"), Authority::new("other CA"));
    let [one, two] = two_nodes(&authority);
    let [stranger_one, stranger_two] =
        [ONE, TWO].map(|name| stranger(&authority, &other, &other.issue(name, 1)));
    let [caller, called] = call(&one, &stranger_two);
    assert_refused(&caller, "none of the CAs that this side trusts", &called, "compare the CA");
    let [caller, called] = call(&stranger_one, &two);
    assert_refused(&called, "none of the CAs that this side trusts", &caller, "compare the CA");
}

#[test]
fn a_revoked_certificate_is_refused_by_either_side() {
    let authority = Authority::new("CA");
    let [one, two] = [(ONE, 1), (TWO, 2)].map(|(name, serial)| authority.issue(name, serial));
    let knowing = |own, revoked| revoking(&authority, Some(own), revoked);
    let [caller, called] = call(&knowing(&one, 2), &credentials(&authority, Some(&two)));
    assert_refused(&caller, "was revoked", &called, "was revoked");
    let [caller, called] = call(&credentials(&authority, Some(&one)), &knowing(&two, 1));
    assert_refused(&called, "was revoked", &caller, "was revoked");
}

#[test]
fn a_session_is_verified_again_with_other_credentials() {
    let authority = Authority::new("CA");
    let [one, two] = [(ONE, 1), (TWO, 2)].map(|(name, serial)| authority.issue(name, serial));
    let (caller, old) = (credentials(&authority, Some(&one)), credentials(&authority, Some(&two)));
    let mut called = Side::new(old.accept(), b"");
    let errors = run(&mut Side::new(caller.call(&expected(2)), b""), &mut called, usize::MAX);
    assert_eq!((errors, old.verify_again(&called.session)), ([None, None], Ok(())));
    for (revoked, is_accepted) in [(3, true), (1, false)] {
        let new = revoking(&authority, Some(&two), revoked);
        assert_eq!(new.verify_again(&called.session).is_ok(), is_accepted);
    }
    let other = Authority::new("other CA");
    let other = credentials(&other, Some(&other.issue(TWO, 2)));
    assert!(matches!(other.verify_again(&called.session), Err(Failure::Refused(_))));
}

#[test]
fn a_certificate_can_be_withdrawn_also_after_it_has_expired() {
    let authority = Authority::new("CA");
    let expired = authority.issue_until(ONE, 7, SystemTime::now() - 3 * DAY).certificate;
    let certificates = [CertificateDer::from_pem_slice(expired.as_bytes()).unwrap()];
    for (revoked, is_accepted) in [(3, true), (7, false)] {
        assert_eq!(revoking(&authority, None, revoked).verify(&certificates).is_ok(), is_accepted);
    }
    let without_this_ca = credentials(&Authority::new("other CA"), None);
    assert!(without_this_ca.verify(&certificates).is_err());
}

#[test]
fn only_the_called_node_is_accepted() {
    let authority = Authority::new("CA");
    let one = credentials(&authority, Some(&authority.issue(ONE, 1)));
    for (name, shown) in [
        ("node-3.raft.raft.internal", "names node-3.raft.raft.internal"),
        ("node-2.other.raft.internal", "names node-2.other.raft.internal"),
        ("user-alice.raft.raft.internal", "names user-alice.raft.raft.internal"),
        ("db.example.org", "names neither a node nor a user"),
    ] {
        let other = credentials(&authority, Some(&authority.issue(name, 2)));
        let [caller, called] = call(&one, &other);
        assert_refused(&caller, shown, &called, "its log or message says why");
        let Some(Failure::Refused(text)) = caller else { unreachable!("it was matched") };
        assert!(text.contains("called node 2 of cluster raft"), "{text}");
    }
}

#[test]
fn a_self_signed_certificate_is_not_even_loaded() {
    let (authority, own) = (Authority::new("CA"), self_signed(ONE));
    let directory = TempDir::new().unwrap();
    let error = Credentials::load(&files(directory.path(), &authority, Some(&own))).unwrap_err();
    assert!(error.to_string().contains("none of the CAs in"), "{error}");
}

#[test]
fn a_node_refuses_tls_1_2_although_a_gate_takes_it() {
    let [_, node] = two_nodes(&Authority::new("CA"));
    // The beginning of a handshake, from a client that has only TLS 1.2.
    let hello = [
        &[0x16, 3, 1, 0, 55, 1, 0, 0, 51][..], // the headers of the record and of the message
        &[3, 3],                               // TLS 1.2
        &[7; 32],                              // the random number
        &[0, 0, 2, 0xc0, 0x2b, 1, 0],          // no session, one cipher, no compression
        &[0, 8, 0, 13, 0, 4, 0, 2, 4, 3],      // one signature algorithm
    ]
    .concat();
    let error = node.accept().read(&mut &hello[..], &mut [0]).unwrap_err();
    assert_eq!(error.to_string(), "the other side doesn't support TLS 1.3");
}
