//! Earlier revisions and previous values, whoever has changed the keys.

use raft_state::kv::{Event, EventKind, KeyRange, Operation};

use super::*;

#[test]
fn every_node_reads_earlier_revisions_until_they_are_compacted() {
    let mut etcd = Etcd::start(Shape::default());
    let first = etcd.write(vec![put("a", "1"), put("c", "1"), put("d", "1")]);
    let second = etcd.write(vec![put("a", "2"), put("b", "2"), delete("c")]);
    let third = etcd.write(vec![put("c", "3"), delete("d..z"), put("a", "3")]);
    let leader = etcd.node;
    for node in 1..=3 {
        etcd.node = node;
        assert_eq!(etcd.range("a..z", first - 1, 0).unwrap(), " of 0");
        assert_eq!(etcd.range("a..z", first, 0).unwrap(), "a=1 c=1 d=1 of 3");
        assert_eq!(etcd.range("b..z", second, 1).unwrap(), "b=2 of 2");
        assert_eq!(etcd.range("a..z", third, 0).unwrap(), "a=3 b=2 c=3 of 3");
        assert_eq!(etcd.range("a", third + 100, 0), Err(FUTURE_REVISION));
    }
    etcd.node = leader;
    assert_eq!(etcd.compact(second), Ok(()));
    assert_eq!(
        [second, third + 100].map(|it| etcd.compact(it)),
        [COMPACTED, FUTURE_REVISION].map(Err)
    );
    assert_eq!(etcd.range("a", first, 0), Err(COMPACTED));
    assert_eq!(etcd.poll("a", first).compact_revision, second.cast_unsigned());
    let overtaken = etcd.ask(poll("a", first, true));
    assert_eq!(events(&etcd.changes(overtaken)), ["Put a=1", "Put a=2 was 1", "Put a=3 was 2"]);

    let kept = |etcd: &mut Etcd| {
        etcd.cluster.node(leader).store().machine.journal.count_after(Index::ZERO)
    };
    assert_eq!(kept(&mut etcd), 9);
    etcd.cluster.run(5100);
    assert_eq!(kept(&mut etcd), 6);
    assert_eq!(etcd.range("a..z", second, 0).unwrap(), "a=2 b=2 d=1 of 3");
    assert_eq!(events(&etcd.poll("a..c", second)), ["Put a=2 was 1", "Put b=2", "Put a=3 was 2"]);
}

#[test]
fn changes_of_other_clients_have_history_where_a_client_of_etcd_has_written() {
    let mut etcd = Etcd::start(Shape::default());
    let first = etcd.write(vec![put("/a", "1"), put("/b", "1")]);
    assert_eq!(etcd.cluster.write(etcd.node, "/a", "other"), "done");
    assert_eq!(etcd.cluster.write(etcd.node, "/x", "other"), "done");
    let by_hand = Command::Change { session: None, operation: Operation::Delete { key: b"/b" } };
    assert_eq!(etcd.cluster.request(etcd.node, command(by_hand)), "done");
    let changes = etcd.poll("/..0", first + 1);
    assert_eq!(events(&changes), ["Put /a=other was 1", "Put /x=other", "Delete /b= was 1"]);
    for node in 1..=3 {
        etcd.node = node;
        assert_eq!(etcd.range("/..0", first, 0).unwrap(), "/a=1 /b=1 of 2");
    }
}

#[test]
fn other_keys_leave_nothing_in_the_journal_and_watches_get_their_changes_all_the_same() {
    let mut etcd = Etcd::start(Shape::default());
    let first = etcd.write(vec![put("/a", "1")]);
    assert_eq!(etcd.cluster.write(etcd.node, "k", "1"), "done");
    assert_eq!(etcd.cluster.write(etcd.node, "k", "2"), "done");
    etcd.write(vec![put("/a", "2")]);
    assert_eq!(etcd.cluster.node(etcd.node).store().machine.journal.count_after(Index::ZERO), 2);
    assert_eq!(etcd.range("/..k", first, 0).unwrap(), "/a=1 of 1");
    assert_eq!(etcd.range("k", first, 0), Err(COMPACTED));
    let changes = etcd.poll("/..l", first);
    assert_eq!(events(&changes), ["Put /a=1", "Put k=1", "Put k=2", "Put /a=2 was 1"]);
}

#[test]
fn a_read_of_one_key_at_an_earlier_revision_stays_quick_after_many_changes() {
    let mut etcd = Etcd::start(Shape { recent_bytes: 64 << 20, ..Shape::lone() });
    let first = etcd.write(vec![put("k1", "first")]);
    for _ in 0..100 {
        etcd.write((0..100).map(|number| put(&format!("k{number}"), "later")).collect());
    }
    let state = etcd.cluster.node(1).store().view();
    let is_quick = |keys| fits_event_loop(&state, &Request::of(range(keys, first, 0)));
    assert_eq!(["k1", "k1..k2"].map(is_quick), [true, false]);
    assert_eq!(etcd.range("k1", first, 0).unwrap(), "k1=first of 1");
    assert_eq!(etcd.range("k2", first, 0).unwrap(), " of 0");
}

#[test]
fn a_plain_put_is_journaled_in_the_session_of_a_gate_and_only_once() {
    let mut etcd = Etcd::start(Shape::default());
    etcd.grant(7, 60);
    let first = etcd.write(vec![put_with("a", "1", 7)]);
    let opened_at = etcd.cluster.node(etcd.node).driver.state().log_time();
    let id = SessionId { name: b"gate-etcd-0123456789abcdef", opened_at };
    let session = Some(SessionPart { id, number: 1, lowest: 1 });
    let operation = Operation::Put { key: b"a", value: b"2" };
    for _ in 0..2 {
        assert_eq!(
            etcd.cluster.request(etcd.node, command(Command::Change { session, operation })),
            "done"
        );
    }
    assert_eq!(etcd.range("a", first, 0).unwrap(), "a=1 of 1");
    let changes = etcd.poll("a", first + 1);
    assert_eq!(events(&changes), ["Put a=2 was 1"]);
    let event = &changes.events[0];
    assert_eq!([&event.prev_kv, &event.kv].map(|it| it.as_ref().unwrap().lease), [7, 0]);
}

#[test]
fn the_journal_outlasts_the_entries_of_other_clients_but_not_its_limit() {
    let mut etcd = Etcd::start(Shape { recent_bytes: 256 << 10, ..Shape::default() });
    let (first, long) = (etcd.write(vec![put("/a", "1")]), "v".repeat(50_000));
    for _ in 0..20 {
        assert_eq!(etcd.cluster.write(etcd.node, "k", &long), "done");
    }
    assert_eq!(events(&etcd.poll("/a", first)), ["Put /a=1"]);
    assert!(etcd.poll("k", first).compact_revision > first.cast_unsigned());
    let later: Vec<i64> = (0..10).map(|_| etcd.write(vec![put("/b", &long)])).collect();
    assert_eq!(etcd.range("/a", first, 0), Err(COMPACTED));
    // Five old values fit.
    assert_eq!(etcd.poll("/b", later[4]).compact_revision, later[4].cast_unsigned() + 1);
    assert_eq!(etcd.range("/a", later[4], 0).unwrap(), "/a=1 of 1");
    assert!(etcd.cluster.node(etcd.node).store().machine.journal.bytes() <= 256 << 10);
}

#[test]
fn a_flood_of_writes_leaves_the_history_of_other_first_bytes_alone() {
    let mut etcd = Etcd::start(Shape { recent_bytes: 256 << 10, ..Shape::lone() });
    let first = etcd.write(vec![put("/a", "1"), put("compact_rev_key", "1")]);
    etcd.write(vec![put("/a", "2")]);
    for _ in 0..20 {
        assert_eq!(etcd.cluster.write(etcd.node, "cache", &"v".repeat(50_000)), "done");
    }
    assert_eq!(etcd.range("c..d", first, 0), Err(COMPACTED));
    assert_eq!(etcd.range("/..0", first, 0).unwrap(), "/a=1 of 1");
    assert_eq!(events(&etcd.poll("/..0", first)), ["Put /a=1", "Put /a=2 was 1"]);
}

#[test]
fn a_watch_gets_a_transaction_by_key_and_a_poll_by_operation() {
    let mut etcd = Etcd::start(Shape::lone());
    etcd.write(vec![put("b", "1")]);
    let nested = |success| RequestOp { request_txn: txn(success).txn, ..RequestOp::default() };
    let puts = nested(vec![put("d", "2"), put("c", "2"), put("b", "2"), put("a", "2")]);
    let revision = etcd.write(vec![puts, nested(vec![delete("b..d")])]);
    let polled = events(&etcd.poll("a..z", revision));
    let puts = ["Put d=2", "Put c=2", "Put b=2 was 1", "Put a=2"];
    assert_eq!(polled, [&puts[..], &["Delete b= was 2", "Delete c= was 2"]].concat());

    let from = Some(Index(revision.cast_unsigned()));
    let keys = encoded(|out| KeyRange::all().encode(out));
    let watch = etcd.ask(RequestBody::Watch { from, keys });
    etcd.cluster.run(10);
    let mut watched = Vec::new();
    for reply in etcd.cluster.streamed(watch) {
        let ReplyBody::Events { events, .. } = reply.body else { panic!("{reply:?}") };
        let events = Event::decode_all(&events).unwrap().into_iter();
        watched.extend(events.map(|event| (event.key[0], event.kind == EventKind::Deleted)));
    }
    assert_eq!(watched, [(b'a', false), (b'b', true), (b'd', false)]);
}
