//! Clients that wait or subscribe. The tests play the leader's side of the link.
//!
//! Expected replies are RESP with spaces for line ends: `*2 $1 k $1 a` is the array `["k", "a"]`, `:1` an
//! integer, `*-1` and `_` are nil, and `>3` begins a push of three elements.

use raft_commands::redis::link::{Change, Notice, Refusal, Ticket, Topic, TopicKind, Update};
use raft_model::Index;

use super::*;

const USER: UserId = UserId::GATE;

impl Store {
    /// Answers the gate's updates, and returns their changes.
    fn changes(&mut self) -> Vec<Change> {
        let mut all = Vec::new();
        while let Some((Update::Restore(changes) | Update::Change(changes), _)) =
            self.gate.next_update(USER)
        {
            all.extend(changes);
            self.gate.updated(USER);
        }
        self.go_on();
        all
    }

    /// Opens the link at a new leader, which confirms all subscriptions. Returns the tickets that the gate
    /// registers there.
    pub(super) fn tickets(&mut self) -> Vec<Ticket> {
        self.gate.link_opened(USER);
        let ticket =
            |change| if let Change::Wait(waiter) = change { Some(waiter.ticket) } else { None };
        self.changes().into_iter().filter_map(ticket).collect()
    }

    /// Delivers notices of the leader, which complete the messages up to entry 7, and fires the due timers.
    fn notify(&mut self, notices: impl IntoIterator<Item = Notice>) {
        self.gate.notified(USER, Index(7), notices.into_iter().collect());
        self.wait(Duration::ZERO);
    }

    /// A store with one idle client, and `N` clients that have sent `line` and are blocked.
    fn with_waiters<const N: usize>(line: &str) -> (Store, ClientId, [ClientId; N]) {
        let (mut store, other) = Store::with_client();
        let waiters = [(); N].map(|()| store.connect());
        waiters.iter().for_each(|client| store.give(*client, &requests(line)));
        assert_eq!(store.replies(waiters[0]), "");
        (store, other, waiters)
    }

    #[track_caller]
    pub(super) fn expect(&mut self, client: ClientId, expected: &str) {
        assert_eq!(self.replies(client).trim_end().replace("\r\n", " "), expected);
    }
}

fn message(text: impl Into<Bytes>) -> Notice {
    Notice::Message("c".into(), text.into())
}

fn channel(name: &'static str) -> Topic {
    Topic { kind: TopicKind::Channel, name: name.into() }
}

#[test]
fn woken_clients_try_in_the_order_of_their_tickets_and_keep_ticket_and_deadline() {
    let (mut store, pusher, [first, second]) = Store::with_waiters("BLPOP k 5; PING");
    let tickets = store.tickets();
    store.wait(Duration::from_secs(3));
    check(&mut store, pusher, &[("RPUSH k a", ":1")]);
    store.notify([Notice::Wake(tickets[1]), Notice::Wake(tickets[0])]);
    store.expect(first, "*2 $1 k $1 a +PONG");
    assert_eq!(store.tickets(), [tickets[1]]);
    store.wait(Duration::from_millis(1999));
    store.expect(second, "");
    store.wait(Duration::from_millis(1));
    store.expect(second, "*-1 +PONG");
    assert_eq!(store.changes(), [Change::Forget(tickets[1])]);
    assert!(!store.gate.needs_link(USER) && store.gate.deadline().is_none());
}

#[test]
fn nothing_is_popped_for_a_client_that_leaves_after_its_wake() {
    let (mut store, pusher, [first, second]) = Store::with_waiters("BLPOP k 0; LPOP k");
    let tickets = store.tickets();
    check(&mut store, pusher, &[("RPUSH k a b", ":2")]);
    store.notify(tickets.iter().copied().map(Notice::Wake));
    store.gate.hang_up(first.place);
    store.gate.disconnect(second.place);
    check(&mut store, pusher, &[("LLEN k", ":2")]);
    assert_eq!(store.changes(), Vec::from_iter(tickets.into_iter().map(Change::Forget)));
}

#[test]
fn a_pop_that_the_leader_has_left_is_not_sent_again_for_a_client_that_has_gone() {
    let (mut store, pusher, [_, second]) = Store::with_waiters("BLPOP k 0");
    let tickets = store.tickets();
    check(&mut store, pusher, &[("RPUSH k a b", ":2")]);
    assert!(
        store.call(pusher, &["INFO", "clients"]).contains("clients:2\r\ntotal_blocking_keys:1")
    );
    store.notify(tickets.into_iter().map(Notice::Wake));
    let work = store.next_work().unwrap();
    store.gate.hang_up(second.place);
    store.max_calls = 1;
    store.complete(work);
    check(&mut store, pusher, &[("LLEN k", ":1")]);
}

#[test]
fn a_first_attempt_is_not_sent_for_a_client_that_has_left() {
    let (mut store, pusher) = Store::with_client();
    let [alone, piped, closed] = [(); 3].map(|()| store.connect());
    store.give(pusher, &requests("RPUSH k a b c"));
    store.give(piped, &requests("RPUSH k d; BLPOP k 1; LPOP k"));
    store.give(alone, &requests("BLPOP k 1; LPOP k"));
    store.give(closed, &requests("BLPOP k 1"));
    [alone, piped].iter().for_each(|client| store.gate.hang_up(client.place));
    store.gate.disconnect(closed.place);
    store.expect(alone, "*-1");
    store.expect(piped, ":4 *-1");
    check(&mut store, pusher, &[("LLEN k", ":3 :4")]);
}

#[test]
fn a_pop_that_was_sent_outlasts_timeout_and_unblocking() {
    let (mut store, pusher, [first, second]) = Store::with_waiters("BLPOP k 1");
    let tickets = store.tickets();
    check(&mut store, pusher, &[("RPUSH k a", ":1")]);
    store.notify(tickets.into_iter().map(Notice::Wake));
    let work = store.next_work().unwrap();
    store.wait(Duration::from_secs(2));
    // Client 1 is the pusher, which isn't blocked. 2 and 3 are the waiters.
    let unblock =
        [("CLIENT UNBLOCK 2 ERROR; CLIENT UNBLOCK 3 ERROR; CLIENT UNBLOCK 1", ":1 :1 :0")];
    check(&mut store, pusher, &unblock);
    store.complete(work);
    store.expect(first, "*2 $1 k $1 a");
    store.expect(second, "-UNBLOCKED client unblocked via CLIENT UNBLOCK");
}

#[test]
fn without_a_leader_a_client_waits_until_its_own_timeout() {
    for line in ["BLPOP k 10", "BLMPOP 10 1 k LEFT", "XREAD BLOCK 10000 STREAMS k $"] {
        let (mut store, client) = Store::with_client();
        store.give(client, &requests(line));
        for _ in 0..10 {
            assert_eq!(store.output(client), "", "{line}");
            let work = store.next_work().unwrap();
            store.gate.answered(work, Err(refused(Reason::NoLeader)), store.now);
            store.wait(Duration::from_secs(1));
        }
        store.expect(client, "-LOADING no leader was found; nothing was changed");
    }
}

#[test]
fn a_wait_ends_with_nil_if_an_attempt_after_a_refusal_has_found_nothing() {
    let (mut store, client) = Store::with_client();
    store.give(client, &requests("BLPOP k 5"));
    let work = store.next_work().unwrap();
    store.gate.answered(work, Err(refused(Reason::NoLeader)), store.now);
    store.wait(Duration::from_secs(1));
    store.expect(client, "");
    store.wait(Duration::from_secs(4));
    store.expect(client, "*-1");
}

#[test]
fn full_disks_end_every_wait_with_their_error() {
    let lines = [
        "BLPOP k 1",
        "BRPOP k 0",
        "BLMOVE k l LEFT LEFT 0",
        "BRPOPLPUSH k l 1",
        "BLMPOP 1 1 k LEFT",
        "BZPOPMIN k 1",
        "BZPOPMAX k 0",
        "BZMPOP 1 1 k MIN",
        "XREAD BLOCK 1000 STREAMS k 0",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS k >",
    ];
    for line in lines {
        let (mut store, client) = Store::with_client();
        store.give(client, &requests(line));
        let work = store.next_work().unwrap();
        let full = Reason::Node { code: RefusalCode::DiskFull, text: "the disk is full".into() };
        store.gate.answered(work, Err(refused(full)), store.now);
        assert_eq!(store.read(client), "-LOADING the disk is full\r\n", "{line}");
        assert!(store.gate.deadline().is_none());
    }
}

#[test]
fn a_subscriber_gets_the_messages_between_its_confirmations() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SUBSCRIBE c; GET k; PING", "")]);
    assert_eq!(store.gate.opening(USER), Update::Open(Index(u64::MAX)));
    store.gate.link_opened(USER);
    store.notify([message("1")]);
    assert_eq!(store.changes(), [Change::Subscribers(channel("c"), 1)]);
    store.expect(
        client,
        "*3 $9 subscribe $1 c :1 -ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / \
         PING / QUIT / RESET are allowed in this context *2 $4 pong $0",
    );
    assert_eq!(store.gate.opening(USER), Update::Open(Index(7)));
    check(&mut store, client, &[("UNSUBSCRIBE", "")]);
    store.notify([message("2")]);
    assert_eq!(store.changes(), [Change::Subscribers(channel("c"), 0)]);
    store.notify([message("3")]);
    store.expect(client, "*3 $7 message $1 c $1 2 *3 $11 unsubscribe $1 c :0");
    assert!(!store.gate.needs_link(USER));
}

#[test]
fn a_subscription_that_fails_leaves_nothing_behind() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SUBSCRIBE c", "")]);
    store.wait(Duration::from_secs(3));
    assert!(store.replies(client).starts_with("-LOADING"));
    check(&mut store, client, &[("SUBSCRIBE c d", "")]);
    store.notify([Notice::TopicRefused(channel("d"), Refusal::Denied)]);
    assert!(store.replies(client).starts_with("-NOPERM"));
    assert!(!store.gate.needs_link(USER) && store.gate.deadline().is_none());
}

#[test]
fn a_push_follows_the_reply_that_is_under_way() {
    let (mut store, client) = Store::with_client();
    store.send(client, &requests("HELLO 3; SUBSCRIBE c"));
    store.tickets();
    store.expect(client, ">3 $9 subscribe $1 c :1");
    store.give(client, &requests("GET k"));
    store.notify([message("m")]);
    store.expect(client, "_ >3 $7 message $1 c $1 m");
}

#[test]
fn a_subscriber_that_would_miss_messages_is_disconnected() {
    // Either the leader has lost messages, or the client leaves more than 32 MiB of them unread.
    for notices in [vec![Notice::Gap], vec![message(vec![b'm'; 1 << 20]); 33]] {
        let (mut store, client) = Store::with_client();
        store.send(client, &requests("SUBSCRIBE c"));
        store.tickets();
        store.notify(notices);
        assert!(store.gate.clients[client.place].is_killed);
        store.gate.disconnect(client.place);
        assert_eq!(store.changes(), [Change::Subscribers(channel("c"), 0)]);
        assert_eq!(store.gate.held_bytes, 0);
    }
}

#[test]
fn only_short_patterns_that_the_leader_has_accepted_are_matched() {
    let (mut store, client) = Store::with_client();
    let subscribe = |tail: usize| format!("PSUBSCRIBE c{}", "*".repeat(1 + tail));
    let refusal = "-ERR a pattern has at most 256 bytes after its first *";
    check(&mut store, client, &[(&subscribe(257), refusal), (&subscribe(256), "")]);
    let matched =
        |store: &Store| store.gate.users[USER].registry.receivers(TopicKind::Channel, b"c").count();
    assert_eq!(matched(&store), 0);
    store.tickets();
    assert_eq!(matched(&store), 1);
}

#[test]
fn a_write_waits_for_the_subscriptions_before_it_and_for_no_later_one() {
    let (mut store, writer) = Store::with_client();
    let [early, late] = [(); 2].map(|()| store.connect());
    store.give(early, &requests("SUBSCRIBE result"));
    store.give(writer, &requests("LPUSH jobs a"));
    store.expect(writer, "");
    store.tickets();
    store.give(late, &requests("SUBSCRIBE other"));
    store.expect(writer, ":1");
}
