//! Tests of TLS sessions whose input is fragmented, truncated or not TLS at all.

use std::net::{TcpListener, TcpStream};
use std::thread;

use proptest::prelude::*;

use super::*;

#[test]
fn peers_authenticate_each_other_and_exchange_data() {
    let [node1, node2] = two_node_credentials(&TestCa::new("CA"));
    let (request, response) = (vec![1; 100_000], vec![2; 300_000]);
    for max_chunk in [1, 7, 1000, usize::MAX] {
        let mut client = TestPeer::new(node1.connect(&expected_node(2)), &request);
        let mut server = TestPeer::new(node2.accept(), &response);
        assert_eq!(run_connection(&mut client, &mut server, max_chunk), [None, None]);
        assert!(server.received == request && client.received == response, "{max_chunk}");
        let peer_subject =
            |side: &TestPeer| side.session.peer().unwrap().names()[0].subject().clone();
        let expected_subjects = [2, 1].map(|id| CertificateSubject::Node(NodeId::new(id).unwrap()));
        assert_eq!([peer_subject(&client), peer_subject(&server)], expected_subjects);
        let cipher = rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
        assert_eq!(client.session.cipher_suite(), Some(cipher));
    }
}

#[test]
fn stream_works_over_a_blocking_socket() {
    raft_test_support::deadline::start();
    let [node1, node2] = two_node_credentials(&TestCa::new("CA"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let server = thread::spawn(move || {
        let mut stream = TlsStream::new(node2.accept(), listener.accept().unwrap().0);
        let mut request = [0; 8];
        stream.read_exact(&mut request).unwrap();
        stream.write_all(&vec![request[0]; 1 << 20]).unwrap();
        stream.flush().unwrap();
        stream.peer().unwrap().is_for_node("raft", NodeId::new(1).unwrap())
    });
    let socket = TcpStream::connect(address).unwrap();
    let mut stream = TlsStream::new(node1.connect(&expected_node(2)), socket);
    stream.write_all(&[7; 8]).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    assert!(response == vec![7; 1 << 20]);
    assert!(server.join().unwrap());
}

#[test]
fn client_certificate_is_optional() {
    let authority = TestCa::new("CA");
    let node_cert = authority.issue(NODE1_NAME, 1);
    let (node, anonymous) =
        (load_credentials(&authority, Some(&node_cert)), load_credentials(&authority, None));
    let any_node = ExpectedPeer::new(None, None).unwrap();
    let mut client = TestPeer::new(anonymous.connect(&any_node), b"hello");
    let mut server = TestPeer::new(node.accept(), b"");
    assert_eq!(run_connection(&mut client, &mut server, 100), [None, None]);
    assert_eq!((server.received.as_slice(), server.session.peer()), (&b"hello"[..], None));
}

#[test]
fn plaintext_peer_is_detected() {
    let [node1, node2] = two_node_credentials(&TestCa::new("CA"));
    // A node without TLS closes the connection, or sends a message of its own protocol.
    for bytes in [&b""[..], b"\xf7RAFTPA\n"] {
        let mut session = node1.connect(&expected_node(2));
        let error = session.read(&mut Pipe::closed(100, bytes), &mut [0; 10]).unwrap_err();
        assert_eq!(TlsError::from_io(&error), Some(&TlsError::NoTls));
    }
    let error = node2.accept().read(&mut Pipe::closed(100, b""), &mut [0; 10]).unwrap_err();
    assert_eq!(TlsError::from_io(&error), Some(&TlsError::Closed));
}

#[test]
fn resumed_session_keeps_the_peer_certificate() {
    let [node1, node2] = two_node_credentials(&TestCa::new("CA"));
    for is_resumed in [false, true] {
        let mut client = TestPeer::new(node1.connect(&expected_node(2)), b"question");
        let mut server = TestPeer::new(node2.accept(), b"answer");
        assert_eq!(run_connection(&mut client, &mut server, usize::MAX), [None, None]);
        assert_eq!(server.session.is_resumed(), is_resumed);
        assert!(server.session.peer().unwrap().is_for_node("raft", NodeId::new(1).unwrap()));
    }
    // The ticket is only valid for the node that issued it.
    let mut client = TestPeer::new(node1.connect(&expected_node(3)), b"question");
    let [error, _] =
        run_connection(&mut client, &mut TestPeer::new(node2.accept(), b""), usize::MAX);
    assert!(matches!(error, Some(TlsError::Refused(_))), "{error:?}");
}

/// Records the bytes of a valid `ClientHello`, for tests to corrupt.
fn record_client_hello(node1: &Credentials, node2: &Credentials) -> Vec<u8> {
    let mut client = node1.connect(&expected_node(2));
    let mut server = node2.accept();
    let (mut to_server, mut to_client) = (Vec::new(), Vec::new());
    client.flush(&mut to_server).unwrap();
    let mut source = Pipe::new(usize::MAX);
    source.bytes.extend(&to_server);
    let error = server.read(&mut source, &mut [0; 10]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    server.flush(&mut to_client).unwrap();
    to_server
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn arbitrary_input_fails_the_session_permanently(
        bytes in prop::collection::vec(any::<u8>(), 0..600),
        starts_with_hello in any::<bool>(),
        truncate_at in 0_usize..2000,
        mutation in prop::option::of((any::<prop::sample::Index>(), 1..=255_u8)),
        max_chunk in 1_usize..3000,
    ) {
        static FIXTURE: std::sync::OnceLock<([Credentials; 2], Vec<u8>)> = std::sync::OnceLock::new();
        let ([_, node2], hello) = FIXTURE.get_or_init(|| {
            let nodes = two_node_credentials(&TestCa::new("CA"));
            let hello = record_client_hello(&nodes[0], &nodes[1]);
            (nodes, hello)
        });
        let mut stream = if starts_with_hello { hello.clone() } else { Vec::new() };
        if let Some((offset, mask)) = mutation && !stream.is_empty() {
            let offset = offset.index(stream.len());
            stream[offset] ^= mask;
        }
        stream.truncate(truncate_at);
        stream.extend(&bytes);
        let mut source = Pipe::closed(max_chunk, &stream);
        let mut session = node2.accept();
        let error = session.read(&mut source, &mut [0; 100]).unwrap_err();
        prop_assert!(TlsError::from_io(&error).is_some(), "{error}");
        let second_read = session.read(&mut source, &mut [0; 100]);
        prop_assert!(second_read.is_err());
    }
}

#[test]
fn endless_handshake_message_is_rejected() {
    let [_, node2] = two_node_credentials(&TestCa::new("CA"));
    let mut session = node2.accept();
    // Announce a handshake message of the maximum length, then send only continuation records.
    let mut source = Pipe::new(usize::MAX);
    // The 5-byte header of a 16 KiB handshake record. Bytes 5..9 are the message's type and length.
    let mut record = vec![0x16, 3, 1, 0x40, 0];
    record.extend([0; 0x4000]);
    record[5..9].copy_from_slice(&[1, 0xff, 0xff, 0xff]);
    let error = loop {
        source.bytes.extend(&record);
        let error = session.read(&mut source, &mut [0; 100]).unwrap_err();
        if error.kind() != ErrorKind::WouldBlock {
            break error;
        }
        record[5..9].copy_from_slice(&[0; 4]);
    };
    assert!(matches!(TlsError::from_io(&error), Some(TlsError::Broken(_))), "{error}");
}

#[test]
fn records_without_application_data_are_limited() {
    let [node1, node2] = two_node_credentials(&TestCa::new("CA"));
    for (budget, exceeds_budget) in [(50_000, false), (5000, true)] {
        let mut client = TestPeer::new(node1.connect(&expected_node(2)), b"");
        client.session.set_overhead_budget(budget);
        // Session tickets are records without application data.
        let mut server = TestPeer::new(node2.with_tickets(20).accept(), b"");
        let [error, _] = run_connection(&mut client, &mut server, usize::MAX);
        let is_overhead_error = |error| error == "the peer sends TLS records without data";
        let is_rejected = matches!(&error, Some(TlsError::Broken(text)) if is_overhead_error(text));
        assert_eq!(is_rejected, exceeds_budget, "{error:?}");
    }
}

#[test]
fn stream_reads_while_writes_are_blocked() {
    raft_test_support::deadline::start();
    let [node1, node2] = two_node_credentials(&TestCa::new("CA"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let server_socket = listener.accept().unwrap().0;
    let mut client = TlsStream::new(node1.connect(&expected_node(2)), socket);
    let server = thread::spawn(move || {
        let mut stream = TlsStream::new(node2.accept(), server_socket);
        stream.write_all(b"answer").unwrap();
        stream
    });
    client.complete_handshake().unwrap();
    // The server never reads the following writes.
    let mut server = server.join().unwrap();
    client.socket().set_nonblocking(true).unwrap();
    while client.write(&[0; 100_000]).is_ok() {}
    let mut response = [0; 6];
    assert_eq!(client.read(&mut response).unwrap(), 6);
    assert_eq!(&response, b"answer");
    server.flush().unwrap();
}
