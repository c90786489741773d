//! Scans with many replies.

use std::time::Duration;

use raft_model::Index;
use raft_server::driver::ClientId;
use raft_state::kv::{Answer, InspectedPage, InspectedPart, Inspection, Query, RangeQuery, Scan};
use raft_wire::{Consistency, RefusalCode, ReplyBody, RequestBody};

use super::cluster::{CLIENT, Cluster, Shape};
use super::permissions::encoded;

/// A client in addition to the usual one.
const SLOW: ClientId = ClientId(10);

/// A scan of all keys, in pages so small that many fit into a connection's buffer.
const SMALL_PAGES: Scan<'static> = Scan { max_bytes: 10_000, ..Scan::ALL };

/// A single node with this many keys. Each value has 1,000 bytes.
fn node_with(keys: u32) -> Cluster {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    let value = "v".repeat(1000);
    for key in 0..keys {
        cluster.put(leader, &format!("k{key:05}"), &value);
        if key % 100 == 99 {
            cluster.step();
        }
    }
    cluster.converge();
    cluster
}

fn request(scan: &Scan<'_>) -> RequestBody {
    let query = encoded(|out| Query::Scan(*scan).encode(out));
    RequestBody::Scan { consistency: Consistency::Linearizable, query }
}

/// The keys and the read indexes of all replies so far, and whether the last reply has arrived.
fn told(cluster: &Cluster, request: u64) -> (Vec<String>, Vec<Index>, bool) {
    let (mut keys, mut indexes, mut is_over) = (Vec::new(), Vec::new(), false);
    for reply in cluster.streamed(request) {
        assert!(!is_over, "a reply after the last one");
        let (read_index, answer) = match &reply.body {
            ReplyBody::Part { read_index, answer, .. } => (read_index, answer),
            ReplyBody::Answer { read_index, answer, .. } => {
                is_over = true;
                (read_index, answer)
            }
            other => panic!("{other:?}"),
        };
        let Ok(Answer::Page { items, .. }) = Answer::decode(answer) else { panic!("no page") };
        keys.extend(items.iter().map(|item| String::from_utf8_lossy(item.key).into_owned()));
        indexes.push(*read_index);
    }
    (keys, indexes, is_over)
}

#[test]
fn all_pages_show_the_state_of_one_index_whatever_is_written_meanwhile() {
    let mut cluster = node_with(2000);
    let scan = cluster.ask(1, 0, request(&Scan::ALL));
    let mut written = 0;
    cluster.until("the last page", |cluster| {
        // Keys before and after the position of the scan.
        cluster.put(1, &format!("a{written}"), "new");
        cluster.put(1, &format!("z{written}"), "new");
        written += 1;
        told(cluster, scan).2
    });
    let (keys, indexes, _) = told(&cluster, scan);
    assert_eq!(keys.len(), 2000);
    assert!(keys.iter().all(|key| key.starts_with('k')) && keys.is_sorted());
    assert!(indexes.len() > 4, "{} replies", indexes.len());
    assert!(indexes.iter().all(|index| *index == indexes[0]));
}

#[test]
fn a_scan_that_fits_into_one_page_has_one_reply() {
    let mut cluster = node_with(20);
    let scan = Scan { prefix: b"k0000", limit: 5, ..Scan::ALL };
    let scan = cluster.ask(1, 0, request(&scan));
    cluster.until("the page", |cluster| told(cluster, scan).2);
    let (keys, indexes, _) = told(&cluster, scan);
    assert_eq!((keys.len(), indexes.len()), (5, 1));
}

#[test]
fn the_limit_of_a_scan_counts_for_all_pages_together() {
    let mut cluster = node_with(1000);
    let scan = Scan { limit: 700, max_bytes: 50_000, ..Scan::ALL };
    let scan = cluster.ask(1, 0, request(&scan));
    cluster.until("the last page", |cluster| told(cluster, scan).2);
    let (keys, indexes, _) = told(&cluster, scan);
    assert_eq!(keys.len(), 700);
    assert!(indexes.len() >= 14, "{} replies", indexes.len());
    let ReplyBody::Answer { answer, .. } = cluster.reply(scan) else { panic!("no last page") };
    let Ok(Answer::Page { cursor, .. }) = Answer::decode(&answer) else { panic!("no page") };
    assert_eq!(cursor, Some(b"k00700".as_slice()), "there are more keys");
}

#[test]
fn no_pages_are_produced_for_a_client_that_does_not_read_them() {
    let mut cluster = node_with(3000);
    cluster.silent.insert(SLOW);
    let scan = cluster.ask_as(SLOW, 1, 0, request(&Scan::ALL));
    cluster.run(200);
    assert!(cluster.held_bytes() < 600 << 10, "{} bytes wait for it", cluster.held_bytes());
    assert_eq!(cluster.write(1, "other", "value"), "done", "others go on meanwhile");
    cluster.listen(SLOW);
    cluster.until("the last page", |cluster| told(cluster, scan).2);
    assert_eq!(told(&cluster, scan).0.len(), 3000);
}

#[test]
fn a_scan_that_takes_too_long_ends_with_the_key_to_continue_from() {
    let mut cluster = node_with(1000);
    cluster.silent.insert(CLIENT);
    let scan = cluster.ask(1, 0, request(&Scan::ALL));
    cluster.run(20);
    cluster.now = cluster.now + Duration::from_secs(61);
    cluster.step();
    cluster.listen(CLIENT);
    cluster.step();
    let replies = cluster.streamed(scan);
    let Some(ReplyBody::Refused { code, text, .. }) = replies.last().map(|reply| &reply.body)
    else {
        panic!("it isn't over")
    };
    assert_eq!(*code, RefusalCode::ScanExpired);
    let pages = replies[..replies.len() - 1].iter().map(|reply| match &reply.body {
        ReplyBody::Part { answer, .. } => match Answer::decode(answer) {
            Ok(Answer::Page { items, cursor: Some(_) }) => items.len(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    });
    let next = format!("\"k{:05}\"", pages.sum::<usize>());
    assert!(text.contains(&next), "{text} lacks {next}");
}

#[test]
fn one_client_cannot_have_all_the_scans() {
    let mut cluster = node_with(1000);
    cluster.silent.insert(CLIENT);
    let scans: Vec<u64> = (0..9).map(|_| cluster.ask(1, 0, request(&SMALL_PAGES))).collect();
    cluster.run(5);
    cluster.listen(CLIENT);
    cluster.until("the end of all", |cluster| {
        scans.iter().all(|scan| cluster.replies.contains_key(scan))
    });
    let is_refused = |scan: &&u64| matches!(cluster.replies[scan].body, ReplyBody::Refused { .. });
    let refused: Vec<&u64> = scans.iter().filter(is_refused).collect();
    assert_eq!(refused, [&scans[8]]);
    assert_eq!(cluster.outcome(scans[8]).as_deref(), Some("busy"));
}

#[test]
fn an_inspection_tells_several_ranges_at_one_index_whatever_is_written_meanwhile() {
    let mut cluster = node_with(1000);
    let (all, few) = (RangeQuery::new(b"", b""), RangeQuery::new(b"k00500", b"k00510"));
    let inspection = Inspection { ranges: vec![all, few], sessions: Vec::new() };
    let query = encoded(|out| inspection.encode(out));
    let body = RequestBody::Scan { consistency: Consistency::Linearizable, query };
    let inspected = cluster.ask(1, 0, body);
    cluster.until("the last page", |cluster| {
        cluster.put(1, "k00505", "new");
        let replies = cluster.streamed(inspected);
        replies.last().is_some_and(|reply| matches!(reply.body, ReplyBody::Answer { .. }))
    });
    let (mut keys, mut ids) = (Vec::new(), Vec::new());
    for reply in cluster.streamed(inspected) {
        let (ReplyBody::Part { answer, read_index, .. }
        | ReplyBody::Answer { answer, read_index, .. }) = &reply.body
        else {
            panic!("{reply:?}")
        };
        let page = InspectedPage::decode(answer).unwrap();
        assert_eq!(page.id.index, *read_index);
        ids.push(page.id);
        keys.extend(page.parts.iter().filter_map(|part| match part {
            InspectedPart::Key(key) => Some((key.key.to_vec(), key.mod_index)),
            _ => None,
        }));
    }
    assert!(ids.len() > 3 && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    assert_eq!(keys.len(), 1010);
    assert_eq!(keys[500..510], keys[1000..]);
}

#[test]
fn other_queries_are_refused() {
    let mut cluster = node_with(1);
    let get = encoded(|out| Query::Get { keys: vec![b"k"] }.encode(out));
    for query in [get, bytes::Bytes::from_static(b"\x02\x09")] {
        let body = RequestBody::Scan { consistency: Consistency::Stale, query };
        assert_eq!(cluster.request(1, body), "bad_request");
    }
}

#[test]
fn a_node_that_shuts_down_ends_scans_with_that_reason() {
    let mut cluster = node_with(1000);
    cluster.silent.insert(CLIENT);
    let scan = cluster.ask(1, 0, request(&Scan::ALL));
    cluster.run(5);
    cluster.stop(1, Duration::from_secs(1));
    cluster.listen(CLIENT);
    cluster.step();
    assert_eq!(cluster.outcome(scan).as_deref(), Some("stopping"));
}

#[test]
fn a_client_that_leaves_makes_room_for_the_scans_of_others() {
    let mut cluster = node_with(600);
    let clients: Vec<ClientId> = (100..108).map(ClientId).collect();
    for client in &clients {
        cluster.silent.insert(*client);
        for _ in 0..8 {
            cluster.ask_as(*client, 1, 0, request(&SMALL_PAGES));
        }
    }
    cluster.run(50);
    assert_eq!(cluster.request(1, request(&Scan::ALL)), "busy");
    cluster.leave(1, clients[3]);
    let scan = cluster.ask(1, 0, request(&Scan::ALL));
    cluster.until("the last page", |cluster| told(cluster, scan).2);
    assert_eq!(told(&cluster, scan).0.len(), 600);
}
