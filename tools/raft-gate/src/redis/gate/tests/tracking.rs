//! Clients with caches. The tests play the leader's side of the link, and choose what overtakes what.

use raft_commands::redis::link::{Cause, ChangedKey, Notice};
use raft_model::Index;

use super::*;

const USER: UserId = UserId::GATE;

const INVALIDATES_K: &str = ">2 $10 invalidate *1 $1 k";
const FLUSHES: &str = ">2 $10 invalidate _";

impl Store {
    /// A store with a client that has sent `CLIENT TRACKING` with these words, and another client.
    fn with_tracking(words: &str) -> (Store, ClientId, ClientId) {
        let (mut store, other) = Store::with_client();
        let client = store.connect();
        store.call(client, &["HELLO", "3"]);
        check(&mut store, client, &[(&format!("CLIENT TRACKING {words}"), "")]);
        store.tickets();
        store.expect(client, "+OK");
        (store, client, other)
    }

    fn last_entry(&self) -> Index {
        self.local.machine.applied().index
    }

    /// The link says that the last entry has changed these keys.
    fn report(&mut self, cause: Cause, names: &[&'static str]) {
        let index = self.last_entry();
        let notice = |name: &&'static str| {
            Notice::Changed(ChangedKey { index, name: (*name).into(), cause })
        };
        self.gate.notified(USER, index, names.iter().map(notice).collect());
    }

    /// A client of another gate sets the key `k`, and the link reports that.
    fn change_k(&mut self) {
        self.local.call(&["SET", "k", "new"]);
        self.report(Cause::Command, &["k"]);
    }

    /// A client reads `k`, and a change of it overtakes the answer.
    fn overtake_read(&mut self, client: ClientId) {
        self.give(client, &requests("GET k"));
        let read = self.next_work().unwrap();
        let answer = self.answer(&read);
        self.change_k();
        self.gate.answered(read, Ok(answer), self.now);
    }
}

#[test]
fn a_key_is_invalidated_once_after_each_read_also_by_a_script() {
    let (mut store, client, _) = Store::with_tracking("ON");
    for read in ["EXISTS k", "MULTI; TTL k; EXEC", "EVAL_RO redis.call('get','k') 0"] {
        store.send(client, &requests(read));
        store.change_k();
        store.change_k();
        store.expect(client, INVALIDATES_K);
    }
}

#[test]
fn a_change_that_overtakes_a_read_follows_its_reply() {
    for words in ["ON", "ON BCAST"] {
        let (mut store, client, _) = Store::with_tracking(words);
        store.overtake_read(client);
        store.expect(client, &format!("_ {INVALIDATES_K}"));
    }
}

/// Cashews does that.
#[test]
fn a_broadcast_is_repeated_if_it_overtakes_a_read_on_another_connection() {
    let (mut store, listener, reader) = Store::with_tracking("ON BCAST PREFIX k");
    store.overtake_read(reader);
    store.read(listener);
    store.expect(reader, "$-1");
    store.wait(store.gate.deadline().unwrap().since(store.now.time));
    store.expect(listener, INVALIDATES_K);
}

#[test]
fn a_busy_connection_hears_of_a_write_when_its_writer_does_and_of_a_lost_link() {
    let (mut store, client, other) = Store::with_tracking("ON");
    check(&mut store, client, &[("GET k", "_")]);
    store.give(client, &requests("GET slow"));
    let _unanswered = store.next_work();
    check(&mut store, other, &[("SET k v", "")]);
    store.report(Cause::Command, &["k"]);
    store.expect(client, INVALIDATES_K);
    store.gate.link_lost(USER);
    store.wait(Duration::from_secs(1));
    store.expect(client, FLUSHES);
}

#[test]
fn a_late_notice_of_an_earlier_change_leaves_the_key_tracked() {
    let (mut store, client, _) = Store::with_tracking("ON");
    store.local.call(&["SET", "k", "old"]);
    check(&mut store, client, &[("GET k", "$3 old")]);
    store.report(Cause::Command, &["k"]);
    store.expect(client, "");
    store.change_k();
    store.expect(client, INVALIDATES_K);
}

#[test]
fn a_write_is_answered_together_with_its_invalidation_or_a_flush() {
    let (mut store, client, other) = Store::with_tracking("ON");
    check(&mut store, client, &[("GET k", "_"), ("SET k v", "")]);
    store.report(Cause::Command, &["k"]);
    store.expect(client, &format!("+OK {INVALIDATES_K}"));

    check(&mut store, other, &[("SET k w", "")]);
    store.wait(store.gate.deadline().unwrap().since(store.now.time));
    store.expect(other, "+OK");
    store.expect(client, FLUSHES);

    check(&mut store, other, &[("SET k x", "")]);
    store.gate.disconnect(client.place);
    store.wait(Duration::ZERO);
    store.expect(other, "+OK");
    assert_eq!(store.gate.deadline(), None);
}

#[test]
fn a_read_from_before_a_write_is_not_kept_if_a_flush_has_released_that_write() {
    for words in ["ON", "ON BCAST"] {
        let (mut store, client, other) = Store::with_tracking(words);
        store.give(client, &requests("GET k"));
        let read = store.next_work().unwrap();
        let answer = store.answer(&read);
        check(&mut store, other, &[("SET k v", "")]);
        store.wait(Duration::from_millis(250));
        store.expect(other, "+OK");
        store.expect(client, FLUSHES);
        store.gate.answered(read, Ok(answer), store.now);
        store.expect(client, &format!("_ {INVALIDATES_K}"));
    }
}

#[test]
fn a_read_is_invalidated_by_a_later_command_of_its_own_entry() {
    let (mut store, client, other) = Store::with_tracking("ON");
    store.give(client, &requests("RPUSH l a; GET k"));
    store.give(other, &requests("APPEND k v"));
    assert_eq!(store.kinds(), [Kind::Executed]);
    store.report(Cause::Command, &["l", "k"]);
    store.expect(client, &format!(":1 _ {INVALIDATES_K}"));
}

#[test]
fn noloop_skips_neither_the_writes_of_others_nor_expiries() {
    let (mut store, client, other) = Store::with_tracking("ON BCAST NOLOOP");
    store.give(client, &requests("SET k 1; SET k 2"));
    store.give(other, &requests("SET k 3"));
    for expected in ["+OK +OK", INVALIDATES_K] {
        store.step();
        store.report(Cause::Command, &["k"]);
        assert_eq!(store.read(client).trim_end().replace("\r\n", " "), expected);
    }
    check(&mut store, client, &[("DEL absent", "")]);
    store.report(Cause::Expiry, &["k"]);
    store.expect(client, &format!(":0 {INVALIDATES_K}"));
}

/// These are the pipelines of rueidis.
#[test]
fn caching_lasts_for_one_transaction_and_takes_no_round_trip() {
    let (mut store, client, _) = Store::with_tracking("ON OPTIN");
    store.give(client, &requests("GET a; CLIENT CACHING YES; MULTI; PTTL k; GET k; EXEC; GET b"));
    assert_eq!(store.kinds(), [Kind::Read]);
    store.read(client);
    store.local.call(&["MSET", "a", "1", "b", "1", "k", "1"]);
    store.report(Cause::Command, &["a", "b", "k"]);
    store.expect(client, INVALIDATES_K);
}

#[test]
fn caches_are_flushed_only_while_the_gate_cannot_know() {
    let (mut store, client, _) = Store::with_tracking("ON");
    store.gate.link_lost(USER);
    store.wait(Duration::from_millis(900));
    store.tickets();
    store.wait(Duration::from_secs(5));
    store.expect(client, "");

    store.gate.link_lost(USER);
    for _ in 0..2 {
        store.wait(Duration::from_secs(1));
        store.expect(client, FLUSHES);
    }
    store.tickets();
    store.gate.notified(USER, store.last_entry(), vec![Notice::Gap]);
    store.expect(client, FLUSHES);
    assert!(!store.gate.clients[client.place].is_killed);
}

#[test]
fn a_read_that_its_session_answers_again_flushes_the_cache() {
    let (mut store, client, _) = Store::with_tracking("ON");
    store.give(client, &requests("RPUSH l a; GET k"));
    let Some(Work::Batch(mut batch)) = store.next_work() else { panic!("there is a batch") };
    // Sessions remember no reports.
    batch.calls.report = None;
    store.complete(Work::Batch(batch));
    store.report(Cause::Command, &["l"]);
    store.expect(client, &format!(":1 _ {FLUSHES}"));
}

#[test]
fn a_full_table_invalidates_what_it_evicts() {
    let (mut store, client, other) = Store::with_tracking("ON");
    check(&mut store, other, &[("CONFIG SET tracking-table-max-keys 2", "+OK")]);
    check(
        &mut store,
        client,
        &[("EXISTS k l", ":0"), ("EXISTS m", &format!(":0 {INVALIDATES_K}"))],
    );
    assert!(store.call(other, &["INFO", "stats"]).contains("tracking_total_keys:2\r\n"));
    check(&mut store, client, &[("RESET", "+RESET")]);
    assert!(store.call(other, &["INFO", "stats"]).contains("tracking_total_keys:0\r\n"));
}

#[test]
fn invalidations_are_redirected_to_a_subscriber_until_it_leaves() {
    let (mut store, client, other) = Store::with_tracking("ON BCAST REDIRECT 1");
    store.send(other, &requests("SUBSCRIBE __redis__:invalidate"));
    store.tickets();
    store.read(other);
    store.change_k();
    store.expect(other, "*3 $7 message $20 __redis__:invalidate *1 $1 k");
    store.gate.notified(USER, store.last_entry(), vec![Notice::Gap]);
    store.expect(other, "*3 $7 message $20 __redis__:invalidate $-1");
    store.gate.disconnect(other.place);
    store.change_k();
    store.expect(client, ">2 $21 tracking-redir-broken :1");
}

#[test]
fn no_client_redirects_to_another_user() {
    let mut store = Store::with_users();
    store.logged_in("bot");
    let cat = store.logged_in("cat");
    let refusal = "-ERR The client ID you want redirect to does not exist";
    check(&mut store, cat, &[("CLIENT TRACKING ON REDIRECT 1", refusal)]);
}
