//! Tests of the handshake (a hello and its reply): validation, detection of foreign protocols, and
//! forward compatibility.

use super::*;

/// Recomputes the length and checksum of a modified handshake message, as docs/specs/wire-protocol.md
/// specifies them.
fn fix_length_and_checksum(bytes: &mut [u8]) {
    let length = (bytes.len() as u32).to_le_bytes();
    bytes[8..12].copy_from_slice(&length);
    let checksum_input = [&bytes[..12], &bytes[16..]].concat();
    bytes[12..16].copy_from_slice(&crc32fast::hash(&checksum_input).to_le_bytes());
}

#[test]
fn foreign_protocols_are_detected_by_their_first_bytes() {
    let cases: [(&[u8], &str); 9] = [
        (b"GET / HTTP/1.1\r\n", "speaks HTTP (its first bytes are \"GET / HT\")"),
        (b"POST /v1/kv HTTP/1.1\r\n", "speaks HTTP"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "speaks HTTP"),
        (b"HTTP/1.1 400 Bad Request\r\n", "speaks HTTP"),
        (&[0x16, 0x03, 0x01, 0x02, 0x00, 0x01, 0x00, 0x01, 0xfc, 0x03], "speaks TLS"),
        (b"SSH-2.0-OpenSSH_9.9\r\n", "speaks SSH"),
        (b"*1\r\n$4\r\nPING\r\n", "speaks the Redis protocol"),
        (b"hello, are you there?\n", "sends text"),
        (&[0; 64], "sends unrecognised bytes"),
    ];
    for (stream, expected_text) in cases {
        let error = read_hello(stream).unwrap_err();
        assert!(matches!(error, WireError::Foreign(_)), "{error:?}");
        assert!(error.to_string().contains(expected_text), "{error}");
        assert!(matches!(
            read_hello_reply(ConnectionKind::Peer, stream),
            Err(WireError::Foreign(_))
        ));
    }
}

#[test]
fn short_foreign_input_is_detected_at_eof() {
    for (stream, expected_text) in
        [(&b"GE"[..], "sends text"), (b"\r\n", "sends text"), (b"\0", "bytes")]
    {
        let mut reader = fill_reader(FrameReader::inbound(), stream);
        assert_eq!(reader.read_hello(), Ok(None));
        let error = reader.check_eof().unwrap_err().to_string();
        assert!(error.contains(expected_text), "{error}");
    }
    FrameReader::inbound().check_eof().unwrap();
}

#[test]
fn newline_conversion_is_detected_in_the_magic_bytes() {
    let hello = encode_to_bytes(|out| sample_hellos()[0].1.encode(out));
    let mut mangled = hello.to_vec();
    // Turn the CRLF into an LF.
    mangled.remove(5);
    let error = read_hello(&mangled).unwrap_err();
    assert!(matches!(error, WireError::Foreign(ForeignProtocol::Magic(_))), "{error}");
}

#[test]
fn wrong_handshake_message_is_named_in_the_error() {
    let hello = encode_to_bytes(|out| sample_hellos()[0].1.encode(out));
    let reply = encode_to_bytes(|out| sample_hello_replies()[0].1.encode(out));
    assert_eq!(
        read_hello_reply(ConnectionKind::Peer, &hello).unwrap_err().to_string(),
        "received a hello instead of a hello reply"
    );
    assert_eq!(
        read_hello(&reply).unwrap_err().to_string(),
        "received a hello reply instead of a hello"
    );
}

#[test]
fn unknown_tagged_fields_are_skipped() {
    let (_, hello) = sample_hellos().remove(0);
    let mut bytes = encode_to_bytes(|out| hello.encode(out)).to_vec();
    // Each field is a two-byte tag, a two-byte length and the value. Tags 70, 90 and 256 are
    // unknown.
    bytes.extend([70, 0, 3, 0, b'n', b'e', b'w', 90, 0, 0, 0]);
    fix_length_and_checksum(&mut bytes);
    assert_eq!(read_hello(&bytes), Ok(Some(hello)));

    let (_, reply) = sample_hello_replies().remove(1);
    let mut bytes = encode_to_bytes(|out| reply.encode(out)).to_vec();
    bytes.extend([0, 1, 1, 0, 0xff]);
    fix_length_and_checksum(&mut bytes);
    assert_eq!(read_hello_reply(ConnectionKind::Peer, &bytes), Ok(Some(reply)));
}

#[test]
fn handshake_carries_the_memory_limit() {
    let (_, hello) = sample_hellos().remove(0);
    let (_, reply) = sample_hello_replies().remove(1);
    for limit in [None, Some(5 << 30)] {
        let bytes = encode_to_bytes(|out| hello.encode_with_max_memory(limit, out));
        let mut reader = fill_reader(FrameReader::inbound(), &bytes);
        assert_eq!((reader.read_hello(), reader.max_memory()), (Ok(Some(hello.clone())), limit));
        let bytes = encode_to_bytes(|out| reply.encode_with_max_memory(limit, out));
        let mut reader = fill_reader(FrameReader::outbound(ConnectionKind::Peer), &bytes);
        assert_eq!(
            (reader.read_hello_reply(), reader.max_memory()),
            (Ok(Some(reply.clone())), limit)
        );
    }
}

#[test]
fn handshake_carries_the_snapshot_window_after_the_identity_fields() {
    let (_, hello) = sample_hellos().remove(0);
    for snapshot_window in [None, Some(16 << 20)] {
        let identity = IdentityTags { address_hashes: vec![7], ..IdentityTags::default() };
        let tags = HelloTags { snapshot_window, identity, ..HelloTags::default() };
        let bytes = encode_to_bytes(|out| hello.encode_with_tags(&tags, out));
        let mut reader = fill_reader(FrameReader::inbound(), &bytes);
        assert_eq!(reader.read_hello(), Ok(Some(hello.clone())));
        assert_eq!(reader.snapshot_window(), snapshot_window);
    }
}

#[test]
fn truncated_or_unordered_tagged_fields_are_rejected() {
    // In order: a truncated value, a truncated tag, descending tags, a repeated tag, and two known
    // tags whose values are too short.
    for (tail, expected_field) in [
        (&[1, 0, 3, 0, b'n'][..], "tagged field"),
        (&[1], "tag"),
        (&[70, 0, 0, 0, 1, 0, 0, 0], "tag"),
        (&[70, 0, 0, 0, 70, 0, 0, 0], "tag"),
        (&[2, 0, 4, 0, 0, 0, 0, 1], "memory"),
        (&[1, 0, 3, 0, b'n', b'e', b'w'], "snapshot term"),
    ] {
        let mut bytes = encode_to_bytes(|out| sample_hellos()[0].1.encode(out)).to_vec();
        bytes.extend(tail);
        fix_length_and_checksum(&mut bytes);
        let error = read_hello(&bytes).unwrap_err().to_string();
        assert!(error.starts_with(&format!("hello: {expected_field} at offset")), "{error}");
    }
}

#[test]
fn unknown_connection_kind_and_rejection_code_are_decoded() {
    let (_, mut hello) = sample_hellos().remove(0);
    hello.purpose = ConnectionKind::Unknown(77);
    hello.party.protocol = VersionRange { lowest: 5, highest: 6 };
    let bytes = encode_to_bytes(|out| hello.encode(out));
    let mut reader = fill_reader(FrameReader::inbound(), &bytes);
    assert_eq!(reader.read_hello(), Ok(Some(hello.clone())));
    assert_eq!(reader.traffic(), TrafficKind::Nothing);
    assert_eq!(PROTOCOL_VERSIONS.highest_common(hello.party.protocol), None);

    let (_, mut reply) = sample_hello_replies().remove(1);
    let (code, text) = (HelloRejection(999), "because".to_owned());
    reply.verdict = HelloResult::Refused { code, index: Index(0), text };
    let bytes = encode_to_bytes(|out| reply.encode(out));
    assert_eq!(read_hello_reply(ConnectionKind::Peer, &bytes), Ok(Some(reply)));
    assert_eq!((code.name(), code.is_guard()), (None, false));
}

#[test]
fn peer_or_incarnation_without_node_id_is_rejected() {
    let (_, mut hello) = sample_hellos().remove(0);
    hello.party.member = None;
    let error = read_hello(&encode_to_bytes(|out| hello.encode(out))).unwrap_err().to_string();
    assert_eq!(error, "hello: sender at offset 56: 0 is not a value of this field");

    let (_, mut hello) = sample_hellos().remove(0);
    hello.to = Recipient { id: None, incarnation: Some(member(2).incarnation) };
    let error = read_hello(&encode_to_bytes(|out| hello.encode(out))).unwrap_err().to_string();
    assert!(error.contains("addressed incarnation"), "{error}");
}

#[test]
fn invalid_length_is_rejected_before_the_body_arrives() {
    for length in [0, 15, 100, MAX_HELLO_BYTES as u32 + 1, u32::MAX] {
        let mut bytes = HELLO_MAGIC.to_vec();
        bytes.extend(length.to_le_bytes());
        bytes.extend([0; 4]);
        let error = read_hello(&bytes).unwrap_err();
        assert!(matches!(error, WireError::HelloLength { .. }), "{length}: {error}");
    }
}

#[test]
fn counters_above_the_limit_are_rejected() {
    let (_, hello) = sample_hellos().remove(0);
    for mutate in [
        |peer_info: &mut PeerInfo| peer_info.boot = Boot(u64::MAX),
        |peer_info: &mut PeerInfo| peer_info.epoch = Epoch(MAX_COUNTER + 1),
        |peer_info: &mut PeerInfo| peer_info.last.index = Index(MAX_COUNTER + 1),
    ] {
        let mut invalid_hello = hello.clone();
        mutate(&mut invalid_hello.party);
        let error =
            read_hello(&encode_to_bytes(|out| invalid_hello.encode(out))).unwrap_err().to_string();
        assert!(error.contains("is above the bound of 4611686018427387904"), "{error}");
    }
}

#[test]
fn largest_handshake_messages_fit_the_size_limit() {
    let (_, mut hello) = sample_hellos().remove(0);
    hello.party.cluster_name = "n".repeat(255);
    hello.party.address = "a".repeat(255);
    hello.authentication.proof = vec![1; 4096];
    assert_eq!(read_hello(&encode_to_bytes(|out| hello.encode(out))), Ok(Some(hello)));

    let (_, mut reply) = sample_hello_replies().remove(1);
    reply.party.cluster_name = "n".repeat(255);
    reply.party.address = "a".repeat(255);
    let text = "t".repeat(MAX_TEXT_BYTES);
    reply.verdict = HelloResult::Refused { code: HelloRejection::WIPED, index: Index(1), text };
    assert_eq!(
        read_hello_reply(ConnectionKind::Peer, &encode_to_bytes(|out| reply.encode(out))),
        Ok(Some(reply))
    );
}

#[test]
fn overlong_text_is_truncated_at_a_char_boundary() {
    let (_, mut reply) = sample_hello_replies().remove(1);
    let text = format!("x{}", "\u{e4}".repeat(2_000));
    let code = HelloRejection::WIPED;
    reply.verdict = HelloResult::Refused { code, index: Index(1), text: text.clone() };
    let decoded = read_hello_reply(ConnectionKind::Peer, &encode_to_bytes(|out| reply.encode(out)))
        .unwrap()
        .unwrap();
    let HelloResult::Refused { text: decoded_text, .. } = decoded.verdict else {
        panic!("expected a rejection")
    };
    assert_eq!(decoded_text.len(), MAX_TEXT_BYTES - 1);
    assert!(text.starts_with(&decoded_text));
}

#[test]
fn highest_common_version_is_negotiated() {
    let range = |lowest, highest| VersionRange { lowest, highest };
    assert_eq!(range(1, 3).highest_common(range(2, 9)), Some(3));
    assert_eq!(range(2, 9).highest_common(range(1, 3)), Some(3));
    assert_eq!(range(1, 1).highest_common(range(1, 1)), Some(1));
    assert_eq!(range(1, 2).highest_common(range(3, 4)), None);
    assert!(range(1, 2).contains(2) && !range(1, 2).contains(3));
    assert!(PROTOCOL_VERSIONS.contains(1));
    assert_eq!(node_peer_info().member.unwrap().id, node(1));
}
