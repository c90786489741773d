//! Tests with truncated, corrupted and random input. Invalid input must always produce a clear
//! error, never a panic.
//!
//! A frame starts with its length (bytes 0..4), its checksum (4..8) and its kind (byte 8).

use super::*;

const TRAFFIC_KINDS: [TrafficKind; 4] =
    [TrafficKind::Nothing, TrafficKind::Peers, TrafficKind::Requests, TrafficKind::Replies];

#[test]
fn truncated_frame_waits_for_more_input_and_fails_at_eof() {
    for (name, traffic, bytes, _) in sample_frames() {
        for length in 1..bytes.len() {
            let mut reader = fill_reader(FrameReader::after_handshake(traffic), &bytes[..length]);
            assert_eq!(reader.next_frame(), Ok(None), "{name} truncated at {length}");
            assert!(matches!(reader.check_eof(), Err(WireError::Cut { .. })), "{name}");
        }
    }
}

/// The names of the sample frames whose last field can have any length.
const VARIABLE_LENGTH_FRAMES: [&str; 12] = [
    "piece",
    "request write",
    "request read",
    "request scan",
    "request watch",
    "request watch from now on",
    "reply done",
    "reply answer",
    "reply piece",
    "reply log",
    "reply part",
    "reply events",
];

#[test]
fn truncated_body_in_valid_frame_is_rejected() {
    for (name, traffic, bytes, original) in sample_frames() {
        let body = &bytes[FRAME_HEADER_BYTES..];
        for length in 0..body.len() {
            match decode_frame(traffic, &build_raw_frame(bytes[8], &body[..length])) {
                Err(_) => {}
                Ok(decoded) => {
                    // A truncated body is still valid if it only lacks whole entries, or part of an
                    // opaque payload.
                    let may_be_shorter = name == "append" || VARIABLE_LENGTH_FRAMES.contains(&name);
                    assert!(may_be_shorter, "{name} truncated at {length}: {decoded:?}");
                    assert_ne!(decoded, Some(original.clone()));
                }
            }
        }
    }
}

#[test]
fn trailing_bytes_are_rejected() {
    for (name, traffic, bytes, _) in sample_frames() {
        let mut body = bytes[FRAME_HEADER_BYTES..].to_vec();
        body.push(0);
        let result = decode_frame(traffic, &build_raw_frame(bytes[8], &body));
        assert_eq!(result.is_ok(), VARIABLE_LENGTH_FRAMES.contains(&name), "{name}: {result:?}");
    }
}

/// Yields each bit position, with a copy of `bytes` in which that bit is flipped.
fn single_bit_flips(bytes: &[u8]) -> impl Iterator<Item = (usize, Vec<u8>)> {
    (0..bytes.len() * 8).map(|bit| {
        let mut corrupted = bytes.to_vec();
        corrupted[bit / 8] ^= 1 << (bit % 8);
        (bit, corrupted)
    })
}

#[test]
fn every_bit_flip_in_a_frame_is_detected() {
    for (name, traffic, bytes, _) in sample_frames() {
        for (bit, mut corrupted) in single_bit_flips(&bytes) {
            if bit < 32 {
                // An inflated length field must not silently absorb the bytes that follow the
                // frame.
                corrupted.resize(bytes.len() + 70_000, 0);
            }
            let result = decode_frame(traffic, &corrupted);
            assert!(matches!(result, Err(_) | Ok(None)), "{name}, bit {bit}: {result:?}");
        }
    }
}

#[test]
fn every_bit_flip_and_truncation_of_a_hello_is_detected() {
    for (name, hello) in sample_hellos() {
        let bytes = encode_to_bytes(|out| hello.encode(out));
        for (bit, mut corrupted) in single_bit_flips(&bytes) {
            corrupted.resize(MAX_HELLO_BYTES, 0);
            assert!(read_hello(&corrupted).is_err(), "{name}, bit {bit}");
        }
        for length in 1..bytes.len() {
            let mut reader = fill_reader(FrameReader::inbound(), &bytes[..length]);
            assert_eq!(reader.read_hello(), Ok(None), "{name} truncated at {length}");
            assert!(matches!(reader.check_eof(), Err(WireError::Cut { .. })));
        }
    }
}

#[test]
fn every_bit_flip_in_a_hello_reply_is_detected() {
    for (name, reply) in sample_hello_replies() {
        let bytes = encode_to_bytes(|out| reply.encode(out));
        for (bit, mut corrupted) in single_bit_flips(&bytes) {
            corrupted.resize(MAX_HELLO_BYTES, 0);
            assert!(
                read_hello_reply(ConnectionKind::Client, &corrupted).is_err(),
                "{name}, bit {bit}"
            );
        }
    }
}

/// If `body` decodes, asserts that re-encoding it gives the same bytes.
fn assert_canonical_encoding(traffic: TrafficKind, kind: u8, body: &[u8]) {
    let frame = build_raw_frame(kind, body);
    let Ok(Some(decoded)) = decode_frame(traffic, &frame) else { return };
    let may_have_tagged_fields =
        matches!(&decoded, DecodedFrame::Reply(Reply { body: ReplyBody::Status(_), .. }));
    if !may_have_tagged_fields {
        assert_eq!(encode_frame(&decoded)[..], frame[..], "{decoded:?}");
    }
}

/// Strings from the network end up in logs and on terminals.
#[test]
fn control_characters_in_configurations_and_bootstrap_entries_are_rejected() {
    for (name, traffic, bytes, decoded) in sample_frames() {
        let mut body = bytes[FRAME_HEADER_BYTES..].to_vec();
        // The text to corrupt, and the offset of the log entry that contains it, if any.
        let (text, entry_offset) = match decoded {
            DecodedFrame::Founding(_) => (&b"raft"[..], Some(0)),
            DecodedFrame::FoundingReply(BootstrapReply::Prefers(_)) => (&b"raft"[..], Some(1)),
            DecodedFrame::Request(Request { body: RequestBody::ChangeMembers { .. }, .. })
            | DecodedFrame::Reply(Reply { body: ReplyBody::Status(_), .. }) => {
                (&b"10.0.0.1:3111"[..], None)
            }
            _ => continue,
        };
        // Put an ESC (27) into the last occurrence, which is in the configuration or bootstrap
        // entry.
        let offset = body.windows(text.len()).rposition(|window| window == text).unwrap();
        body[offset] = 0x1b;
        if let Some(entry_start) = entry_offset {
            // Recompute the entry's own checksum.
            let crc = crc32fast::hash(&body[entry_start + 8..]);
            body[entry_start + 4..entry_start + 8].copy_from_slice(&crc.to_le_bytes());
        }
        let error = decode_frame(traffic, &build_raw_frame(bytes[8], &body)).unwrap_err();
        assert!(error.to_string().contains("27 is not a value"), "{name}: {error}");
    }
}

proptest! {
    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
        for traffic in TRAFFIC_KINDS {
            let _ = decode_frame(traffic, &bytes);
        }
        let mut reader = fill_reader(FrameReader::inbound(), &bytes);
        let _ = (reader.read_hello(), reader.check_eof());
        let mut reader = fill_reader(FrameReader::outbound(ConnectionKind::Client), &bytes);
        let _ = (reader.read_hello_reply(), reader.check_eof());
    }

    #[test]
    fn random_bodies_in_valid_frames_never_panic(
        kind in prop::sample::select(FrameKind::ALL),
        body in prop::collection::vec(any::<u8>(), 0..600),
    ) {
        for traffic in TRAFFIC_KINDS {
            assert_canonical_encoding(traffic, kind as u8, &body);
        }
    }

    #[test]
    fn mutated_bodies_are_rejected_or_have_canonical_encoding(
        frame_choice in any::<prop::sample::Index>(),
        mutations in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let frames = sample_frames();
        let (_, traffic, bytes, _) = &frames[frame_choice.index(frames.len())];
        let mut body = bytes[FRAME_HEADER_BYTES..].to_vec();
        if !body.is_empty() {
            for (offset, byte) in mutations {
                let offset = offset.index(body.len());
                body[offset] = byte;
            }
        }
        assert_canonical_encoding(*traffic, bytes[8], &body);
    }
}
