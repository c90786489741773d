//! Tests of blocking commands and subscriptions. The tests play the leader's side of the link.
//!
//! Expected replies are RESP with spaces for line ends: `*2 $1 k $1 a` is the array `["k", "a"]`, `:1` an
//! integer, `*-1` and `_` are nil, and `>3` begins a push of three elements.

use raft_commands::redis::link::{
    InterestChange, LinkNotification, LinkRejection, LinkUpdate, Topic, TopicKind, WaitTicket,
};
use raft_model::Index;

use super::*;

const USER: UserId = UserId::GATE;

impl Harness {
    /// Acknowledges the gate's link updates, and returns the changes in them.
    pub(super) fn ack_updates(&mut self) -> Vec<InterestChange> {
        let mut all_changes = Vec::new();
        while let Some((LinkUpdate::Restore(changes) | LinkUpdate::Change(changes), _)) =
            self.gate.poll_link_update(USER)
        {
            all_changes.extend(changes);
            self.gate.on_update_acked(USER);
        }
        self.serve_woken();
        all_changes
    }

    /// Opens the link at a new leader, which confirms all subscriptions. Returns the tickets that
    /// the gate registers there.
    pub(super) fn open_link(&mut self) -> Vec<WaitTicket> {
        self.gate.on_link_opened(USER);
        let to_ticket = |change| {
            if let InterestChange::Wait(waiter) = change { Some(waiter.ticket) } else { None }
        };
        self.ack_updates().into_iter().filter_map(to_ticket).collect()
    }

    /// Delivers notifications from the leader, covering the log up to index 7, and fires the
    /// expired timers.
    pub(super) fn notify(&mut self, notifications: impl IntoIterator<Item = LinkNotification>) {
        self.gate.handle_notifications(USER, Index(7), notifications.into_iter().collect());
        self.advance_time(Duration::ZERO);
    }

    /// A harness with one idle client, and `N` clients that have sent `command` and are blocked.
    pub(super) fn with_waiters<const N: usize>(
        command: &str,
    ) -> (Harness, ClientId, [ClientId; N]) {
        let (mut harness, idle_client) = Harness::with_client();
        let waiters = [(); N].map(|()| harness.connect());
        waiters.iter().for_each(|client| harness.feed(*client, &encode_pipeline(command)));
        assert_eq!(harness.run_and_read(waiters[0]), "");
        (harness, idle_client, waiters)
    }

    #[track_caller]
    pub(super) fn assert_replies(&mut self, client: ClientId, expected: &str) {
        assert_eq!(self.run_and_read(client).trim_end().replace("\r\n", " "), expected);
    }
}

fn message(text: impl Into<Bytes>) -> LinkNotification {
    LinkNotification::Message("c".into(), text.into())
}

fn channel(name: &'static str) -> Topic {
    Topic { kind: TopicKind::Channel, name: name.into() }
}

#[test]
fn woken_clients_retry_in_ticket_order_and_keep_ticket_and_deadline() {
    let (mut harness, pusher, [first, second]) = Harness::with_waiters("BLPOP k 5; PING");
    let tickets = harness.open_link();
    harness.advance_time(Duration::from_secs(3));
    check_replies(&mut harness, pusher, &[("RPUSH k a", ":1")]);
    harness.notify([LinkNotification::Wake(tickets[1]), LinkNotification::Wake(tickets[0])]);
    harness.assert_replies(first, "*2 $1 k $1 a +PONG");
    assert_eq!(harness.open_link(), [tickets[1]]);
    harness.advance_time(Duration::from_millis(1999));
    harness.assert_replies(second, "");
    harness.advance_time(Duration::from_millis(1));
    harness.assert_replies(second, "*-1 +PONG");
    assert_eq!(harness.ack_updates(), [InterestChange::CancelWait(tickets[1])]);
    assert!(!harness.gate.needs_link(USER) && harness.gate.next_deadline().is_none());
}

#[test]
fn nothing_is_popped_for_client_that_disconnects_after_wakeup() {
    let (mut harness, pusher, [first, second]) = Harness::with_waiters("BLPOP k 0; LPOP k");
    let tickets = harness.open_link();
    check_replies(&mut harness, pusher, &[("RPUSH k a b", ":2")]);
    harness.notify(tickets.iter().copied().map(LinkNotification::Wake));
    harness.gate.blocking().on_hangup(first.slot);
    harness.gate.disconnect(second.slot);
    check_replies(&mut harness, pusher, &[("LLEN k", ":2")]);
    assert_eq!(
        harness.ack_updates(),
        Vec::from_iter(tickets.into_iter().map(InterestChange::CancelWait))
    );
}

#[test]
fn unexecuted_pop_is_not_resent_after_hangup() {
    let (mut harness, pusher, [_, second]) = Harness::with_waiters("BLPOP k 0");
    let tickets = harness.open_link();
    check_replies(&mut harness, pusher, &[("RPUSH k a b", ":2")]);
    assert!(
        harness.call(pusher, &["INFO", "clients"]).contains("clients:2\r\ntotal_blocking_keys:1")
    );
    harness.notify(tickets.into_iter().map(LinkNotification::Wake));
    let work = harness.next_work().unwrap();
    harness.gate.blocking().on_hangup(second.slot);
    harness.max_calls_per_batch = 1;
    harness.complete(work);
    check_replies(&mut harness, pusher, &[("LLEN k", ":1")]);
}

#[test]
fn first_attempt_is_not_sent_after_disconnect() {
    let (mut harness, pusher) = Harness::with_client();
    let [single, pipelined, closed] = [(); 3].map(|()| harness.connect());
    harness.feed(pusher, &encode_pipeline("RPUSH k a b c"));
    harness.feed(pipelined, &encode_pipeline("RPUSH k d; BLPOP k 1; LPOP k"));
    harness.feed(single, &encode_pipeline("BLPOP k 1; LPOP k"));
    harness.feed(closed, &encode_pipeline("BLPOP k 1"));
    [single, pipelined].iter().for_each(|client| harness.gate.blocking().on_hangup(client.slot));
    harness.gate.disconnect(closed.slot);
    harness.assert_replies(single, "*-1");
    harness.assert_replies(pipelined, ":4 *-1");
    check_replies(&mut harness, pusher, &[("LLEN k", ":3 :4")]);
}

#[test]
fn in_flight_pop_survives_timeout_and_unblock() {
    let (mut harness, pusher, [first, second]) = Harness::with_waiters("BLPOP k 1");
    let tickets = harness.open_link();
    check_replies(&mut harness, pusher, &[("RPUSH k a", ":1")]);
    harness.notify(tickets.into_iter().map(LinkNotification::Wake));
    let work = harness.next_work().unwrap();
    harness.advance_time(Duration::from_secs(2));
    // Client 1 is the pusher, which isn't blocked. 2 and 3 are the waiters.
    let unblock =
        [("CLIENT UNBLOCK 2 ERROR; CLIENT UNBLOCK 3 ERROR; CLIENT UNBLOCK 1", ":1 :1 :0")];
    check_replies(&mut harness, pusher, &unblock);
    harness.complete(work);
    harness.assert_replies(first, "*2 $1 k $1 a");
    harness.assert_replies(second, "-UNBLOCKED client unblocked via CLIENT UNBLOCK");
}

#[test]
fn client_blocks_until_its_timeout_without_leader() {
    for command in [
        "BLPOP k 10",
        "BLMPOP 10 1 k LEFT",
        "XREAD BLOCK 10000 STREAMS k $",
        "XREAD BLOCK 1 BLOCK 10000 STREAMS k $",
        "XREADGROUP GROUP block 1 BLOCK 10000 STREAMS k >",
    ] {
        let (mut harness, client) = Harness::with_client();
        harness.feed(client, &encode_pipeline(command));
        for _ in 0..10 {
            assert_eq!(harness.take_output(client), "", "{command}");
            let work = harness.next_work().unwrap();
            harness.gate.handle_response(
                work,
                Err(rejected_error(RejectionReason::NoLeader)),
                harness.now,
            );
            harness.advance_time(Duration::from_secs(1));
        }
        harness.assert_replies(client, "-LOADING no leader was found; nothing was changed");
    }
}

#[test]
fn timeout_returns_nil_if_retry_after_rejection_finds_nothing() {
    let (mut harness, client) = Harness::with_client();
    harness.feed(client, &encode_pipeline("BLPOP k 5"));
    let work = harness.next_work().unwrap();
    harness.gate.handle_response(work, Err(rejected_error(RejectionReason::NoLeader)), harness.now);
    harness.advance_time(Duration::from_secs(1));
    harness.assert_replies(client, "");
    harness.advance_time(Duration::from_secs(4));
    harness.assert_replies(client, "*-1");
}

#[test]
fn disk_full_fails_every_blocking_command() {
    let commands = [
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
    for command in commands {
        let (mut harness, client) = Harness::with_client();
        harness.feed(client, &encode_pipeline(command));
        let work = harness.next_work().unwrap();
        let disk_full = RejectionReason::Node {
            code: RejectionCode::DiskFull,
            text: "the disk is full".into(),
        };
        harness.gate.handle_response(work, Err(rejected_error(disk_full)), harness.now);
        assert_eq!(harness.read_replies(client), "-LOADING the disk is full\r\n", "{command}");
        assert!(harness.gate.next_deadline().is_none());
    }
}

#[test]
fn subscriber_receives_only_messages_between_confirmations() {
    let (mut harness, client) = Harness::with_client();
    check_replies(&mut harness, client, &[("SUBSCRIBE c; GET k; PING", "")]);
    // `u64::MAX` means "from now": there are no messages to replay yet.
    assert_eq!(harness.gate.link_open_request(USER), LinkUpdate::Open(Index(u64::MAX)));
    harness.gate.on_link_opened(USER);
    harness.notify([message("1")]);
    assert_eq!(harness.ack_updates(), [InterestChange::Subscribers(channel("c"), 1)]);
    harness.assert_replies(
        client,
        "*3 $9 subscribe $1 c :1 -ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE \
         / PING / QUIT / RESET are allowed in this context *2 $4 pong $0",
    );
    assert_eq!(harness.gate.link_open_request(USER), LinkUpdate::Open(Index(7)));
    check_replies(&mut harness, client, &[("UNSUBSCRIBE", "")]);
    harness.notify([message("2")]);
    assert_eq!(harness.ack_updates(), [InterestChange::Subscribers(channel("c"), 0)]);
    harness.notify([message("3")]);
    harness.assert_replies(client, "*3 $7 message $1 c $1 2 *3 $11 unsubscribe $1 c :0");
    assert!(!harness.gate.needs_link(USER));
}

#[test]
fn failed_subscription_leaves_no_state() {
    let (mut harness, client) = Harness::with_client();
    check_replies(&mut harness, client, &[("SUBSCRIBE c", "")]);
    harness.advance_time(Duration::from_secs(3));
    assert!(harness.run_and_read(client).starts_with("-LOADING"));
    check_replies(&mut harness, client, &[("SUBSCRIBE c d", "")]);
    harness
        .notify([LinkNotification::TopicRejected(channel("d"), LinkRejection::PermissionDenied)]);
    assert!(harness.run_and_read(client).starts_with("-NOPERM"));
    assert!(!harness.gate.needs_link(USER) && harness.gate.next_deadline().is_none());
}

#[test]
fn push_message_follows_in_flight_reply() {
    let (mut harness, client) = Harness::with_client();
    harness.send(client, &encode_pipeline("HELLO 3; SUBSCRIBE c"));
    harness.open_link();
    harness.assert_replies(client, ">3 $9 subscribe $1 c :1");
    harness.feed(client, &encode_pipeline("GET k"));
    harness.notify([message("m")]);
    harness.assert_replies(client, "_ >3 $7 message $1 c $1 m");
}

#[test]
fn subscriber_that_would_miss_messages_is_disconnected() {
    // Either the leader has lost messages, or the client leaves more than 32 MiB of them unread.
    for notifications in [vec![LinkNotification::Gap], vec![message(vec![b'm'; 1 << 20]); 33]] {
        let (mut harness, client) = Harness::with_client();
        harness.send(client, &encode_pipeline("SUBSCRIBE c"));
        harness.open_link();
        harness.notify(notifications);
        assert!(harness.gate.clients[client.slot].is_killed);
        harness.gate.disconnect(client.slot);
        assert_eq!(harness.ack_updates(), [InterestChange::Subscribers(channel("c"), 0)]);
        assert_eq!(harness.gate.clients.client_memory(), 0);
    }
}

#[test]
fn only_short_confirmed_patterns_are_matched() {
    let (mut harness, client) = Harness::with_client();
    let subscribe = |tail_len: usize| format!("PSUBSCRIBE c{}", "*".repeat(1 + tail_len));
    let error = "-ERR a pattern has at most 256 bytes after its first *";
    check_replies(&mut harness, client, &[(&subscribe(257), error), (&subscribe(256), "")]);
    let match_count = |harness: &Harness| {
        harness.gate.registries[USER].receivers(TopicKind::Channel, b"c").count()
    };
    assert_eq!(match_count(&harness), 0);
    harness.open_link();
    assert_eq!(match_count(&harness), 1);
}

#[test]
fn write_waits_only_for_earlier_subscriptions() {
    let (mut harness, writer) = Harness::with_client();
    let [early, late] = [(); 2].map(|()| harness.connect());
    harness.feed(early, &encode_pipeline("SUBSCRIBE result"));
    harness.feed(writer, &encode_pipeline("LPUSH jobs a"));
    harness.assert_replies(writer, "");
    harness.open_link();
    harness.feed(late, &encode_pipeline("SUBSCRIBE other"));
    harness.assert_replies(writer, ":1");
}

#[test]
fn first_attempt_is_sent_only_if_input_ends_right_after_the_command() {
    for (delay_ms, wait_ms, replies) in
        [(1, 1, ":1 *2 $1 l $1 x :1"), (500, 1, ":1 *-1"), (1, 2000, ":1 *-1")]
    {
        let (mut harness, client) = Harness::with_client();
        harness.feed(client, &encode_pipeline("RPUSH l x; BLPOP l 1; INCR n"));
        harness.advance_time(Duration::from_millis(delay_ms));
        harness.gate.blocking().on_input_closed(client.slot, harness.now.time);
        harness.advance_time(Duration::from_millis(wait_ms));
        harness.assert_replies(client, replies);
    }
}

#[test]
fn queued_attempt_of_closed_connection_does_not_wait_for_a_leader() {
    let (mut harness, client) = Harness::with_client();
    harness.feed(client, &encode_pipeline("RPUSH l x; BLPOP l 1"));
    harness.gate.blocking().on_input_closed(client.slot, harness.now.time);
    harness.gate.on_writes_delayed(harness.now.time);
    harness.assert_replies(client, ":1 *-1");
}

#[test]
fn clients_that_block_at_the_same_index_before_and_after_a_recovery_are_both_served() {
    // The write puts each first attempt into the log.
    let commands = encode_pipeline("SET other 1; BLPOP k 0");
    let (mut harness, pusher) = Harness::with_client();
    let waiters = [(); 2].map(|()| {
        harness.node = Harness::new().node;
        let client = harness.connect();
        harness.feed(client, &commands);
        harness.assert_replies(client, "+OK");
        client
    });
    let tickets = harness.open_link();
    check_replies(&mut harness, pusher, &[("RPUSH k a b", ":2")]);
    harness.notify(tickets.into_iter().map(LinkNotification::Wake));
    harness.assert_replies(waiters[0], "*2 $1 k $1 a");
    harness.assert_replies(waiters[1], "*2 $1 k $1 b");
}
