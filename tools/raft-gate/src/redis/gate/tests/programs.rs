//! Scripts and transactions of several clients that share keys or entries, while the cluster refuses, is slow
//! or changes keys.

use raft_node::kv::{Action, Operation};

use super::*;

const INCR: &str = "return redis.call('INCR', KEYS[1])";

impl Store {
    /// Connects a client that increments this key by a script.
    fn increment(&mut self, key: &str) -> ClientId {
        let client = self.connect();
        self.give(client, &encode(&["EVAL", INCR, "1", key]));
        client
    }
}

#[test]
fn replies_keep_their_order_while_refused_changes_are_sent_again_in_parts() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    store.give(one, &encode(&["SET", "a", "1"]));
    store.give(other, &encode(&["INCR", "b"]));
    let work = store.next_work().unwrap();
    store.gate.answered(work, Err(full()), store.now);
    store.give(other, &encode(&["PING"]));
    while store.step() {}
    assert_eq!(store.output(other), ":1\r\n+PONG\r\n");
}

#[test]
fn scripts_go_on_after_the_clients_of_refused_changes_have_gone() {
    let mut store = Store::new();
    let clients = [store.increment("a"), store.increment("b")];
    assert!(store.step(), "the keys are read");
    let work = store.next_work().unwrap();
    store.gate.answered(work, Err(full()), store.now);
    for client in clients {
        store.gate.disconnect(client.place);
    }
    let later = store.connect();
    assert!(store.call(later, &["EVAL", INCR, "1", "a"]).starts_with(':'));
}

#[test]
fn a_script_gets_the_same_reply_whatever_follows_it() {
    let (mut store, client) = Store::with_client();
    for key in ["l1", "l2", "l3"] {
        assert_eq!(store.call(client, &["SET", key, &"v".repeat(600 << 10)]), "+OK\r\n");
    }
    let read = "local keys = {} for i = 1, 200 do keys[i] = 'k' .. i end
        return #redis.call('MGET', unpack(keys))";
    let first = encode(&["EVAL", read, "0"]);
    assert_eq!(store.send(client, &first), ":200\r\n");
    let second = encode(&["EVAL", "return 1", "3", "l1", "l2", "l3"]);
    assert_eq!(store.send(client, &[first, second].concat()), ":200\r\n:1\r\n");
}

#[test]
fn a_connection_is_not_done_while_it_holds_requests() {
    let (mut store, client) = Store::with_client();
    let keys: Vec<String> = (0..1025).map(|number| number.to_string()).collect();
    let words = with_many(&["EVAL", "return 1", "1025"], &keys);
    store.turn(client, &[encode(&words), encode(&["PING"])].concat());
    let it = &store.gate.clients[client.place];
    assert!(it.held.is_empty() || !it.is_done(), "{:?}", it.held);
}

#[test]
fn a_late_script_takes_no_time_from_others() {
    let (mut store, single) = Store::with_client();
    store.increment("n");
    let first = store.next_work().unwrap();
    let answer = store.answer(&first);
    store.pass(Duration::from_millis(2900));
    store.increment("n");
    assert!(store.step());
    store.give(single, &encode(&["INCR", "other"]));
    store.gate.answered(first, Ok(answer), store.now);
    store.go_on();
    store.wait(Duration::from_millis(100));
    assert_eq!(store.output(single), "", "it has waited for 100 ms");
}

/// So many clients increment `n` by a script. The others wait for the commit of the first one, which is under
/// way.
fn with_waiting_scripts(count: usize) -> (Store, Work) {
    let mut store = Store::new();
    store.increment("n");
    assert!(store.step());
    let hot = store.next_work().unwrap();
    for _ in 1..count {
        store.increment("n");
    }
    assert!(store.step());
    (store, hot)
}

#[test]
fn answers_to_other_changes_wake_no_script() {
    let (mut store, hot) = with_waiting_scripts(20);
    let single = store.connect();
    let before = store.gate.counters.reads;
    for _ in 0..10 {
        assert_eq!(store.call(single, &["SET", "k", "v"]), "+OK\r\n");
    }
    let reads = store.gate.counters.reads - before;
    store.complete(hot);
    while store.step() {}
    assert_eq!(reads, 0);
}

#[test]
fn a_script_waits_no_longer_than_the_timeout() {
    let mut store = Store::new();
    let other = store.increment("n");
    let early = store.next_work().unwrap();
    store.pass(Duration::from_millis(2800));
    let one = store.increment("n");
    assert!(store.step());
    let sent = store.next_work().unwrap();
    store.complete(early);
    store.go_on();
    store.wait(Duration::from_millis(2500));
    store.go_on();
    assert!(store.output(other).starts_with("-LOADING "));
    store.complete(sent);
    assert_eq!(store.output(one), ":1\r\n");
}

#[test]
fn a_script_that_writes_many_keys_works_whatever_others_do() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    let keys: Vec<String> = (0..100).map(|number| format!("r{number}")).collect();
    let script = "for i = 1, 50 do redis.call('SET', 'w' .. i, 1) end return 'done'";
    let words = with_many(&["EVAL", script, "100"], &keys);
    assert_eq!(store.call(one, &words), "$4\r\ndone\r\n");
    store.give(one, &encode(&words));
    let lookup = store.next_work().unwrap();
    let answer = store.answer(&lookup);
    store.give(other, &encode(&["EVAL", INCR, "1", "n"]));
    assert!(store.step());
    store.gate.answered(lookup, Ok(answer), store.now);
    while store.step() {}
    assert_eq!(store.output(one), "$4\r\ndone\r\n");
}

#[test]
fn a_script_whose_keys_keep_changing_holds_up_no_others() {
    let mut store = Store::new();
    let clients = [(); 5].map(|()| store.connect());
    let read = "redis.call('GET', KEYS[2]) return redis.call('INCR', KEYS[1])";
    store.give(clients[0], &encode(&["EVAL", read, "2", "n", "busy"]));
    for client in &clients[1..] {
        store.give(*client, &encode(&["EVAL", INCR, "1", "n"]));
    }
    let mut change = TransactionBuilder::default();
    change.then_do(&Action::Change(Operation::Increment { key: b"busy", by: 1 }));
    for _ in 0..20 {
        assert!(store.step());
        // Another gate changes this key all the time.
        store.transact(&change);
    }
    let replies = clients.map(|client| store.output(client));
    assert_eq!(replies.iter().filter(|reply| reply.is_empty()).count(), 1, "{replies:?}");
}

#[test]
fn scripts_that_do_not_name_their_keys_share_lookups_and_entries() {
    let (mut store, client) = Store::with_client();
    let script = "for i = 1, 3 do redis.call('INCR', ARGV[1] .. i) end return 'done'";
    let requests = (0..100).map(|number| encode(&["EVAL", script, "0", &format!("{number}/")]));
    let replies = store.send(client, &requests.collect::<Vec<_>>().concat());
    assert_eq!(replies, "$4\r\ndone\r\n".repeat(100));
    // An entry has room for 128 keys, and each script asks for one key after the other.
    let (changes, reads) = (store.gate.counters.changes, store.gate.counters.reads);
    assert!(changes <= 10 && reads <= 4 * changes, "{changes} entries, {reads} lookups");
}

#[test]
fn a_late_script_is_answered_in_time_although_younger_changes_are_before_it() {
    let mut store = Store::new();
    let (late, single) = (store.increment("n"), store.connect());
    let first = store.next_work().unwrap();
    let answer = store.answer(&first);
    store.pass(Duration::from_millis(2000));
    store.give(single, &encode(&["INCR", "other"]));
    store.gate.answered(first, Ok(answer), store.now);
    store.go_on();
    // Now there is no leader.
    store.pass(Duration::from_millis(1100));
    assert!(store.gate.deadline().unwrap() <= store.now.time);
    store.gate.expire(store.now);
    assert!(store.output(late).starts_with("-LOADING"), "it has waited for 3.1 s");
}

#[test]
fn scripts_of_many_clients_with_own_keys_work() {
    let mut store = Store::new();
    let clients: Vec<ClientId> = (0..300).map(|at| store.increment(&format!("n{at}"))).collect();
    while store.step() {}
    for client in clients {
        assert_eq!(store.output(client), ":1\r\n");
    }
}

#[test]
fn scripts_with_other_keys_wake_no_script() {
    let (mut store, hot) = with_waiting_scripts(200);
    let other = store.connect();
    let mut keys = 0;
    for _ in 0..10 {
        store.give(other, &encode(&["EVAL", INCR, "1", "other"]));
        while let Some(work) = store.next_work() {
            if let Work::Lookups(batch) = &work {
                keys += batch.keys.len();
            }
            store.complete(work);
            store.go_on();
        }
    }
    assert_eq!(keys, 10);
    store.complete(hot);
    while store.step() {}
    let reader = store.connect();
    assert_eq!(store.call(reader, &["GET", "n"]), "$3\r\n200\r\n");
}

#[test]
fn the_number_of_commands_never_falls() {
    let (mut store, client) = Store::with_client();
    store.give(client, &encode(&["EVAL", "return redis.call('SET', 'k', 1)", "0"]).repeat(20));
    let before = store.gate.counters.commands;
    let work = store.next_work().unwrap();
    store.gate.answered(work, Err(full()), store.now);
    store.gate.run_program(store.now);
    assert!(store.gate.counters.commands >= before, "{before} {}", store.gate.counters.commands);
}

#[test]
fn many_clients_that_use_one_key_share_an_entry_also_if_they_are_late() {
    for delay in [Duration::ZERO, Duration::from_millis(1600)] {
        let mut store = Store::new();
        let clients = [(); 50].map(|()| store.increment("n"));
        store.pass(delay);
        for (number, client) in (1..).zip(clients) {
            assert_eq!(store.replies(client), format!(":{number}\r\n"), "{delay:?}");
        }
        assert_eq!((store.gate.counters.changes, store.gate.counters.reads), (1, 1), "{delay:?}");
    }
}

#[test]
fn scripts_and_other_commands_that_come_together_share_an_entry() {
    let (mut store, client) = Store::with_client();
    let script = encode(&["EVAL", INCR, "1", "n"]);
    let commands = [script, requests("MULTI; GET n; EXEC; APPEND k x; PING")];
    let replies = store.send(client, &commands.concat().repeat(20));
    let reply = |n: usize| {
        let read = format!("+OK\r\n+QUEUED\r\n*1\r\n${}\r\n{n}\r\n", n.to_string().len());
        format!(":{n}\r\n{read}:{n}\r\n+PONG\r\n")
    };
    assert_eq!(replies, (1..=20).map(reply).collect::<String>());
    assert_eq!((store.gate.counters.changes, store.gate.counters.reads), (1, 1));
}

#[test]
fn a_transaction_keeps_its_watch_whatever_follows_it() {
    let mut store = Store::new();
    let (watcher, writer) = (store.connect(), store.connect());
    for next in ["MULTI; DISCARD", "MULTI; FOO; EXEC"] {
        assert_eq!(store.call(watcher, &["WATCH", "watched"]), "+OK\r\n");
        assert!(store.call(writer, &["INCR", "watched"]).starts_with(':'));
        let replies = store.send(watcher, &requests(&format!("MULTI; GETSET n 1; EXEC; {next}")));
        assert!(replies.starts_with("+OK\r\n+QUEUED\r\n*-1\r\n+OK\r\n"), "{replies:?}");
    }
    assert_eq!(store.call(writer, &["GET", "n"]), "$-1\r\n");
}

#[test]
fn a_watched_key_that_only_another_script_has_seen_change_stops_the_transaction() {
    let mut store = Store::new();
    let (watcher, writer, reader) = (store.connect(), store.connect(), store.connect());
    assert_eq!(store.call(watcher, &["WATCH", "watched"]), "+OK\r\n");
    store.give(watcher, &requests("MULTI; GETSET n 1; EXEC"));
    let lookup = store.next_work().unwrap();
    let before = store.answer(&lookup);
    assert_eq!(store.call(writer, &["SET", "watched", "new"]), "+OK\r\n");
    let script = "redis.call('GET', KEYS[1]) return redis.call('GETSET', KEYS[2], 2)";
    store.give(reader, &encode(&["EVAL", script, "2", "watched", "n"]));
    let work = store.next_work().unwrap();
    store.complete(work);
    store.go_on();
    store.gate.answered(lookup, Ok(before), store.now);
    while store.step() {}
    let reply = store.output(watcher);
    assert_eq!(reply, "+OK\r\n+QUEUED\r\n*-1\r\n");
    assert_eq!(store.call(writer, &["GET", "n"]), "$1\r\n2\r\n");
}

#[test]
fn a_script_gets_the_fencing_token_of_a_lock_that_was_just_taken() {
    let mut store = Store::new();
    let clients = [store.connect(), store.connect()];
    let take = "return redis.call('SET', KEYS[1], 'mine')";
    let ask = "redis.call('SET', 'asked', 1) return redis.call('RAFT.TOKEN', KEYS[1])";
    store.give(clients[0], &encode(&["EVAL", take, "1", "lock"]));
    store.give(clients[1], &encode(&["EVAL", ask, "1", "lock"]));
    while store.step() {}
    let [taken, token] = clients.map(|client| store.output(client));
    assert_eq!(taken, "+OK\r\n");
    assert_eq!(store.call(clients[0], &["RAFT.TOKEN", "lock"]), token);
}

#[test]
fn scripts_that_were_about_to_run_do_not_run_in_vain() {
    let mut store = Store::new();
    let clients = [(); 3].map(|()| store.increment("n"));
    let lookup = store.next_work().unwrap();
    store.complete(lookup);
    // The time for scripts is over after the first one, and its commit is answered before it begins again.
    assert!(store.gate.run_program(store.now));
    let commit = store.next_work().unwrap();
    store.complete(commit);
    while store.step() {}
    assert_eq!(clients.map(|client| store.output(client)), [":1\r\n", ":2\r\n", ":3\r\n"]);
    assert_eq!(store.gate.counters.changes, 2);
}
