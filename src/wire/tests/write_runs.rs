//! Compares the handling of runs of writes and replies with that of single frames.

use proptest::collection::vec;

use super::*;

/// Returns the requests of a stream, the error that ended it, and how many were borrowed.
fn read_requests(
    stream: &[u8],
    read_bytes: usize,
    max_run: usize,
) -> (Vec<DecodedFrame>, Option<String>, usize) {
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    let (mut unread, mut frames, mut borrowed_count) = (stream, Vec::new(), 0);
    loop {
        let run_end = borrowed_count + max_run;
        reader.consume_writes(|BorrowedWrite { id, timeout_ms, command }| {
            let is_accepted = borrowed_count < run_end;
            if is_accepted {
                let body = RequestBody::Write(Bytes::copy_from_slice(command));
                frames.push(DecodedFrame::Request(Request { id, timeout_ms, body }));
                borrowed_count += 1;
            }
            is_accepted
        });
        match reader.next_frame().and_then(|frame| frame.map(|frame| frame.decode()).transpose()) {
            Ok(Some(frame)) => frames.push(frame),
            Ok(None) if unread.is_empty() => return (frames, None, borrowed_count),
            Ok(None) => _ = reader.fill(&mut unread, read_bytes).unwrap(),
            Err(error) => return (frames, Some(error.to_string()), borrowed_count),
        }
    }
}

/// Encodes a write for each length, or a ping for `None`.
fn encode_requests(lengths: &[Option<usize>]) -> BytesMut {
    let mut stream = BytesMut::new();
    for (number, length) in (0_u8..).zip(lengths) {
        let body = length
            .map_or(RequestBody::Ping, |length| RequestBody::Write(vec![number; length].into()));
        Request { id: number.into(), timeout_ms: 7 * u32::from(number), body }.encode(&mut stream);
    }
    stream
}

#[test]
fn only_short_writes_are_borrowed() {
    let stream = encode_requests(&[Some(0), Some(300), None, Some(60_000), Some(70_000), Some(5)]);
    let (frames, error, borrowed_count) = read_requests(&stream, 100, 9);
    assert_eq!((frames.len(), error, borrowed_count), (6, None, 4));
}

proptest! {
    #[test]
    fn borrowing_changes_neither_requests_nor_errors(
        lengths in vec(prop::option::weighted(0.9, prop_oneof![4 => 0..20_usize, 1 => 0..3000_usize]), 1..60),
        read_bytes in 1..9000_usize,
        max_run in 1..40_usize,
        corruption in prop::option::of((any::<prop::sample::Index>(), 1..=255_u8)),
    ) {
        let mut stream = encode_requests(&lengths);
        if let Some((position, mask)) = corruption {
            *position.get_mut(&mut stream) ^= mask;
        }
        let (expected_frames, expected_error, _) = read_requests(&stream, read_bytes, 0);
        let (frames, error, _) = read_requests(&stream, read_bytes, max_run);
        prop_assert_eq!((frames, error), (expected_frames, expected_error));
    }

    #[test]
    fn collected_replies_equal_single_replies(replies in vec(any::<([u64; 3], Vec<u8>)>(), 0..9)) {
        let mut collected = WriteReplies::default();
        let (mut expected, mut actual) = (BytesMut::from("earlier"), BytesMut::from("earlier"));
        for ([id, term, index], response) in &replies {
            let entry_id = LogId::new(Term(*term), Index(*index));
            encode_write_reply(*id, entry_id, response, &mut expected);
            collected.push(*id, entry_id, response);
        }
        collected.encode(&mut actual);
        prop_assert_eq!(actual, expected);
    }
}
