//! Tests of cross-field validation in messages, and of splitting entries into frames.
//!
//! Errors print log ids as `index@term`. The entries of an AppendEntries frame start at offset 42,
//! and each has a 36-byte header.

use super::*;

/// Encodes an invalid message, and returns the error text from decoding it.
fn decode_error(term: u64, body: &MessageBody) -> String {
    let bytes = message_bytes(Term(term), body);
    decode_frame(TrafficKind::Peers, &bytes).unwrap_err().to_string()
}

/// Builds an AppendEntries message with entries of the given `(term, index)` ids.
fn append_message(prev: LogId, ids: &[(u64, u64)]) -> MessageBody {
    MessageBody::Append(AppendEntries { prev, commit: Index(0), batch: Some(build_batch(ids)) })
}

#[test]
fn appended_entries_must_follow_prev_log_id() {
    assert_eq!(
        decode_error(7, &append_message(log_id(6, 810), &[(6, 812)])),
        "frame at offset 0: append: entries from 42: entry at offset 0: 812@6 doesn't follow 810@6"
    );
    assert!(
        decode_error(7, &append_message(log_id(6, 810), &[(5, 811)]))
            .contains("811@5 doesn't follow")
    );
    assert!(
        decode_error(7, &append_message(log_id(6, 810), &[(6, 810)])).contains("doesn't follow")
    );
}

#[test]
fn entry_term_above_sender_term_is_rejected() {
    assert_eq!(
        decode_error(7, &append_message(log_id(6, 810), &[(6, 811), (8, 812)])),
        "frame at offset 0: append: entry term at offset 99: 8 is above the bound of 7"
    );
    assert!(
        decode_error(7, &append_message(log_id(8, 810), &[(8, 811)])).contains("previous term")
    );
    let vote = MessageBody::Vote { last: log_id(8, 1), transfer: false };
    assert!(decode_error(7, &vote).contains("last term at offset 18: 8 is above the bound of 7"));
    let conflict = AppendEntriesReply::Conflict { rejected: Index(9), hint: log_id(8, 5) };
    assert!(decode_error(7, &MessageBody::AppendReply(conflict)).contains("hint term"));
}

#[test]
fn durable_index_above_match_index_is_rejected() {
    let (matched, durable) = (Index(5), Index(6));
    let accepted = MessageBody::AppendReply(AppendEntriesReply::Accepted { matched, durable });
    assert!(
        decode_error(7, &accepted).contains("durable index at offset 27: 6 is above the bound")
    );
    let lease_grant = Duration::ZERO;
    let reply =
        MessageBody::HeartbeatReply { round: Round(1), matched, durable, pledge: lease_grant };
    assert!(decode_error(7, &reply).contains("durable index"));
}

#[test]
fn term_above_the_limit_is_rejected() {
    let error = decode_error(u64::MAX, &MessageBody::TimeoutNow);
    assert!(error.contains("term at offset 10: 18446744073709551615 is above"), "{error}");
    let message = message_bytes(Term(MAX_COUNTER), &MessageBody::TimeoutNow);
    assert!(decode_frame(TrafficKind::Peers, &message).is_ok());
}

#[test]
fn corrupted_entry_fails_its_own_checksum() {
    let mut bytes = message_bytes(Term(7), &append_message(log_id(6, 810), &[(6, 811)])).to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let error = decode_frame(TrafficKind::Peers, &bytes).unwrap_err();
    assert!(matches!(error, WireError::Entries { start: 42, .. }), "{error}");
    assert!(error.to_string().contains("entry at offset 0: checksum"), "{error}");
}

#[test]
fn batches_do_not_pin_the_receive_buffer() {
    for entry_count in [1, 2000, 8000] {
        let ids: Vec<(u64, u64)> = (0..entry_count).map(|i| (6, 811 + i)).collect();
        let bytes = message_bytes(Term(7), &append_message(log_id(6, 810), &ids));
        let mut reader = fill_reader(FrameReader::after_handshake(TrafficKind::Peers), &bytes);
        let frame = reader.next_frame().unwrap().unwrap();
        // Decode twice: the two batches have the same address only if neither was copied.
        let buffers = [(); 2].map(|()| match frame.decode().unwrap() {
            DecodedFrame::Message {
                body: MessageBody::Append(AppendEntries { batch: Some(batch), .. }),
                ..
            } => batch.bytes(),
            other => panic!("{other:?}"),
        });
        assert_ne!(buffers[0].as_ptr(), buffers[1].as_ptr(), "{entry_count} entries");
    }
}

#[test]
fn bootstrap_frame_must_hold_exactly_one_valid_bootstrap_entry() {
    let bootstrap_error = |bytes: &[u8]| {
        let error =
            decode_frame(TrafficKind::Peers, &build_raw_frame(FrameKind::Founding as u8, bytes))
                .unwrap_err();
        assert!(error.to_string().starts_with("frame at offset 0: founding: entries from 10"));
        error.to_string()
    };
    let bootstrap = bootstrap_entry().batch().clone();
    assert!(BootstrapEntry::new(bootstrap.clone()).is_ok());
    assert!(bootstrap_error(&build_batch(&[(0, 1)]).bytes()).contains("kind at offset 10: 3"));
    assert!(bootstrap_error(&build_batch(&[(0, 2)]).bytes()).contains("2@0 doesn't follow"));
    assert!(bootstrap_error(&build_batch(&[(1, 1)]).bytes()).contains("1@1 doesn't follow"));
    let two_entries = [bootstrap.bytes(), build_batch(&[(0, 2)]).bytes()].concat();
    assert!(bootstrap_error(&two_entries).contains("2@0"));

    let mut builder = BatchBuilder::default();
    let header = EntryHeader { kind: EntryKind::BOOTSTRAP, id: log_id(0, 1), time: LogTime(0) };
    builder.push(header, &[0; 20]);
    let truncated_entry = builder.take().unwrap();
    assert!(
        bootstrap_error(&truncated_entry.bytes())
            .contains("epoch at offset 52: needs 8 bytes, 4 are left")
    );
}

#[test]
fn oversized_status_is_truncated_and_still_decodes() {
    let mut oversized_status = sample_status();
    oversized_status.peers = vec![oversized_status.peers[0]; 100];
    oversized_status.waits_for = vec![oversized_status.waits_for[0].clone(); 100];
    oversized_status.reasons = vec![oversized_status.reasons[0].clone(); 100];
    oversized_status.label = "x".repeat(1_000);
    let body = ReplyBody::Status(Box::new(oversized_status));
    let bytes = encode_to_bytes(|out| Reply { id: 1, body }.encode(out));
    let Ok(Some(DecodedFrame::Reply(Reply { body: ReplyBody::Status(decoded), .. }))) =
        decode_frame(TrafficKind::Replies, &bytes)
    else {
        panic!("expected a status reply");
    };
    assert_eq!((decoded.peers.len(), decoded.waits_for.len(), decoded.reasons.len()), (64, 64, 16));
    assert_eq!(decoded.label.len(), 255);
}

#[test]
fn control_characters_are_replaced_on_encode_and_rejected_on_decode() {
    let bytes = encode_to_bytes(|out| encode_goodbye("two\nlines \u{1b}[2J\u{85}", out));
    let decoded = decode_frame(TrafficKind::Requests, &bytes);
    assert_eq!(decoded, Ok(Some(DecodedFrame::Goodbye("two lines  [2J ".to_owned()))));

    let error = decode_frame(
        TrafficKind::Requests,
        &build_raw_frame(FrameKind::Goodbye as u8, b"\x03\0a\nb"),
    )
    .unwrap_err();
    let expected = "frame at offset 0: goodbye: text at offset 13: 10 is not a value of this field";
    assert_eq!(error.to_string(), expected);
}

#[test]
fn unknown_tagged_fields_in_a_status_are_skipped() {
    let reply = Reply { id: 1, body: ReplyBody::Status(Box::new(sample_status())) };
    let bytes = encode_to_bytes(|out| reply.encode(out));
    let mut body = bytes[FRAME_HEADER_BYTES..].to_vec();
    // Tag 7, with a two-byte value.
    body.extend([7, 0, 2, 0, 1, 2]);
    let decoded = decode_frame(TrafficKind::Replies, &build_raw_frame(bytes[8], &body));
    assert_eq!(decoded, Ok(Some(DecodedFrame::Reply(reply))));
}

#[test]
fn largest_entry_fits_into_its_own_frame() {
    let mut builder = BatchBuilder::default();
    for index in 1..=2 {
        let header =
            EntryHeader { kind: EntryKind::COMMAND, id: log_id(1, index), time: LogTime(0) };
        builder.push(header, &vec![7; MAX_ENTRY_BYTES - 36]);
    }
    let full_batch = builder.take().unwrap();
    let appends: Vec<AppendEntries> = split_append(LogId::ORIGIN, Index(0), full_batch).collect();
    assert_eq!(appends.len(), 2);
    for append in appends {
        let bytes = message_bytes(Term(1), &MessageBody::Append(append.clone()));
        let decoded = decode_frame(TrafficKind::Peers, &bytes);
        let body = MessageBody::Append(append);
        assert!(decoded == Ok(Some(DecodedFrame::Message { term: Term(1), body })));
    }
}

#[test]
fn append_headers_share_one_allocation() {
    let append = split_append(log_id(1, 4), Index(0), build_batch(&[(1, 5)])).next().unwrap();
    let mut buffer = BytesMut::new();
    let mut headers = Vec::new();
    for _ in 0..90 {
        encode_append_header(Term(1), &append, &mut buffer);
        headers.push(buffer.split().freeze());
    }
    let are_adjacent = |pair: &&[Bytes]| pair[0].as_ptr_range().end == pair[1].as_ptr();
    assert!(
        headers.windows(2).filter(are_adjacent).count() >= 88,
        "the headers were allocated separately"
    );
}

proptest! {
    #[test]
    fn split_append_keeps_all_entries_and_bounds_frame_size(
        lengths in prop::collection::vec(0..90_000_usize, 1..30),
    ) {
        let mut builder = BatchBuilder::default();
        for (position, length) in lengths.iter().enumerate() {
            let id = log_id(3, 41 + position as u64);
            let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) };
            builder.push(header, &vec![7; *length]);
        }
        let full_batch = builder.take().unwrap();
        let mut prev = log_id(2, 40);
        let mut reassembled = Vec::new();
        let appends: Vec<AppendEntries> = split_append(prev, Index(12), full_batch.clone()).collect();
        for append in &appends {
            let chunk = append.batch.clone().unwrap();
            prop_assert_eq!(append.prev, prev);
            prop_assert_eq!(append.commit, Index(12));
            let length = message_bytes(Term(3), &MessageBody::Append(append.clone())).len();
            prop_assert!(length <= MAX_BULK_FRAME_BYTES || chunk.len() == 1, "{}", length);
            prev = chunk.last();
            reassembled.extend_from_slice(&chunk.bytes());
        }
        prop_assert_eq!(&reassembled[..], &full_batch.bytes()[..]);
        for pair in appends.windows(2) {
            let [first, second] = pair else { unreachable!() };
            let (first, second) = (first.batch.clone().unwrap(), second.batch.clone().unwrap());
            let combined_len = first.bytes_len() + second.entry_bytes(0) + 42;
            prop_assert!(combined_len > MAX_BULK_FRAME_BYTES, "the next entry would have fit into the frame");
        }
    }
}
