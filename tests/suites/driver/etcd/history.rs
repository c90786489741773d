//! Tests reads at earlier revisions and previous values, including for keys written by non-etcd
//! clients. Both come from the store's change journal.
//!
//! A poll is the request for changes with which the gate serves watches. Range results are
//! formatted as "PAIRS of TOTAL_COUNT".

use raft_state::kv::{Event, EventKind, KeyRange, Operation};

use super::*;

#[test]
fn every_node_reads_earlier_revisions_until_they_are_compacted() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    let first_revision = etcd.write(vec![put("a", "1"), put("c", "1"), put("d", "1")]);
    let second_revision = etcd.write(vec![put("a", "2"), put("b", "2"), delete("c")]);
    let third_revision = etcd.write(vec![put("c", "3"), delete("d..z"), put("a", "3")]);
    let leader = etcd.node_id;
    for node in 1..=3 {
        etcd.node_id = node;
        assert_eq!(etcd.range("a..z", first_revision - 1, 0).unwrap(), " of 0");
        assert_eq!(etcd.range("a..z", first_revision, 0).unwrap(), "a=1 c=1 d=1 of 3");
        assert_eq!(etcd.range("b..z", second_revision, 1).unwrap(), "b=2 of 2");
        assert_eq!(etcd.range("a..z", third_revision, 0).unwrap(), "a=3 b=2 c=3 of 3");
        assert_eq!(etcd.range("a", third_revision + 100, 0), Err(FUTURE_REVISION));
    }
    etcd.node_id = leader;
    assert_eq!(etcd.compact(second_revision), Ok(()));
    assert_eq!(
        [second_revision, third_revision + 100].map(|revision| etcd.compact(revision)),
        [COMPACTED, FUTURE_REVISION].map(Err)
    );
    assert_eq!(etcd.range("a", first_revision, 0), Err(COMPACTED));
    assert_eq!(etcd.poll("a", first_revision).compact_revision, second_revision.cast_unsigned());
    // The poll of a synced watch still gets the compacted changes, which stay in the journal for a
    // few seconds.
    let synced_poll = etcd.send(poll_request("a", first_revision, true));
    assert_eq!(
        format_events(&etcd.wait_for_changes(synced_poll)),
        ["Put a=1", "Put a=2 was 1", "Put a=3 was 2"]
    );

    let journal_len = |etcd: &mut EtcdClient| {
        etcd.cluster.node(leader).store().machine.journal.count_after(Index::ZERO)
    };
    assert_eq!(journal_len(&mut etcd), 9);
    etcd.cluster.run_ms(5100);
    assert_eq!(journal_len(&mut etcd), 6);
    assert_eq!(etcd.range("a..z", second_revision, 0).unwrap(), "a=2 b=2 d=1 of 3");
    assert_eq!(
        format_events(&etcd.poll("a..c", second_revision)),
        ["Put a=2 was 1", "Put b=2", "Put a=3 was 2"]
    );
}

#[test]
fn native_writes_have_history_in_ranges_written_through_etcd() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    let first_revision = etcd.write(vec![put("/a", "1"), put("/b", "1")]);
    assert_eq!(etcd.cluster.write(etcd.node_id, "/a", "other"), "done");
    assert_eq!(etcd.cluster.write(etcd.node_id, "/x", "other"), "done");
    let native_delete =
        Command::Change { session: None, operation: Operation::Delete { key: b"/b" } };
    assert_eq!(etcd.cluster.request(etcd.node_id, command(native_delete)), "done");
    let changes = etcd.poll("/..0", first_revision + 1);
    assert_eq!(format_events(&changes), ["Put /a=other was 1", "Put /x=other", "Delete /b= was 1"]);
    for node in 1..=3 {
        etcd.node_id = node;
        assert_eq!(etcd.range("/..0", first_revision, 0).unwrap(), "/a=1 /b=1 of 2");
    }
}

#[test]
fn other_keys_are_not_journaled_but_still_reach_polls() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    let first_revision = etcd.write(vec![put("/a", "1")]);
    assert_eq!(etcd.cluster.write(etcd.node_id, "k", "1"), "done");
    assert_eq!(etcd.cluster.write(etcd.node_id, "k", "2"), "done");
    etcd.write(vec![put("/a", "2")]);
    assert_eq!(etcd.cluster.node(etcd.node_id).store().machine.journal.count_after(Index::ZERO), 2);
    assert_eq!(etcd.range("/..k", first_revision, 0).unwrap(), "/a=1 of 1");
    assert_eq!(etcd.range("k", first_revision, 0), Err(COMPACTED));
    let changes = etcd.poll("/..l", first_revision);
    assert_eq!(format_events(&changes), ["Put /a=1", "Put k=1", "Put k=2", "Put /a=2 was 1"]);
}

#[test]
fn historical_read_of_one_key_stays_cheap_after_many_writes() {
    let mut etcd =
        EtcdClient::start(ClusterSpec { max_cache_bytes: 64 << 20, ..ClusterSpec::single_node() });
    let first_revision = etcd.write(vec![put("k1", "first")]);
    for _ in 0..100 {
        etcd.write((0..100).map(|index| put(&format!("k{index}"), "later")).collect());
    }
    let state = etcd.cluster.node(1).store().view();
    let is_cheap =
        |keys| fits_event_loop(&state, &Request::from_operation(range(keys, first_revision, 0)));
    assert_eq!(["k1", "k1..k2"].map(is_cheap), [true, false]);
    assert_eq!(etcd.range("k1", first_revision, 0).unwrap(), "k1=first of 1");
    assert_eq!(etcd.range("k2", first_revision, 0).unwrap(), " of 0");
}

#[test]
fn plain_put_in_gate_session_is_journaled_once() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    etcd.grant_lease(7, 60);
    let first_revision = etcd.write(vec![put_with_lease("a", "1", 7)]);
    let opened_at = etcd.cluster.node(etcd.node_id).driver.state().log_time();
    let id = SessionId { name: b"gate-etcd-0123456789abcdef", opened_at };
    let session = Some(SessionHeader { id, number: 1, lowest: 1 });
    let operation = Operation::Put { key: b"a", value: b"2" };
    for _ in 0..2 {
        assert_eq!(
            etcd.cluster.request(etcd.node_id, command(Command::Change { session, operation })),
            "done"
        );
    }
    assert_eq!(etcd.range("a", first_revision, 0).unwrap(), "a=1 of 1");
    let changes = etcd.poll("a", first_revision + 1);
    assert_eq!(format_events(&changes), ["Put a=2 was 1"]);
    let event = &changes.events[0];
    assert_eq!([&event.prev_kv, &event.kv].map(|kv| kv.as_ref().unwrap().lease), [7, 0]);
}

#[test]
fn journal_survives_unrelated_writes_but_respects_its_size_limit() {
    let mut etcd =
        EtcdClient::start(ClusterSpec { max_cache_bytes: 256 << 10, ..ClusterSpec::default() });
    let (first_revision, large_value) = (etcd.write(vec![put("/a", "1")]), "v".repeat(50_000));
    for _ in 0..20 {
        assert_eq!(etcd.cluster.write(etcd.node_id, "k", &large_value), "done");
    }
    assert_eq!(format_events(&etcd.poll("/a", first_revision)), ["Put /a=1"]);
    assert!(etcd.poll("k", first_revision).compact_revision > first_revision.cast_unsigned());
    let later_revisions: Vec<i64> =
        (0..10).map(|_| etcd.write(vec![put("/b", &large_value)])).collect();
    assert_eq!(etcd.range("/a", first_revision, 0), Err(COMPACTED));
    // Five old values fit.
    assert_eq!(
        etcd.poll("/b", later_revisions[4]).compact_revision,
        later_revisions[4].cast_unsigned() + 1
    );
    assert_eq!(etcd.range("/a", later_revisions[4], 0).unwrap(), "/a=1 of 1");
    assert!(etcd.cluster.node(etcd.node_id).store().machine.journal.memory_usage() <= 256 << 10);
}

#[test]
fn write_flood_keeps_history_of_keys_with_another_first_byte() {
    let mut etcd =
        EtcdClient::start(ClusterSpec { max_cache_bytes: 256 << 10, ..ClusterSpec::single_node() });
    let first_revision = etcd.write(vec![put("/a", "1"), put("compact_rev_key", "1")]);
    etcd.write(vec![put("/a", "2")]);
    for _ in 0..20 {
        assert_eq!(etcd.cluster.write(etcd.node_id, "cache", &"v".repeat(50_000)), "done");
    }
    assert_eq!(etcd.range("c..d", first_revision, 0), Err(COMPACTED));
    assert_eq!(etcd.range("/..0", first_revision, 0).unwrap(), "/a=1 of 1");
    assert_eq!(format_events(&etcd.poll("/..0", first_revision)), ["Put /a=1", "Put /a=2 was 1"]);
}

#[test]
fn watch_reports_transaction_per_key_and_poll_per_operation() {
    let mut etcd = EtcdClient::start(ClusterSpec::single_node());
    etcd.write(vec![put("b", "1")]);
    let nested = |success| RequestOp { request_txn: txn(success).txn, ..RequestOp::default() };
    let puts = nested(vec![put("d", "2"), put("c", "2"), put("b", "2"), put("a", "2")]);
    let revision = etcd.write(vec![puts, nested(vec![delete("b..d")])]);
    let poll_events = format_events(&etcd.poll("a..z", revision));
    let put_events = ["Put d=2", "Put c=2", "Put b=2 was 1", "Put a=2"];
    assert_eq!(poll_events, [&put_events[..], &["Delete b= was 2", "Delete c= was 2"]].concat());

    let from = Some(Index(revision.cast_unsigned()));
    let keys = encoded(|out| KeyRange::all().encode(out));
    let watch = etcd.send(RequestBody::Watch { from, keys });
    etcd.cluster.run_ms(10);
    let mut watch_events = Vec::new();
    for reply in etcd.cluster.received_replies(watch) {
        let ReplyBody::Events { events, .. } = reply.body else { panic!("{reply:?}") };
        let events = Event::decode_all(&events).unwrap().into_iter();
        watch_events.extend(events.map(|event| (event.key[0], event.kind == EventKind::Deleted)));
    }
    assert_eq!(watch_events, [(b'a', false), (b'b', true), (b'd', false)]);
}
