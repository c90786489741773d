//! Tests of client-side caching (`CLIENT TRACKING`). The tests play the leader's side of the link,
//! and control the order of notifications and responses.

use raft_commands::redis::link::{ChangeCause, ChangedKey, LinkNotification};
use raft_model::Index;

use super::*;

const USER: UserId = UserId::GATE;

// Expected replies are RESP3 with spaces for line ends: `>2` starts a push, and `_` is nil.
const INVALIDATE_K: &str = ">2 $10 invalidate *1 $1 k";
const INVALIDATE_ALL: &str = ">2 $10 invalidate _";

impl Harness {
    /// A harness with a client that has sent `CLIENT TRACKING` with these options, and a second
    /// client.
    fn with_tracking(options: &str) -> (Harness, ClientId, ClientId) {
        let (mut harness, other) = Harness::with_client();
        let client = harness.connect();
        harness.call(client, &["HELLO", "3"]);
        check_replies(&mut harness, client, &[(&format!("CLIENT TRACKING {options}"), "")]);
        harness.open_link();
        harness.assert_replies(client, "+OK");
        (harness, client, other)
    }

    fn last_index(&self) -> Index {
        self.node.machine.applied().index
    }

    /// Reports over the link that the last log entry has changed these keys.
    fn notify_changed(&mut self, cause: ChangeCause, keys: &[&'static str]) {
        let index = self.last_index();
        let to_notification = |name: &&'static str| {
            LinkNotification::KeyChanged(ChangedKey { index, name: (*name).into(), cause })
        };
        self.gate.handle_notifications(USER, index, keys.iter().map(to_notification).collect());
    }

    /// A client of another gate sets the key `k`, and the link reports that.
    fn write_k_externally(&mut self) {
        self.node.call(&["SET", "k", "new"]);
        self.notify_changed(ChangeCause::Command, &["k"]);
    }

    /// A client reads `k`, and the notification of a later write overtakes the response.
    fn race_read_with_write(&mut self, client: ClientId) {
        self.feed(client, &encode_pipeline("GET k"));
        let read = self.next_work().unwrap();
        let response = self.execute(&read);
        self.write_k_externally();
        self.gate.handle_response(read, Ok(response), self.now);
    }
}

#[test]
fn key_is_invalidated_once_per_read_including_script_reads() {
    let (mut harness, client, _) = Harness::with_tracking("ON");
    for read in ["EXISTS k", "MULTI; TTL k; EXEC", "EVAL_RO redis.call('get','k') 0"] {
        harness.send(client, &encode_pipeline(read));
        harness.write_k_externally();
        harness.write_k_externally();
        harness.assert_replies(client, INVALIDATE_K);
    }
}

#[test]
fn invalidation_that_overtakes_read_follows_its_reply() {
    for options in ["ON", "ON BCAST"] {
        let (mut harness, client, _) = Harness::with_tracking(options);
        harness.race_read_with_write(client);
        harness.assert_replies(client, &format!("_ {INVALIDATE_K}"));
    }
}

/// The Cashews library listens and reads on separate connections.
#[test]
fn broadcast_is_repeated_if_it_overtakes_read_on_other_connection() {
    let (mut harness, listener, reader) = Harness::with_tracking("ON BCAST PREFIX k");
    harness.race_read_with_write(reader);
    harness.read_replies(listener);
    harness.assert_replies(reader, "$-1");
    harness.advance_time(harness.gate.next_deadline().unwrap().since(harness.now.time));
    harness.assert_replies(listener, INVALIDATE_K);
}

#[test]
fn busy_client_is_invalidated_on_write_reply_and_link_loss() {
    let (mut harness, client, other) = Harness::with_tracking("ON");
    check_replies(&mut harness, client, &[("GET k", "_")]);
    harness.feed(client, &encode_pipeline("GET slow"));
    let _in_flight = harness.next_work();
    check_replies(&mut harness, other, &[("SET k v", "")]);
    harness.notify_changed(ChangeCause::Command, &["k"]);
    harness.assert_replies(client, INVALIDATE_K);
    harness.gate.on_link_lost(USER);
    harness.advance_time(Duration::from_secs(1));
    harness.assert_replies(client, INVALIDATE_ALL);
}

#[test]
fn late_notification_of_earlier_write_leaves_key_tracked() {
    let (mut harness, client, _) = Harness::with_tracking("ON");
    harness.node.call(&["SET", "k", "old"]);
    check_replies(&mut harness, client, &[("GET k", "$3 old")]);
    harness.notify_changed(ChangeCause::Command, &["k"]);
    harness.assert_replies(client, "");
    harness.write_k_externally();
    harness.assert_replies(client, INVALIDATE_K);
}

#[test]
fn write_reply_is_held_until_invalidation_or_flush() {
    let (mut harness, client, other) = Harness::with_tracking("ON");
    check_replies(&mut harness, client, &[("GET k", "_"), ("SET k v", "")]);
    harness.notify_changed(ChangeCause::Command, &["k"]);
    harness.assert_replies(client, &format!("+OK {INVALIDATE_K}"));

    check_replies(&mut harness, other, &[("SET k w", "")]);
    harness.advance_time(harness.gate.next_deadline().unwrap().since(harness.now.time));
    harness.assert_replies(other, "+OK");
    harness.assert_replies(client, INVALIDATE_ALL);

    check_replies(&mut harness, other, &[("SET k x", "")]);
    harness.gate.disconnect(client.slot);
    harness.advance_time(Duration::ZERO);
    harness.assert_replies(other, "+OK");
    assert_eq!(harness.gate.next_deadline(), None);
}

#[test]
fn stale_read_is_invalidated_after_flush_releases_write() {
    for options in ["ON", "ON BCAST"] {
        let (mut harness, client, other) = Harness::with_tracking(options);
        harness.feed(client, &encode_pipeline("GET k"));
        let read = harness.next_work().unwrap();
        let response = harness.execute(&read);
        check_replies(&mut harness, other, &[("SET k v", "")]);
        harness.advance_time(Duration::from_millis(250));
        harness.assert_replies(other, "+OK");
        harness.assert_replies(client, INVALIDATE_ALL);
        harness.gate.handle_response(read, Ok(response), harness.now);
        harness.assert_replies(client, &format!("_ {INVALIDATE_K}"));
    }
}

#[test]
fn read_is_invalidated_by_later_write_in_same_entry() {
    let (mut harness, client, other) = Harness::with_tracking("ON");
    harness.feed(client, &encode_pipeline("RPUSH l a; GET k"));
    harness.feed(other, &encode_pipeline("APPEND k v"));
    assert_eq!(harness.run_batches(), [BatchKind::Executed]);
    harness.notify_changed(ChangeCause::Command, &["l", "k"]);
    harness.assert_replies(client, &format!(":1 _ {INVALIDATE_K}"));
}

#[test]
fn noloop_still_reports_other_writers_and_expiry() {
    let (mut harness, client, other) = Harness::with_tracking("ON BCAST NOLOOP");
    harness.feed(client, &encode_pipeline("SET k 1; SET k 2"));
    harness.feed(other, &encode_pipeline("SET k 3"));
    for expected in ["+OK +OK", INVALIDATE_K] {
        harness.step();
        harness.notify_changed(ChangeCause::Command, &["k"]);
        assert_eq!(harness.read_replies(client).trim_end().replace("\r\n", " "), expected);
    }
    check_replies(&mut harness, client, &[("DEL absent", "")]);
    harness.notify_changed(ChangeCause::Expiry, &["k"]);
    harness.assert_replies(client, &format!(":0 {INVALIDATE_K}"));
}

/// rueidis sends pipelines like this one.
#[test]
fn client_caching_covers_one_transaction_without_extra_round_trip() {
    let (mut harness, client, _) = Harness::with_tracking("ON OPTIN");
    harness.feed(
        client,
        &encode_pipeline("GET a; CLIENT CACHING YES; MULTI; PTTL k; GET k; EXEC; GET b"),
    );
    assert_eq!(harness.run_batches(), [BatchKind::Read]);
    harness.read_replies(client);
    harness.node.call(&["MSET", "a", "1", "b", "1", "k", "1"]);
    harness.notify_changed(ChangeCause::Command, &["a", "b", "k"]);
    harness.assert_replies(client, INVALIDATE_K);
}

#[test]
fn caches_are_flushed_only_while_changes_are_unknown() {
    let (mut harness, client, _) = Harness::with_tracking("ON");
    harness.gate.on_link_lost(USER);
    harness.advance_time(Duration::from_millis(900));
    harness.open_link();
    harness.advance_time(Duration::from_secs(5));
    harness.assert_replies(client, "");

    harness.gate.on_link_lost(USER);
    for _ in 0..2 {
        harness.advance_time(Duration::from_secs(1));
        harness.assert_replies(client, INVALIDATE_ALL);
    }
    harness.open_link();
    harness.gate.handle_notifications(USER, harness.last_index(), vec![LinkNotification::Gap]);
    harness.assert_replies(client, INVALIDATE_ALL);
    assert!(!harness.gate.clients[client.slot].is_killed);
}

#[test]
fn read_replayed_from_session_flushes_cache() {
    let (mut harness, client, _) = Harness::with_tracking("ON");
    harness.feed(client, &encode_pipeline("RPUSH l a; GET k"));
    let Some(WorkItem::Batch(mut batch)) = harness.next_work() else { panic!("expected a batch") };
    // The responses that a session caches contain no reports.
    batch.calls.report = None;
    harness.complete(WorkItem::Batch(batch));
    harness.notify_changed(ChangeCause::Command, &["l"]);
    harness.assert_replies(client, &format!(":1 _ {INVALIDATE_ALL}"));
}

#[test]
fn full_table_invalidates_evicted_keys() {
    let (mut harness, client, other) = Harness::with_tracking("ON");
    check_replies(&mut harness, other, &[("CONFIG SET tracking-table-max-keys 2", "+OK")]);
    check_replies(
        &mut harness,
        client,
        &[("EXISTS k l", ":0"), ("EXISTS m", &format!(":0 {INVALIDATE_K}"))],
    );
    assert!(harness.call(other, &["INFO", "stats"]).contains("tracking_total_keys:2\r\n"));
    check_replies(&mut harness, client, &[("RESET", "+RESET")]);
    assert!(harness.call(other, &["INFO", "stats"]).contains("tracking_total_keys:0\r\n"));
}

#[test]
fn invalidations_are_redirected_until_target_disconnects() {
    let (mut harness, client, other) = Harness::with_tracking("ON BCAST REDIRECT 1");
    harness.send(other, &encode_pipeline("SUBSCRIBE __redis__:invalidate"));
    harness.open_link();
    harness.read_replies(other);
    harness.write_k_externally();
    harness.assert_replies(other, "*3 $7 message $20 __redis__:invalidate *1 $1 k");
    harness.gate.handle_notifications(USER, harness.last_index(), vec![LinkNotification::Gap]);
    harness.assert_replies(other, "*3 $7 message $20 __redis__:invalidate $-1");
    harness.gate.disconnect(other.slot);
    harness.write_k_externally();
    harness.assert_replies(client, ">2 $21 tracking-redir-broken :1");
}

#[test]
fn redirect_to_other_user_is_rejected() {
    let mut harness = Harness::with_users();
    harness.connect_as("bot");
    let cat = harness.connect_as("cat");
    let error = "-ERR The client ID you want redirect to does not exist";
    check_replies(&mut harness, cat, &[("CLIENT TRACKING ON REDIRECT 1", error)]);
}
