//! TLS and tokens, with real sockets.

use std::io;
use std::net::IpAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::SystemTime;

use raft_model::{NodeId, StartNumber};
use raft_ops::config::{Tls, TlsMode};
use raft_wire::{Authentication, HelloRefusal};
use tempfile::TempDir;

use super::certificates::{Authority, DAY, Issued};
use super::fake::FakeNode;
use super::parts::{FakeNodeExt, LONG, PUT, done, reason};
use crate::rules::{Connection, Greeting};
use crate::tls::{Credentials, Files, Stream};
use crate::{
    Access, AccessFiles, Client, Failure, Lock, Options, Pipeline, Reason, Watch, survey_with,
};

/// The files of a CA and of what it has issued.
fn files(authority: &Authority, issued: Option<&Issued>) -> (TempDir, Files) {
    let directory = TempDir::new().unwrap();
    let path = directory.path();
    super::certificates::write(&path.join("ca.pem"), &authority.pem());
    if let Some(issued) = issued {
        issued.write(path, "own");
    }
    let own = issued.map(|_| (path.join("own.pem"), path.join("own.key")));
    let ca = path.join("ca.pem");
    (directory, Files { ca, own, revoked: None, revoked_may_be_missing: true })
}

pub(super) fn credentials(authority: &Authority, issued: Option<&Issued>) -> Credentials {
    Credentials::load(&files(authority, issued).1).unwrap()
}

/// A node that takes changes, and only connections with TLS.
fn encrypted(credentials: Credentials) -> FakeNode {
    FakeNode::accepting(
        0,
        None,
        move |socket| Box::new(Stream::new(credentials.accept(), socket)),
        |_| done(7, &PUT),
    )
}

pub(super) fn node_of(authority: &Authority) -> FakeNode {
    encrypted(credentials(authority, Some(&authority.issue("node-1.raft.raft.internal", 1))))
}

/// Makes one attempt to put a key.
fn put(options: Options, access: &Access) -> Result<(), Failure> {
    Client::with(Options { patient: false, ..options }.with(access)).put(b"k", b"v").map(drop)
}

/// Why the only node wasn't accepted, or didn't accept the client.
fn refusal(options: Options, access: &Access) -> String {
    match reason(put(options, access).unwrap_err()) {
        Reason::Door { code: HelloRefusal::AUTHENTICATION, text } => text,
        other => panic!("{other:?}"),
    }
}

#[test]
fn clients_can_be_shared_and_sent_to_other_threads() {
    fn check<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    check::<Client>();
    check::<Pipeline>();
    check::<Watch>();
    check::<Lock>();
    check::<Greeting>();
}

#[test]
fn a_client_with_a_certificate_uses_tls() {
    let authority = Authority::new("CA");
    let node = node_of(&authority);
    let alice = authority.issue("user-alice.raft.raft.internal", 2);
    let access = Access::new().tls(credentials(&authority, Some(&alice)));
    let mut client = Client::with(node.options(LONG).with(&access));
    // The second value needs many records, which arrive one by one.
    for value in [&b"v"[..], &vec![7; 900_000]] {
        assert_eq!(client.put(b"k", value).unwrap().answer, 1);
    }
    assert_eq!((node.count(), node.hellos().len()), (2, 1));
}

#[test]
fn only_the_right_node_of_the_right_cluster_is_accepted() {
    let (authority, other) = (Authority::new("CA"), Authority::new("other CA"));
    let alice = authority.issue("user-alice.raft.raft.internal", 2);
    let access = Access::new().tls(credentials(&authority, Some(&alice)));
    let expired = SystemTime::now() - 3 * DAY;
    for (issued, expected) in [
        (other.issue("node-1.raft.raft.internal", 1), "none of the CAs"),
        (authority.issue("node-1.prod.raft.internal", 1), "node-1.prod.raft.internal"),
        (authority.issue("node-2.raft.raft.internal", 1), "node-2.raft.raft.internal"),
        (authority.issue("user-bob.raft.raft.internal", 1), "user-bob.raft.raft.internal"),
        (authority.issue_until("node-1.raft.raft.internal", 1, expired), "expired 3 days ago"),
    ] {
        let signer = if expected == "none of the CAs" { &other } else { &authority };
        let node = encrypted(credentials(signer, Some(&issued)));
        let mut options = node.options(LONG);
        options.endpoints[0].node = NodeId::new(1);
        let text = refusal(options, &access);
        assert!(text.contains(expected), "{expected}: {text}");
        assert_eq!(node.hellos(), []);
    }
}

#[test]
fn a_side_without_tls_is_told_from_a_node_that_is_down() {
    let authority = Authority::new("CA");
    let access = Access::new().tls(credentials(&authority, None));
    let plain = FakeNode::start(|_| done(7, &PUT));
    let failure = put(plain.options(LONG), &access).unwrap_err();
    let text = failure.tried()[0].result.to_string();
    assert!(text.contains("doesn't answer with TLS"), "{text}");
    assert_eq!(reason(failure), Reason::CannotConnect);
    assert_eq!(plain.count(), 0);
}

#[test]
fn a_client_learns_why_its_certificate_is_refused() {
    let (authority, other) = (Authority::new("CA"), Authority::new("other CA"));
    let mallory = other.issue("user-mallory.raft.raft.internal", 2);
    // The client trusts both CAs, and the node only one.
    let (directory, files) = files(&authority, Some(&mallory));
    let both = authority.pem() + &other.pem();
    super::certificates::write(&directory.path().join("ca.pem"), &both);
    let access = Access::new().tls(Credentials::load(&files).unwrap());
    let text = refusal(node_of(&authority).options(LONG), &access);
    assert!(text.contains("refuses this side's certificate"), "{text}");
}

#[test]
fn a_token_is_sent_only_where_nobody_else_can_read_it() {
    let access = Access::new().token(b"secret").unwrap();
    let proof = Authentication { method: 1, proof: b"secret".to_vec() };
    let local = FakeNode::start(|_| done(7, &PUT));
    put(local.options(LONG), &access).unwrap();
    assert_eq!(local.hellos()[0].authentication, proof);

    let greeting = Greeting::new(None, StartNumber(1)).with(&access);
    let open = |address: IpAddr| Connection::begin(&greeting, None, io::empty(), address);
    assert!(open("127.8.0.1".parse().unwrap()).is_ok());
    assert!(open("::ffff:127.0.0.1".parse().unwrap()).is_ok());
    let error = open("10.0.0.1".parse().unwrap()).unwrap_err().to_string();
    assert!(error.contains("connect with TLS"), "{error}");

    let authority = Authority::new("CA");
    let node = node_of(&authority);
    let access = access.tls(credentials(&authority, None));
    put(node.options(LONG), &access).unwrap();
    assert_eq!(node.hellos()[0].authentication, proof);
    assert!(!format!("{access:?}").contains("secret"));
}

#[test]
fn new_connections_use_the_certificates_that_the_files_have_now() {
    let (old, new) = (Authority::new("CA"), Authority::new("next CA"));
    let (directory, files) = files(&old, None);
    let access = Access::new().tls_files(files).unwrap();
    let answers = |authority| put(node_of(authority).options(LONG), &access).is_ok();
    assert_eq!([answers(&old), answers(&new)], [true, false]);
    let write = |text: &str| super::certificates::write(&directory.path().join("ca.pem"), text);
    write(&(old.pem() + &new.pem()));
    assert_eq!([answers(&old), answers(&new)], [true, true]);
    write("damaged");
    assert_eq!([answers(&old), answers(&new)], [true, true]);
    write(&new.pem());
    assert_eq!([answers(&old), answers(&new)], [false, true]);
}

#[test]
fn all_nodes_are_asked_with_the_access() {
    let authority = Authority::new("CA");
    let access = Access::new().tls(credentials(&authority, None));
    let node = node_of(&authority);
    // The answer isn't a status, but it has arrived.
    let answers = survey_with(&node.options(LONG), &access);
    assert_eq!((answers.len(), node.count()), (1, 1));
}

#[test]
fn raft_ini_says_whether_clients_use_tls_and_options_override_it() {
    let authority = Authority::new("CA");
    let (directory, _) = files(&authority, None);
    let path = directory.path();
    authority.issue("user-alice.raft.raft.internal", 2).write(path, "client");
    let node = node_of(&authority);
    let works = |files: &AccessFiles, mode| {
        let mut settings = Tls::default();
        (settings.mode, settings.directory) = (mode, path.to_owned());
        put(node.options(LONG), &files.load(Some(&settings)).unwrap()).is_ok()
    };
    let none = AccessFiles::default();
    assert!(!works(&none, TlsMode::Allow));
    assert!(works(&none, TlsMode::Prefer) && works(&none, TlsMode::Require));
    let ca = AccessFiles { ca: Some(path.join("ca.pem")), ..AccessFiles::default() };
    assert!(works(&ca, TlsMode::Off));

    let token = path.join("token");
    std::fs::write(&token, "\u{feff}secret\r\n").unwrap();
    let with_token = AccessFiles { token: Some(token.clone()), ..AccessFiles::default() };
    assert!(works(&with_token, TlsMode::Require));
    assert_eq!(node.hellos().last().unwrap().authentication.proof, b"secret");

    let error = |files: AccessFiles| files.load(None).unwrap_err().to_string();
    let alone = AccessFiles { certificate: Some(path.join("client.pem")), ..Default::default() };
    assert!(error(alone).contains("name the certificates of the CA"));
    std::fs::write(&token, "\n").unwrap();
    assert!(error(with_token).contains("this one has 0"));
    let missing = AccessFiles { ca: Some(path.join("missing.pem")), ..Default::default() };
    assert!(error(missing).contains("missing.pem"));
}
