//! What one client can make the gate hold or do before the others have their turn.

use super::redis::Redis;
use super::*;
use crate::redis::gate::clients::Backlog;

/// The length of the longest value that the test's gate accepts.
const VALUE: usize = 1 << 20;

/// The length of the reply to `GET` of such a value.
const VALUE_REPLY: usize = "$1048576\r\n".len() + VALUE + "\r\n".len();

/// A store with the longest possible value at `k`.
fn with_long_value() -> (Store, ClientId) {
    let (mut store, client) = Store::with_client();
    assert_eq!(store.call(client, &["SET", "k", &"v".repeat(VALUE)]), "+OK\r\n");
    (store, client)
}

/// The same command many times.
fn many(words: &[&str], count: usize) -> Vec<u8> {
    encode(words).repeat(count)
}

#[test]
fn replies_keep_their_order_when_an_answer_comes_in_parts() {
    let (mut store, client) = with_long_value();
    let commands = [many(&["GET", "k"], 5), encode(&["PING"]), encode(&["GET", "none"])].concat();
    let replies = store.send(client, &commands);
    assert!(replies.ends_with("v\r\n+PONG\r\n$-1\r\n"));
    assert_eq!(replies.len(), 5 * VALUE_REPLY + "+PONG\r\n".len() + "$-1\r\n".len());
}

#[test]
fn a_client_that_reads_nothing_is_sent_no_more_than_32_mib() {
    // What follows a script goes in the same entry.
    for first in [encode(&["PING"]), encode(&["EVAL", "return 1", "0"])] {
        let (mut store, client) = with_long_value();
        store.give(client, &[first, many(&["GET", "k"], 100)].concat());
        let mut replies = 0;
        while replies < 100 * VALUE_REPLY {
            while store.step() {}
            let output = &mut store.gate.clients[client.place].output;
            assert!(!output.is_empty(), "{replies} bytes were sent");
            assert!(output.len() < (32 << 20) + 2 * VALUE, "{} bytes at once", output.len());
            replies += output.split().len();
            store.gate.serve(client.place, store.now);
        }
        while store.step() {}
        assert!(store.gate.clients[client.place].is_done());
    }
}

#[test]
fn a_client_that_reads_long_values_lets_others_read_in_between() {
    let (mut store, client) = with_long_value();
    let other = store.connect();
    store.give(client, &many(&["GET", "k"], 10));
    assert!(store.step());
    store.give(other, &encode(&["GET", "none"]));
    assert!(store.step() && store.step());
    assert_eq!(store.output(other), "$-1\r\n");
    assert!(store.gate.clients[client.place].output.len() < 3 * VALUE_REPLY);
    while store.step() {}
    assert_eq!(store.gate.clients[client.place].output.len(), 10 * VALUE_REPLY);
}

#[test]
fn the_heaviest_client_is_named_once_all_together_take_too_much() {
    let mut store = Store::new();
    store.gate.settings.max_held_bytes = 100_000;
    let clients: Vec<ClientId> = (0..4).map(|_| store.connect()).collect();
    let mut heaviest = Vec::new();
    for (client, length) in clients.iter().zip([20_000, 40_000, 15_000, 30_000]) {
        // The rest of the argument never comes.
        store.give(*client, format!("*1\r\n$60000\r\n{}", "x".repeat(length)).as_bytes());
        heaviest.push(store.gate.weigh(client.place));
    }
    assert_eq!(heaviest, [None, None, None, Some(clients[1].place)]);
    store.gate.disconnect(clients[1].place);
    assert_eq!(store.gate.weigh(clients[0].place), None);
    // A long answer makes room before it is copied.
    assert_eq!(store.gate.heaviest(40_000), Some(clients[3].place));
    store.gate.settings.max_held_bytes = 200_000;
    assert_eq!(store.gate.heaviest(1 << 30), None, "no client is to blame for that");
    for place in [0, 2, 3] {
        store.gate.disconnect(clients[place].place);
    }
    assert_eq!(store.gate.held_bytes, 0);
}

#[test]
fn what_a_client_has_sent_counts_until_it_is_answered() {
    let (mut store, client) = Store::with_client();
    let weigh = |store: &mut Store| {
        store.gate.weigh(client.place);
        store.gate.held_bytes
    };
    store.give(client, &encode(&["SET", "k", &"v".repeat(VALUE)]));
    assert!(weigh(&mut store) >= VALUE);
    while store.step() {}
    assert!(weigh(&mut store) < 100);
    store.give(client, &[encode(&["MULTI"]), encode(&["SET", "k", &"v".repeat(VALUE)])].concat());
    assert!(weigh(&mut store) >= VALUE);
    store.give(client, &encode(&["DISCARD"]));
    assert!(weigh(&mut store) < 100);
}

#[test]
fn what_a_client_has_asked_for_is_dropped_with_it_unless_others_depend_on_it() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    store.give(one, &encode(&["INCR", "n"]));
    store.give(one, &encode(&["INCR", "n"]));
    store.gate.disconnect(one.place);
    assert!(store.next_work().is_none());
    let one = store.connect();
    store.give(one, &encode(&["GET", "n"]));
    store.give(other, &encode(&["GET", "n"]));
    store.gate.disconnect(one.place);
    while store.step() {}
    assert_eq!(store.output(other), "$-1\r\n");
}

#[test]
fn a_client_begins_a_thousand_commands_in_one_turn_and_the_rest_in_the_next_ones() {
    let (mut store, client) = Store::with_client();
    let mut turns = Vec::new();
    let mut commands = many(&["PING"], 2500);
    while store.gate.clients[client.place].backlog != Backlog::Empty || turns.is_empty() {
        store.turn(client, &std::mem::take(&mut commands));
        turns.push(store.output(client).len() / "+PONG\r\n".len());
    }
    assert_eq!(turns, [1024, 1024, 452]);
}

#[test]
fn long_replies_end_a_turn_early() {
    let (mut store, client) = Store::with_client();
    store.turn(client, &many(&["COMMAND"], 1000));
    let client = &store.gate.clients[client.place];
    assert_eq!(client.backlog, Backlog::NextTurn);
    assert!((1 << 20..2 << 20).contains(&client.output.len()), "{}", client.output.len());
}

#[test]
fn nothing_waits_for_the_cluster_longer_than_the_timeout() {
    let mut store = Store::new();
    let clients = ["KEYS *", "GET k", "INCR n", "RAFT.ONCE s 1 INCR n"].map(|command| {
        let client = store.connect();
        store.give(client, &requests(command));
        client
    });
    // The first deadline only ends the wait for more commands.
    store.wait(Duration::from_secs(1));
    assert_eq!(store.gate.deadline(), Some(store.now.time + Duration::from_secs(2)));
    store.wait(Duration::from_secs(2));
    for client in clients {
        let reply = store.output(client);
        assert!(reply.starts_with("-LOADING "), "{reply:?}");
    }
    assert_eq!(store.gate.deadline(), None);
}

#[test]
fn commands_that_were_sent_together_wait_only_once_for_a_leader() {
    let (mut store, client) = Store::with_client();
    store.give(client, &requests("GET n; INCR n; MULTI; INCR n; EXEC").repeat(5));
    store.wait(Duration::from_secs(3));
    store.go_on();
    let replies = store.read(client);
    let errors = replies.matches("-LOADING").count() + replies.matches("-NOTREADY").count();
    assert_eq!((errors, replies.matches("+QUEUED").count()), (15, 5), "{replies}");
    assert_eq!(store.call(client, &["INCR", "n"]), ":1\r\n");
}

#[test]
#[ignore = "needs redis-server"]
fn mistakes_end_the_connection_with_the_words_of_redis() {
    let redis = Redis::start();
    let long = "1".repeat(70_000);
    for mistake in [
        "*x\r\n",
        "*2147483648\r\n",
        "*1\r\n$x\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n$536870913\r\n",
        "*1\r\nPING\r\n",
        "*1\r\n\r\n",
        "GET \"k\r\n",
        &format!("GET {long}"),
        &format!("*{long}"),
        &format!("*1\r\n${long}"),
    ] {
        let (mut store, client) = Store::with_client();
        // What was sent before is answered first.
        let bytes = [b"PING\r\n", mistake.as_bytes()].concat();
        let reply = store.send(client, &bytes);
        assert!(store.gate.clients[client.place].is_ending);
        assert_eq!(reply.as_bytes(), redis.send(&bytes), "{:?}", &mistake[..mistake.len().min(30)]);
    }
}

#[test]
fn a_mistake_is_answered_after_the_commands_before_it() {
    let (mut store, client) = Store::with_client();
    let reply = store.send(client, b"INCR n\nGET\nHELLO 3\n*x\r\n");
    assert!(reply.starts_with(":1\r\n-ERR wrong number"), "{reply}");
    assert!(reply.ends_with("-ERR Protocol error: invalid multibulk length\r\n"), "{reply}");
    let reply = store.send(client, b"GET none\nHELLO 2\nGET none\n");
    assert!(reply.starts_with("_\r\n*14\r\n") && reply.ends_with("$-1\r\n"), "{reply}");
}

#[test]
fn a_client_gets_less_while_all_together_take_much() {
    let (mut store, client) = with_long_value();
    store.gate.settings.max_held_bytes = 8 * VALUE;
    let other = store.connect();
    // The rest of the argument never comes.
    store.give(other, [&b"*1\r\n$9000000\r\n"[..], &b"x".repeat(5 * VALUE)].concat().as_slice());
    assert_eq!(store.gate.weigh(other.place), None);
    store.give(client, &many(&["GET", "k"], 5));
    while store.step() {}
    assert_eq!(store.gate.clients[client.place].output.len(), VALUE_REPLY);
    assert!(!store.gate.has_next_turn(client.place));
    store.gate.disconnect(other.place);
    assert!(store.gate.has_next_turn(client.place));
    store.gate.serve(client.place, store.now);
    while store.step() {}
    assert_eq!(store.gate.clients[client.place].output.len(), 5 * VALUE_REPLY);
}

#[test]
fn a_pipeline_of_slow_calls_holds_up_no_other_client_of_its_batch() {
    let mut store = Store::new();
    let (slow, other) = (store.connect(), store.connect());
    store.give(slow, &requests("RPUSH l a; PING").repeat(5));
    store.give(other, &requests("RPUSH l b; PING; LLEN l"));
    store.max_calls = 1;
    assert!(store.step() && store.step());
    assert_eq!(store.output(other), ":2\r\n+PONG\r\n");
    assert_eq!(store.replies(other), ":3\r\n");
    assert!(store.read(slow).ends_with(":5\r\n+PONG\r\n:6\r\n+PONG\r\n"));
}

#[test]
fn calls_that_are_sent_again_get_a_fresh_timeout_and_nothing_overtakes_them() {
    let (mut store, client) = Store::with_client();
    store.max_calls = 1;
    store.give(client, &requests("RPUSH l a; RPUSH l b; RPUSH l c"));
    for _ in 0..3 {
        store.wait(store.gate.timeout() * 2 / 3);
        assert!(store.step());
        store.give(client, &requests("LLEN l"));
    }
    assert_eq!(store.replies(client), ":1\r\n:2\r\n:3\r\n:3\r\n:3\r\n:3\r\n");
}

#[test]
fn a_client_that_no_part_of_its_batch_reaches_in_time_is_refused() {
    let mut store = Store::new();
    store.max_calls = 1;
    let clients = [(); 4].map(|()| store.connect());
    clients.iter().for_each(|client| store.give(*client, &requests("RPUSH l a; PING; RPUSH l b")));
    // Two calls use 90 % of the timeout, which leaves too little for the other two clients.
    for _ in 0..2 {
        store.wait(store.gate.timeout() * 9 / 20);
        assert!(store.step());
    }
    for late in &clients[2..] {
        let replies = store.output(*late);
        let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(codes, ["-NOTREADY", "+PONG", "-NOTREADY"]);
    }
    assert_eq!(store.replies(clients[0]), ":1\r\n+PONG\r\n:3\r\n");
    assert_eq!(store.replies(clients[1]), ":2\r\n+PONG\r\n:4\r\n");
}

#[test]
fn a_batch_has_1024_commands_and_256_kib_unless_one_is_longer() {
    for (length, count, expected) in [(1, 1500, 1024), (100 << 10, 5, 2), (VALUE, 2, 1)] {
        let (mut store, client) = Store::with_client();
        store.give(client, &many(&["RPUSH", "l", &"v".repeat(length)], count));
        let Some(Work::Batch(batch)) = store.next_work() else { panic!("there are calls") };
        assert_eq!(batch.commands(), expected);
    }
}

#[test]
fn replies_keep_their_order_while_refused_changes_are_sent_again() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    store.give(one, &encode(&["SET", "a", "1"]));
    store.give(other, &encode(&["INCR", "b"]));
    let work = store.next_work().unwrap();
    store.gate.answered(work, Err(full()), store.now);
    store.give(other, &encode(&["PING"]));
    assert_eq!(store.replies(other), ":1\r\n+PONG\r\n");
}

#[test]
fn a_refused_batch_is_sent_once_more_and_its_refused_clients_then_fail_no_other() {
    let (mut store, cache) = Store::with_client();
    let worker = store.connect();
    check(&mut store, worker, &[("SELECT 2; SET old 1", "+OK +OK")]);
    store.local.environment.spare.max_bytes = 0;
    let refusals = format!("-{}\r\n", raft_commands::redis::MEMORY_FULL).repeat(50);
    store.give(cache, &many(&["SET", "new", "1"], 50));
    store.give(worker, &requests("SET lock me NX PX 9000; ECHO a; DEL old lock"));
    let work = store.next_work().unwrap();
    store.gate.answered(work, Err(full()), store.now);
    assert_eq!(store.kinds(), [Kind::Executed]);
    assert_eq!(store.read(cache), refusals);
    assert_eq!(store.read(worker), "+OK\r\n$1\r\na\r\n:2\r\n");

    check(&mut store, cache, &[("GET new", "$-1")]);
    store.give(cache, &many(&["SET", "new", "1"], 50));
    store.give(worker, &requests("DEL lock"));
    assert_eq!(store.kinds(), [Kind::Executed, Kind::Direct]);
    assert_eq!(store.read(cache), refusals);
}

#[test]
fn many_keys_are_flushed_in_steps_and_a_failure_between_them_is_told() {
    let (mut store, client) = Store::with_client();
    let pairs: Vec<String> = (0..2 * 9000).map(|number| number.to_string()).collect();
    assert_eq!(store.call(client, &with_many(&["MSET"], &pairs)), "+OK\r\n");
    store.give(client, &encode(&["FLUSHALL"]));
    assert!(store.step());
    store.wait(store.gate.timeout());
    assert!(store.read(client).starts_with("-UNKNOWN a part of the keys was deleted"));
    // The only step has deleted 4,096 of the 9,000 keys.
    check(&mut store, client, &[("DBSIZE", ":4904"), ("FLUSHDB; DBSIZE", "+OK :0")]);
}

#[test]
fn a_long_transaction_gets_the_replies_of_the_gate_between_those_of_the_node() {
    let (mut store, client) = with_long_value();
    let replies =
        store.send(client, &requests("MULTI; MGET k none; CLIENT GETNAME; SELECT 1; EXEC; GET k"));
    let values = format!("*2\r\n$1048576\r\n{}\r\n$-1\r\n", "v".repeat(VALUE));
    assert!(replies.ends_with(&format!("+QUEUED\r\n*3\r\n{values}$-1\r\n+OK\r\n$-1\r\n")));
}
