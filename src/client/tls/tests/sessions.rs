//! Connections whose bytes arrive in pieces, are cut, or are something else.

use std::net::{TcpListener, TcpStream};
use std::thread;

use proptest::prelude::*;

use super::*;

#[test]
fn both_sides_learn_who_the_other_is_and_read_what_it_sends() {
    let [one, two] = two_nodes(&Authority::new("CA"));
    let (question, answer) = (vec![1; 100_000], vec![2; 300_000]);
    for most in [1, 7, 1000, usize::MAX] {
        let mut caller = Side::new(one.call(&expected(2)), &question);
        let mut called = Side::new(two.accept(), &answer);
        assert_eq!(run(&mut caller, &mut called, most), [None, None]);
        assert!(called.read == question && caller.read == answer, "{most}");
        let peer = |side: &Side| side.session.peer().unwrap().names()[0].holder().clone();
        let nodes = [2, 1].map(|id| Holder::Node(NodeId::new(id).unwrap()));
        assert_eq!([peer(&caller), peer(&called)], nodes);
        let cipher = rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
        assert_eq!(caller.session.cipher(), Some(cipher));
    }
}

#[test]
fn a_stream_over_a_blocking_socket_works_alike() {
    raft_test_support::deadline::start();
    let [one, two] = two_nodes(&Authority::new("CA"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let server = thread::spawn(move || {
        let mut stream = Stream::new(two.accept(), listener.accept().unwrap().0);
        let mut question = [0; 8];
        stream.read_exact(&mut question).unwrap();
        stream.write_all(&vec![question[0]; 1 << 20]).unwrap();
        stream.flush().unwrap();
        stream.peer().unwrap().is_for_node("raft", NodeId::new(1).unwrap())
    });
    let socket = TcpStream::connect(address).unwrap();
    let mut stream = Stream::new(one.call(&expected(2)), socket);
    stream.write_all(&[7; 8]).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    assert!(answer == vec![7; 1 << 20]);
    assert!(server.join().unwrap());
}

#[test]
fn a_client_may_have_no_certificate() {
    let authority = Authority::new("CA");
    let node = authority.issue(ONE, 1);
    let (node, client) = (credentials(&authority, Some(&node)), credentials(&authority, None));
    let any_node = Expected::new(None, None).unwrap();
    let mut caller = Side::new(client.call(&any_node), b"hello");
    let mut called = Side::new(node.accept(), b"");
    assert_eq!(run(&mut caller, &mut called, 100), [None, None]);
    assert_eq!((called.read.as_slice(), called.session.peer()), (&b"hello"[..], None));
}

#[test]
fn a_plain_peer_is_recognised() {
    let [one, two] = two_nodes(&Authority::new("CA"));
    // A node without TLS closes the connection, or sends a message of its own protocol.
    for bytes in [&b""[..], b"\xf7RAFTPA\n"] {
        let mut session = one.call(&expected(2));
        let error = session.read(&mut Pipe::closed(100, bytes), &mut [0; 10]).unwrap_err();
        assert_eq!(Failure::of(&error), Some(&Failure::NoTls));
    }
    let error = two.accept().read(&mut Pipe::closed(100, b""), &mut [0; 10]).unwrap_err();
    assert_eq!(Failure::of(&error), Some(&Failure::Closed));
}

#[test]
fn a_session_is_resumed_and_the_other_side_is_still_known() {
    let [one, two] = two_nodes(&Authority::new("CA"));
    for is_resumed in [false, true] {
        let mut caller = Side::new(one.call(&expected(2)), b"question");
        let mut called = Side::new(two.accept(), b"answer");
        assert_eq!(run(&mut caller, &mut called, usize::MAX), [None, None]);
        assert_eq!(called.session.is_resumed(), is_resumed);
        assert!(called.session.peer().unwrap().is_for_node("raft", NodeId::new(1).unwrap()));
    }
    // The ticket is only for the node from which it came.
    let mut caller = Side::new(one.call(&expected(3)), b"question");
    let [error, _] = run(&mut caller, &mut Side::new(two.accept(), b""), usize::MAX);
    assert!(matches!(error, Some(Failure::Refused(_))), "{error:?}");
}

/// The bytes of a whole connection in both directions, for damage.
fn recorded(one: &Credentials, two: &Credentials) -> Vec<u8> {
    let mut caller = one.call(&expected(2));
    let mut called = two.accept();
    let (mut there, mut back) = (Vec::new(), Vec::new());
    caller.flush(&mut there).unwrap();
    let mut source = Pipe::new(usize::MAX);
    source.bytes.extend(&there);
    let error = called.read(&mut source, &mut [0; 10]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    called.flush(&mut back).unwrap();
    there
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn whatever_arrives_ends_in_an_error_and_takes_no_memory(
        bytes in prop::collection::vec(any::<u8>(), 0..600),
        begins_like_tls in any::<bool>(),
        cut in 0_usize..2000,
        change in prop::option::of((any::<prop::sample::Index>(), 1..=255_u8)),
        most in 1_usize..3000,
    ) {
        static NODES: std::sync::OnceLock<([Credentials; 2], Vec<u8>)> = std::sync::OnceLock::new();
        let ([_, two], hello) = NODES.get_or_init(|| {
            let nodes = two_nodes(&Authority::new("CA"));
            let hello = recorded(&nodes[0], &nodes[1]);
            (nodes, hello)
        });
        let mut stream = if begins_like_tls { hello.clone() } else { Vec::new() };
        if let Some((at, by)) = change && !stream.is_empty() {
            let at = at.index(stream.len());
            stream[at] ^= by;
        }
        stream.truncate(cut);
        stream.extend(&bytes);
        let mut source = Pipe::closed(most, &stream);
        let mut session = two.accept();
        let error = session.read(&mut source, &mut [0; 100]).unwrap_err();
        prop_assert!(Failure::of(&error).is_some(), "{error}");
        let again = session.read(&mut source, &mut [0; 100]);
        prop_assert!(again.is_err());
    }
}

#[test]
fn a_peer_that_never_completes_the_handshake_costs_no_more_than_one_message() {
    let [_, two] = two_nodes(&Authority::new("CA"));
    let mut session = two.accept();
    // The longest message of a handshake, and then records that only go on with it.
    let mut source = Pipe::new(usize::MAX);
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
    assert!(matches!(Failure::of(&error), Some(Failure::Broken(_))), "{error}");
}

#[test]
fn records_without_data_keep_no_reader_busy() {
    let [one, two] = two_nodes(&Authority::new("CA"));
    for (allowed, is_too_much) in [(50_000, false), (5000, true)] {
        let mut caller = Side::new(one.call(&expected(2)), b"");
        caller.session.allow_empty_bytes(allowed);
        let mut called = Side::new(two.with_tickets(20).accept(), b"");
        let [error, _] = run(&mut caller, &mut called, usize::MAX);
        let is_about_data = |error| error == "the other side sends TLS records without data";
        let is_refused = matches!(&error, Some(Failure::Broken(text)) if is_about_data(text));
        assert_eq!(is_refused, is_too_much, "{error:?}");
    }
}

#[test]
fn a_stream_reads_although_the_socket_takes_no_more() {
    raft_test_support::deadline::start();
    let [one, two] = two_nodes(&Authority::new("CA"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let accepted = listener.accept().unwrap().0;
    let mut caller = Stream::new(one.call(&expected(2)), socket);
    let called = thread::spawn(move || {
        let mut stream = Stream::new(two.accept(), accepted);
        stream.write_all(b"answer").unwrap();
        stream
    });
    caller.establish().unwrap();
    // The other side reads nothing of this.
    let mut called = called.join().unwrap();
    caller.socket().set_nonblocking(true).unwrap();
    while caller.write(&[0; 100_000]).is_ok() {}
    let mut answer = [0; 6];
    assert_eq!(caller.read(&mut answer).unwrap(), 6);
    assert_eq!(&answer, b"answer");
    called.flush().unwrap();
}
