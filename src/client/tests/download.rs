//! Tests of downloads that read ahead, against a fake node.

use bytes::Bytes;
use raft_model::{
    Batch, BatchBuilder, EntryHeader, EntryKind, Index, LogId, LogTime, MAX_CHUNK_BYTES,
    SnapshotId, Term,
};
use raft_wire::{LogPage, LogRequest, RejectionCode, ReplyBody, Request, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::support::{FakeNodeExt, LONG_TIMEOUT, reject};
use crate::{Client, ClientError, DownloadClient, Options, RejectionReason};

const CHUNK: usize = MAX_CHUNK_BYTES;
const FOOTER: usize = 64;
const LAST_INDEX: u64 = 100;

fn download_client(node: &FakeNode) -> DownloadClient {
    let options = Options { fixed: true, patient: false, ..node.options(LONG_TIMEOUT) };
    DownloadClient::new(Client::new(options))
}

/// Downloads a file whose chunks end with their sections, like a snapshot's, and checks its content.
/// `react` gets each offset and the regular reply.
fn download_file(
    header: usize,
    body: usize,
    mut react: impl FnMut(usize, ReplyBody) -> Reaction + Send + 'static,
) {
    let file: Bytes = (0..header + body + FOOTER).map(|offset| (offset % 251) as u8).collect();
    let served = file.clone();
    let node = FakeNode::start(move |request: &Request| {
        let RequestBody::SnapshotPiece { offset, .. } = request.body else {
            return Reaction::Reply(ReplyBody::Pong);
        };
        let offset = offset as usize;
        let mut ends = (header..header + body).step_by(CHUNK).chain([header + body, served.len()]);
        let end = ends.find(|end| *end > offset).unwrap().min(offset + CHUNK);
        react(offset, ReplyBody::Piece(served.slice(offset..end)))
    });
    let id = SnapshotId { last: log_id(1), bytes: file.len() as u64, hash: 0 };
    let (mut client, mut received) = (download_client(&node), Vec::<u8>::new());
    let mut max_ahead = 0;
    while received.len() < file.len() {
        let chunk = client.snapshot_chunk(id, received.len() as u64).unwrap();
        received.extend_from_slice(&chunk);
        max_ahead = max_ahead.max(client.parts.len());
    }
    assert!((1..64).contains(&max_ahead), "{max_ahead}");
    assert!(received[..] == file[..]);
}

#[test]
fn chunks_are_requested_ahead_and_may_arrive_out_of_order() {
    download_file(4096, 100 * CHUNK, |offset, reply| {
        // This reply is sent only after the next one.
        if offset == 4096 + 2 * CHUNK {
            return Reaction::ReplyLater(reply);
        }
        Reaction::Reply(reply)
    });
}

#[test]
fn download_survives_wrongly_guessed_offsets() {
    for (header, body) in [(CHUNK + 4096, 9 * CHUNK), (4096, 9 * CHUNK - 10), (4096, 9 * CHUNK + 1)]
    {
        download_file(header, body, |_, reply| Reaction::Reply(reply));
    }
}

#[test]
fn rejected_read_ahead_is_repeated() {
    let mut is_busy = true;
    download_file(4096, 20 * CHUNK, move |offset, reply| {
        if offset == 4096 + 3 * CHUNK && std::mem::take(&mut is_busy) {
            return reject(RejectionCode::Busy);
        }
        Reaction::Reply(reply)
    });
}

#[test]
fn every_part_is_repeated_while_the_node_is_busy() {
    for busy_offset in [0, 4096 + CHUNK, 4096 + 3 * CHUNK] {
        let mut rejections = 0..5;
        download_file(4096, 20 * CHUNK, move |offset, reply| {
            if offset == busy_offset && rejections.next().is_some() {
                return reject(RejectionCode::Busy);
            }
            Reaction::Reply(reply)
        });
    }
}

#[test]
fn rejection_of_a_repeated_request_is_reported() {
    // The client itself tries a connected node twice.
    let mut codes = [RejectionCode::Busy; 2].into_iter();
    let node = FakeNode::start(move |request: &Request| match request.body {
        RequestBody::SnapshotPiece { offset, .. } if offset == 3 * CHUNK as u64 => {
            reject(codes.next().unwrap_or(RejectionCode::Unsupported))
        }
        RequestBody::SnapshotPiece { .. } => {
            Reaction::Reply(ReplyBody::Piece(vec![0; CHUNK].into()))
        }
        _ => Reaction::Reply(ReplyBody::Pong),
    });
    let id = SnapshotId { last: log_id(1), bytes: 4 * CHUNK as u64, hash: 0 };
    let mut client = download_client(&node);
    let error = (0..4).find_map(|number| client.snapshot_chunk(id, number * CHUNK as u64).err());
    let Some(ClientError::Refused(error)) = error else { panic!("{error:?}") };
    assert!(
        matches!(error.reason, RejectionReason::Node { code: RejectionCode::Unsupported, .. }),
        "{error:?}"
    );
}

fn log_id(index: u64) -> LogId {
    LogId::new(Term(if index < 70 { 1 } else { 2 }), Index(index))
}

/// Serves a log whose term and entry size change, in pages of about 1 MiB.
fn log_page(request: &LogRequest) -> LogPage {
    let (prev, until) = (request.behind[0], request.until.unwrap_or(log_id(LAST_INDEX)));
    let behind = [prev, until].iter().all(|id| *id == log_id(id.index.0)).then_some(prev);
    let mut builder = BatchBuilder::default();
    for index in prev.index.0 + 1..=until.index.0 {
        if behind.is_some() && builder.bytes_len() < 1 << 20 {
            let header =
                EntryHeader { kind: EntryKind::COMMAND, id: log_id(index), time: LogTime(0) };
            builder.push(header, &vec![0; if index < 40 { 100_000 } else { 300_000 }]);
        }
    }
    let entries = builder.take().map(|batch| batch.bytes()).unwrap_or_default();
    let (base, last) = (LogId::ORIGIN, log_id(LAST_INDEX));
    LogPage { term: Term(2), leads: true, base, last, behind, entries }
}

#[test]
fn log_pages_are_consecutive_across_terms_and_entry_sizes() {
    for until in [None, Some(log_id(60)), Some(log_id(90))] {
        let node = FakeNode::start(|request: &Request| match &request.body {
            RequestBody::Log(request) => Reaction::Reply(ReplyBody::Log(log_page(request))),
            _ => Reaction::Reply(ReplyBody::Pong),
        });
        let (mut client, mut prev) = (download_client(&node), log_id(1));
        let mut max_ahead = 0;
        while prev != until.unwrap_or(log_id(LAST_INDEX)) {
            let page = client.log(LogRequest { behind: vec![prev], until }).unwrap();
            let batch = Batch::parse(page.entries).unwrap();
            assert_eq!((page.behind, batch.first().index), (Some(prev), prev.index.next()));
            prev = batch.last();
            max_ahead = max_ahead.max(client.parts.len());
        }
        assert!((1..=6).contains(&max_ahead), "{max_ahead}");
    }
}

#[test]
fn entries_of_an_earlier_term_are_accepted_only_while_the_node_has_the_last_entry() {
    let until = Some(log_id(90));
    let node = FakeNode::start(move |request: &Request| {
        let RequestBody::Log(request) = &request.body else {
            return Reaction::Reply(ReplyBody::Pong);
        };
        let mut page = log_page(request);
        // After the first page, the node has a log without `until`.
        if request.behind != [log_id(1)] && request.until == until {
            (page.behind, page.entries) = (None, Bytes::new());
        }
        Reaction::Reply(ReplyBody::Log(page))
    });
    let mut client = download_client(&node);
    let page = client.log(LogRequest { behind: vec![log_id(1)], until }).unwrap();
    let prev = Batch::parse(page.entries).unwrap().last();
    assert_eq!(client.log(LogRequest { behind: vec![prev], until }).unwrap().behind, None);
}
