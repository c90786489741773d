//! Scripts and transactions of several clients that share keys or entries, while the cluster refuses, is slow
//! or changes keys.

use raft_node::client::{Failure, Reason, Refused};
use raft_node::kv::{Action, Operation};
use raft_node::wire::RefusalCode;

use super::*;

const INCR: &str = "return redis.call('INCR', KEYS[1])";

/// The cluster has no memory for more data.
pub(super) fn full() -> Failure {
    let text = "no memory is left for more data: x; nothing was written".to_owned();
    let reason = Reason::Node { code: RefusalCode::DiskFull, text };
    Failure::Refused(Box::new(Refused { reason, tried: Vec::new() }))
}

/// What was sent to a client, as text.
pub(super) fn output(store: &mut Store, client: ClientId) -> String {
    let output = store.gate.clients[client.place].output.split();
    String::from_utf8_lossy(&output).into_owned()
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
    assert_eq!(output(&mut store, other), ":1\r\n+PONG\r\n");
}

#[test]
fn scripts_go_on_after_the_clients_of_refused_changes_have_gone() {
    let mut store = Store::new();
    let clients = [store.connect(), store.connect()];
    for (client, key) in clients.iter().zip(["a", "b"]) {
        store.give(*client, &encode(&["EVAL", INCR, "1", key]));
    }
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
    let mut store = Store::new();
    let client = store.connect();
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
    let mut store = Store::new();
    let client = store.connect();
    let keys: Vec<String> = (0..1025).map(|number| number.to_string()).collect();
    let words: Vec<&str> =
        ["EVAL", "return 1", "1025"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let commands = [encode(&words), encode(&["PING"])].concat();
    store.gate.clients[client.place].input.fill(&mut &commands[..], &mut [0; 1 << 16]).unwrap();
    store.gate.serve(client.place, store.now);
    let it = &store.gate.clients[client.place];
    assert!(it.held.is_empty() || !it.is_done(), "{:?}", it.held);
}

#[test]
fn a_late_script_takes_no_time_from_others() {
    let mut store = Store::new();
    let (late, fresh, single) = (store.connect(), store.connect(), store.connect());
    store.give(late, &encode(&["EVAL", INCR, "1", "n"]));
    let first = store.next_work().unwrap();
    let answer = store.answer(&first);
    store.pass(Duration::from_millis(2900));
    store.give(fresh, &encode(&["EVAL", INCR, "1", "n"]));
    assert!(store.step());
    store.give(single, &encode(&["INCR", "other"]));
    store.gate.answered(first, Ok(answer), store.now);
    store.go_on();
    store.pass(Duration::from_millis(100));
    store.gate.expire(store.now);
    assert_eq!(output(&mut store, single), "", "it has waited for 100 ms");
}

#[test]
fn late_scripts_share_an_entry() {
    let mut store = Store::new();
    let clients: Vec<ClientId> = (0..50).map(|_| store.connect()).collect();
    for client in &clients {
        store.give(*client, &encode(&["EVAL", INCR, "1", "n"]));
    }
    store.pass(Duration::from_millis(1600));
    while store.step() {}
    assert_eq!(store.gate.counters.changes, 1);
}

/// So many clients increment `n` by a script. The others wait for the commit of the first one, which is under
/// way.
fn with_waiting_scripts(count: usize) -> (Store, Work) {
    let mut store = Store::new();
    let clients: Vec<ClientId> = (0..count).map(|_| store.connect()).collect();
    store.give(clients[0], &encode(&["EVAL", INCR, "1", "n"]));
    assert!(store.step());
    let hot = store.next_work().unwrap();
    for client in &clients[1..] {
        store.give(*client, &encode(&["EVAL", INCR, "1", "n"]));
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
    let answer = store.answer(&hot);
    store.gate.answered(hot, Ok(answer), store.now);
    while store.step() {}
    assert_eq!(reads, 0);
}

#[test]
fn a_script_waits_no_longer_than_the_timeout() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    store.give(other, &encode(&["EVAL", INCR, "1", "n"]));
    let early = store.next_work().unwrap();
    store.pass(Duration::from_millis(2800));
    store.give(one, &encode(&["EVAL", INCR, "1", "n"]));
    assert!(store.step());
    let sent = store.next_work().unwrap();
    let answer = store.answer(&early);
    store.gate.answered(early, Ok(answer), store.now);
    store.go_on();
    store.pass(Duration::from_millis(2500));
    store.gate.expire(store.now);
    store.go_on();
    assert!(output(&mut store, other).starts_with("-LOADING "));
    let answer = store.answer(&sent);
    store.gate.answered(sent, Ok(answer), store.now);
    assert_eq!(output(&mut store, one), ":1\r\n");
}

#[test]
fn a_script_that_writes_many_keys_works_whatever_others_do() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    let keys: Vec<String> = (0..100).map(|number| format!("r{number}")).collect();
    let script = "for i = 1, 50 do redis.call('SET', 'w' .. i, 1) end return 'done'";
    let words: Vec<&str> =
        ["EVAL", script, "100"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    assert_eq!(store.call(one, &words), "$4\r\ndone\r\n");
    store.give(one, &encode(&words));
    let lookup = store.next_work().unwrap();
    let answer = store.answer(&lookup);
    store.give(other, &encode(&["EVAL", INCR, "1", "n"]));
    assert!(store.step());
    store.gate.answered(lookup, Ok(answer), store.now);
    while store.step() {}
    assert_eq!(output(&mut store, one), "$4\r\ndone\r\n");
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
    let replies = clients.map(|client| output(&mut store, client));
    assert_eq!(replies.iter().filter(|reply| reply.is_empty()).count(), 1, "{replies:?}");
}

#[test]
fn scripts_that_do_not_name_their_keys_share_lookups_and_entries() {
    let mut store = Store::new();
    let client = store.connect();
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
    let (late, single) = (store.connect(), store.connect());
    store.give(late, &encode(&["EVAL", INCR, "1", "n"]));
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
    assert!(output(&mut store, late).starts_with("-LOADING"), "it has waited for 3.1 s");
}

#[test]
fn scripts_of_many_clients_with_own_keys_work() {
    let mut store = Store::new();
    let clients: Vec<ClientId> = (0..300).map(|_| store.connect()).collect();
    for (at, client) in clients.iter().enumerate() {
        store.give(*client, &encode(&["EVAL", INCR, "1", &format!("n{at}")]));
    }
    while store.step() {}
    for client in clients {
        assert_eq!(output(&mut store, client), ":1\r\n");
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
            let answer = store.answer(&work);
            store.gate.answered(work, Ok(answer), store.now);
            store.go_on();
        }
    }
    assert_eq!(keys, 10);
    let answer = store.answer(&hot);
    store.gate.answered(hot, Ok(answer), store.now);
    while store.step() {}
    let reader = store.connect();
    assert_eq!(store.call(reader, &["GET", "n"]), "$3\r\n200\r\n");
}

#[test]
fn the_number_of_commands_never_falls() {
    let mut store = Store::new();
    let client = store.connect();
    store.give(client, &encode(&["EVAL", "return redis.call('SET', 'k', 1)", "0"]).repeat(20));
    let before = store.gate.counters.commands;
    let work = store.next_work().unwrap();
    store.gate.answered(work, Err(full()), store.now);
    store.gate.run_program(store.now);
    assert!(store.gate.counters.commands >= before, "{before} {}", store.gate.counters.commands);
}

#[test]
fn many_clients_that_use_one_key_share_an_entry() {
    let mut store = Store::new();
    let clients: Vec<ClientId> = (0..50).map(|_| store.connect()).collect();
    let script = "return redis.call('INCR', KEYS[1])";
    for client in &clients {
        store.give(*client, &encode(&["EVAL", script, "1", "n"]));
    }
    while store.step() {}
    let replies = clients.iter().map(|client| {
        let reply = store.gate.clients[client.place].output.split();
        String::from_utf8_lossy(&reply).into_owned()
    });
    let expected: Vec<String> = (1..=50).map(|number| format!(":{number}\r\n")).collect();
    assert_eq!(replies.collect::<Vec<String>>(), expected);
    assert_eq!((store.gate.counters.changes, store.gate.counters.reads), (1, 1));
}

#[test]
fn scripts_and_other_commands_that_come_together_share_an_entry() {
    let mut store = Store::new();
    let client = store.connect();
    let script = encode(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", "n"]);
    let transaction = [&["MULTI"][..], &["GET", "n"], &["EXEC"]].map(encode).concat();
    let commands = [script, transaction, encode(&["APPEND", "k", "x"]), encode(&["PING"])];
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
    let given_up = [&["MULTI"][..], &["DISCARD"]].map(encode).concat();
    let broken = [&["MULTI"][..], &["FOO"], &["EXEC"]].map(encode).concat();
    for next in [given_up, broken] {
        assert_eq!(store.call(watcher, &["WATCH", "watched"]), "+OK\r\n");
        assert!(store.call(writer, &["INCR", "watched"]).starts_with(':'));
        let transaction = [&["MULTI"][..], &["GETSET", "n", "1"], &["EXEC"]].map(encode).concat();
        let replies = store.send(watcher, &[transaction, next].concat());
        assert!(replies.starts_with(b"+OK\r\n+QUEUED\r\n*-1\r\n+OK\r\n"), "{replies:?}");
    }
    assert_eq!(store.call(writer, &["GET", "n"]), "$-1\r\n");
}

#[test]
fn a_watched_key_that_only_another_script_has_seen_change_stops_the_transaction() {
    let mut store = Store::new();
    let (watcher, writer, reader) = (store.connect(), store.connect(), store.connect());
    assert_eq!(store.call(watcher, &["WATCH", "watched"]), "+OK\r\n");
    store.give(
        watcher,
        &[encode(&["MULTI"]), encode(&["GETSET", "n", "1"]), encode(&["EXEC"])].concat(),
    );
    let lookup = store.next_work().unwrap();
    let before = store.answer(&lookup);
    assert_eq!(store.call(writer, &["SET", "watched", "new"]), "+OK\r\n");
    let script = "redis.call('GET', KEYS[1]) return redis.call('GETSET', KEYS[2], 2)";
    store.give(reader, &encode(&["EVAL", script, "2", "watched", "n"]));
    let work = store.next_work().unwrap();
    let answer = store.answer(&work);
    store.gate.answered(work, Ok(answer), store.now);
    store.go_on();
    store.gate.answered(lookup, Ok(before), store.now);
    while store.step() {}
    let reply = store.gate.clients[watcher.place].output.split();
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
    let [taken, token] = clients.map(|client| store.gate.clients[client.place].output.split());
    assert_eq!(taken, "+OK\r\n");
    assert_eq!(store.call(clients[0], &["RAFT.TOKEN", "lock"]), token);
}

#[test]
fn scripts_that_were_about_to_run_do_not_run_in_vain() {
    let mut store = Store::new();
    let clients = [(); 3].map(|()| store.connect());
    for client in clients {
        store.give(client, &encode(&["EVAL", INCR, "1", "n"]));
    }
    let lookup = store.next_work().unwrap();
    let answer = store.answer(&lookup);
    store.gate.answered(lookup, Ok(answer), store.now);
    // The time for scripts is over after the first one, and its commit is answered before it begins again.
    assert!(store.gate.run_program(store.now));
    let commit = store.next_work().unwrap();
    let answer = store.answer(&commit);
    store.gate.answered(commit, Ok(answer), store.now);
    while store.step() {}
    assert_eq!(clients.map(|client| output(&mut store, client)), [":1\r\n", ":2\r\n", ":3\r\n"]);
    assert_eq!(store.gate.counters.changes, 2);
}
