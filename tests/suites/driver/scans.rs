//! Tests scans that stream their result in pages.

use std::time::Duration;

use raft_model::Index;
use raft_server::driver::ClientId;
use raft_state::kv::{
    InspectedPage, InspectedPart, Inspection, Operation, Query, RangeQuery, Response, Scan,
};
use raft_wire::{Consistency, RejectionCode, ReplyBody, RequestBody};

use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::permissions::encoded;

/// A second client, which doesn't read its replies.
const SLOW_CLIENT: ClientId = ClientId(10);

/// A scan of all keys, in pages so small that many fit into a connection's buffer.
const SMALL_PAGES: Scan<'static> = Scan { max_bytes: 10_000, ..Scan::ALL };

/// A single node with this many keys. Each value has 1,000 bytes.
fn cluster_with_keys(key_count: u32) -> Cluster {
    let (mut cluster, _) = Cluster::start_and_elect(ClusterSpec::single_node());
    put_keys(&mut cluster, key_count, 1000);
    cluster
}

fn put_keys(cluster: &mut Cluster, key_count: u32, value_bytes: usize) {
    let value = "v".repeat(value_bytes);
    for key in 0..key_count {
        cluster.send_put(1, &format!("k{key:05}"), &value);
        if key % 100 == 99 {
            cluster.step();
        }
    }
    cluster.converge();
}

fn scan_request(scan: &Scan<'_>) -> RequestBody {
    let query = encoded(|out| Query::Scan(*scan).encode(out));
    RequestBody::Scan { consistency: Consistency::Linearizable, query }
}

/// What the replies to a scan have delivered so far.
struct ScanProgress {
    keys: Vec<String>,
    read_indexes: Vec<Index>,
    /// Whether the last reply has arrived.
    is_complete: bool,
}

fn scan_progress(cluster: &Cluster, request_id: u64) -> ScanProgress {
    let (mut keys, mut read_indexes, mut is_complete) = (Vec::new(), Vec::new(), false);
    for reply in cluster.received_replies(request_id) {
        assert!(!is_complete, "a reply after the last one");
        let (read_index, response) = match &reply.body {
            ReplyBody::Part { read_index, answer: response, .. } => (read_index, response),
            ReplyBody::Answer { read_index, answer: response, .. } => {
                is_complete = true;
                (read_index, response)
            }
            other => panic!("{other:?}"),
        };
        let Ok(Response::Page { items, .. }) = Response::decode(response) else {
            panic!("no page")
        };
        keys.extend(items.iter().map(|item| String::from_utf8_lossy(item.key).into_owned()));
        read_indexes.push(*read_index);
    }
    ScanProgress { keys, read_indexes, is_complete }
}

#[test]
fn all_pages_come_from_one_index_despite_concurrent_writes() {
    let mut cluster = cluster_with_keys(2000);
    let scan_id = cluster.send(1, 0, scan_request(&Scan::ALL));
    let mut round = 0;
    cluster.run_until("the last page", |cluster| {
        // Keys before and after the position of the scan.
        cluster.send_put(1, &format!("a{round}"), "new");
        cluster.send_put(1, &format!("z{round}"), "new");
        round += 1;
        scan_progress(cluster, scan_id).is_complete
    });
    let ScanProgress { keys, read_indexes, .. } = scan_progress(&cluster, scan_id);
    assert_eq!(keys.len(), 2000);
    assert!(keys.iter().all(|key| key.starts_with('k')) && keys.is_sorted());
    assert!(read_indexes.len() > 4, "{} replies", read_indexes.len());
    assert!(read_indexes.iter().all(|index| *index == read_indexes[0]));
}

#[test]
fn single_page_scan_has_one_reply() {
    let mut cluster = cluster_with_keys(20);
    let scan = Scan { prefix: b"k0000", limit: 5, ..Scan::ALL };
    let scan_id = cluster.send(1, 0, scan_request(&scan));
    cluster.run_until("the page", |cluster| scan_progress(cluster, scan_id).is_complete);
    let ScanProgress { keys, read_indexes, .. } = scan_progress(&cluster, scan_id);
    assert_eq!((keys.len(), read_indexes.len()), (5, 1));
}

#[test]
fn scan_limit_applies_across_pages() {
    let mut cluster = cluster_with_keys(1000);
    let scan = Scan { limit: 700, max_bytes: 50_000, ..Scan::ALL };
    let scan_id = cluster.send(1, 0, scan_request(&scan));
    cluster.run_until("the last page", |cluster| scan_progress(cluster, scan_id).is_complete);
    let ScanProgress { keys, read_indexes, .. } = scan_progress(&cluster, scan_id);
    assert_eq!(keys.len(), 700);
    assert!(read_indexes.len() >= 14, "{} replies", read_indexes.len());
    let ReplyBody::Answer { answer: response, .. } = cluster.wait_for_reply(scan_id) else {
        panic!("no last page")
    };
    let Ok(Response::Page { cursor, .. }) = Response::decode(&response) else { panic!("no page") };
    assert_eq!(cursor, Some(b"k00700".as_slice()), "there are more keys");
}

#[test]
fn no_pages_are_produced_for_a_client_that_does_not_read_them() {
    let mut cluster = cluster_with_keys(3000);
    cluster.stalled_clients.insert(SLOW_CLIENT);
    let scan_id = cluster.send_as(SLOW_CLIENT, 1, 0, scan_request(&Scan::ALL));
    cluster.run_ms(200);
    assert!(
        cluster.unread_bytes() < 600 << 10,
        "{} bytes are queued for the client",
        cluster.unread_bytes()
    );
    assert_eq!(cluster.write(1, "other", "value"), "done", "other clients aren't blocked");
    cluster.resume_client(SLOW_CLIENT);
    cluster.run_until("the last page", |cluster| scan_progress(cluster, scan_id).is_complete);
    assert_eq!(scan_progress(&cluster, scan_id).keys.len(), 3000);
}

#[test]
fn scan_keeps_its_state_for_as_long_as_it_makes_progress() {
    let mut cluster = cluster_with_keys(3000);
    cluster.stalled_clients.insert(SLOW_CLIENT);
    let scan_id = cluster.send_as(SLOW_CLIENT, 1, 0, scan_request(&Scan::ALL));
    cluster.run_ms(20);
    assert_eq!(cluster.write(1, "k99999", "later"), "done");
    let mut elapsed = Duration::ZERO;
    while !scan_progress(&cluster, scan_id).is_complete {
        let pause = Duration::from_secs(25);
        (cluster.now, elapsed) = (cluster.now + pause, elapsed + pause);
        cluster.resume_client(SLOW_CLIENT);
        cluster.stalled_clients.insert(SLOW_CLIENT);
        cluster.step();
    }
    assert!(elapsed > Duration::from_secs(100), "the scan took only {elapsed:?}");
    assert_eq!(scan_progress(&cluster, scan_id).keys.len(), 3000);
}

#[test]
fn expired_scan_reports_the_key_to_resume_from() {
    let mut cluster = cluster_with_keys(1000);
    cluster.stalled_clients.insert(CLIENT);
    let scan_id = cluster.send(1, 0, scan_request(&Scan::ALL));
    cluster.run_ms(20);
    // Exceed the time limit of a scan.
    cluster.now = cluster.now + Duration::from_secs(61);
    cluster.step();
    cluster.resume_client(CLIENT);
    cluster.step();
    let replies = cluster.received_replies(scan_id);
    let Some(ReplyBody::Refused { code, text, .. }) = replies.last().map(|reply| &reply.body)
    else {
        panic!("the scan didn't expire")
    };
    assert_eq!(*code, RejectionCode::ScanExpired);
    let page_lens = replies[..replies.len() - 1].iter().map(|reply| match &reply.body {
        ReplyBody::Part { answer: response, .. } => match Response::decode(response) {
            Ok(Response::Page { items, cursor: Some(_) }) => items.len(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    });
    let resume_key = format!("\"k{:05}\"", page_lens.sum::<usize>());
    assert!(text.contains(&resume_key), "{text} lacks {resume_key}");
}

#[test]
fn scan_that_retains_deleted_keys_expires_once_new_data_needs_the_memory() {
    // The node has room for about 60 of these values.
    let (max_memory, max_cache_bytes) = (Some(28 << 20), 256 << 10);
    let spec = ClusterSpec { max_memory, max_cache_bytes, ..ClusterSpec::single_node() };
    for (new_key_count, expires) in [(0, false), (28, true)] {
        let (mut cluster, _) = Cluster::start_and_elect(spec);
        put_keys(&mut cluster, 50, 50_000);
        cluster.stalled_clients.insert(SLOW_CLIENT);
        let scan_id = cluster.send_as(SLOW_CLIENT, 1, 0, scan_request(&SMALL_PAGES));
        cluster.run_ms(20);
        for key in (0..50).map(|key| format!("k{key:05}")) {
            let delete = cluster.send_write(1, Operation::Delete { key: key.as_bytes() });
            assert_eq!(cluster.wait_for_outcome(delete), "done");
        }
        put_keys(&mut cluster, new_key_count, 50_000);
        cluster.resume_client(SLOW_CLIENT);
        cluster.run_until("the scan's end", |cluster| cluster.replies.contains_key(&scan_id));
        let body = &cluster.replies[&scan_id].body;
        let has_expired =
            matches!(body, ReplyBody::Refused { code: RejectionCode::ScanExpired, .. });
        assert_eq!(has_expired, expires);
    }
}

#[test]
fn scans_per_client_are_limited() {
    let mut cluster = cluster_with_keys(1000);
    cluster.stalled_clients.insert(CLIENT);
    let scan_ids: Vec<u64> =
        (0..9).map(|_| cluster.send(1, 0, scan_request(&SMALL_PAGES))).collect();
    cluster.run_ms(5);
    cluster.resume_client(CLIENT);
    cluster.run_until("all scans finish", |cluster| {
        scan_ids.iter().all(|scan_id| cluster.replies.contains_key(scan_id))
    });
    let is_rejected =
        |scan_id: &&u64| matches!(cluster.replies[scan_id].body, ReplyBody::Refused { .. });
    let rejected: Vec<&u64> = scan_ids.iter().filter(is_rejected).collect();
    assert_eq!(rejected, [&scan_ids[8]]);
    assert_eq!(cluster.outcome(scan_ids[8]).as_deref(), Some("busy"));
}

/// An inspection is a streamed query for several key ranges and sessions at once.
#[test]
fn inspection_reads_all_ranges_at_one_index_despite_concurrent_writes() {
    let mut cluster = cluster_with_keys(1000);
    let (full_range, small_range) =
        (RangeQuery::new(b"", b""), RangeQuery::new(b"k00500", b"k00510"));
    let inspection = Inspection { ranges: vec![full_range, small_range], sessions: Vec::new() };
    let query = encoded(|out| inspection.encode(out));
    let body = RequestBody::Scan { consistency: Consistency::Linearizable, query };
    let request_id = cluster.send(1, 0, body);
    cluster.run_until("the last page", |cluster| {
        cluster.send_put(1, "k00505", "new");
        let replies = cluster.received_replies(request_id);
        replies.last().is_some_and(|reply| matches!(reply.body, ReplyBody::Answer { .. }))
    });
    let (mut keys, mut log_ids) = (Vec::new(), Vec::new());
    for reply in cluster.received_replies(request_id) {
        let (ReplyBody::Part { answer: response, read_index, .. }
        | ReplyBody::Answer { answer: response, read_index, .. }) = &reply.body
        else {
            panic!("{reply:?}")
        };
        let page = InspectedPage::decode(response).unwrap();
        assert_eq!(page.id.index, *read_index);
        log_ids.push(page.id);
        keys.extend(page.parts.iter().filter_map(|part| match part {
            InspectedPart::Key(key) => Some((key.key.to_vec(), key.mod_index)),
            _ => None,
        }));
    }
    assert!(log_ids.len() > 3 && log_ids.iter().all(|id| *id == log_ids[0]), "{log_ids:?}");
    assert_eq!(keys.len(), 1010);
    assert_eq!(keys[500..510], keys[1000..]);
}

#[test]
fn scan_request_with_other_query_is_rejected() {
    let mut cluster = cluster_with_keys(1);
    let get = encoded(|out| Query::Get { keys: vec![b"k"] }.encode(out));
    for query in [get, bytes::Bytes::from_static(b"\x02\x09")] {
        let body = RequestBody::Scan { consistency: Consistency::Stale, query };
        assert_eq!(cluster.request(1, body), "bad_request");
    }
}

#[test]
fn shutdown_aborts_scans_with_stopping() {
    let mut cluster = cluster_with_keys(1000);
    cluster.stalled_clients.insert(CLIENT);
    let scan_id = cluster.send(1, 0, scan_request(&Scan::ALL));
    cluster.run_ms(5);
    cluster.stop(1, Duration::from_secs(1));
    cluster.resume_client(CLIENT);
    cluster.step();
    assert_eq!(cluster.outcome(scan_id).as_deref(), Some("stopping"));
}

#[test]
fn disconnect_frees_scan_slots_for_other_clients() {
    let mut cluster = cluster_with_keys(600);
    // 8 clients with 8 scans each take all of the node's slots.
    let clients: Vec<ClientId> = (100..108).map(ClientId).collect();
    for client in &clients {
        cluster.stalled_clients.insert(*client);
        for _ in 0..8 {
            cluster.send_as(*client, 1, 0, scan_request(&SMALL_PAGES));
        }
    }
    cluster.run_ms(50);
    assert_eq!(cluster.request(1, scan_request(&Scan::ALL)), "busy");
    cluster.disconnect_client(1, clients[3]);
    let scan_id = cluster.send(1, 0, scan_request(&Scan::ALL));
    cluster.run_until("the last page", |cluster| scan_progress(cluster, scan_id).is_complete);
    assert_eq!(scan_progress(&cluster, scan_id).keys.len(), 600);
}
