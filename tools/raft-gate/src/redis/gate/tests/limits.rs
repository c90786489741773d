//! What one client can make the gate hold or do before the others have their turn.

use raft_node::kv::{Action, Operation};

use super::redis::Redis;
use super::*;
use crate::redis::gate::clients::Backlog;

const VALUE: usize = 1 << 20;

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
    assert_eq!(replies.len(), 5 * (VALUE + 12) + 7 + 5);
}

#[test]
fn a_client_that_reads_nothing_is_sent_no_more_than_32_mib() {
    // What follows a script is carried out together with it.
    for first in [encode(&["PING"]), encode(&["EVAL", "return 1", "0"])] {
        let (mut store, client) = with_long_value();
        store.give(client, &[first, many(&["GET", "k"], 100)].concat());
        let mut replies = 0;
        while replies < 100 * (VALUE + 12) {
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
    assert!(store.gate.clients[client.place].output.len() < 3 * (VALUE + 12));
    while store.step() {}
    assert_eq!(store.gate.clients[client.place].output.len(), 10 * (VALUE + 12));
}

#[test]
fn a_transaction_cannot_answer_or_write_one_long_value_many_times() {
    let (mut store, client) = with_long_value();
    let refused = "-ERR the transaction answers or writes too many bytes; nothing was done\r\n";
    for command in [&["GET", "k"][..], &["APPEND", "k", ""], &["SETRANGE", "k", "0", "x"]] {
        let commands = [requests("MULTI; SET l v"), many(command, 65), requests("EXEC")].concat();
        let replies = store.send(client, &commands);
        assert_eq!(replies.replacen("+QUEUED\r\n", "", 66), format!("+OK\r\n{refused}"));
    }
    assert_eq!(store.call(client, &["GET", "l"]), "$-1\r\n");
    assert_eq!(store.call(client, &["GETRANGE", "k", "0", "0"]), "$1\r\nv\r\n");
}

#[test]
fn a_connection_watches_at_most_128_keys() {
    let (mut store, client) = Store::with_client();
    let keys: Vec<String> = (0..129).map(|number| number.to_string()).collect();
    let watch = |keys: &[String]| encode(&with_many(&["WATCH"], keys));
    for _ in 0..3 {
        assert_eq!(store.send(client, &watch(&keys[..128])), "+OK\r\n");
    }
    assert_eq!(store.gate.clients[client.place].watched.len(), 128);
    let refused = "-ERR a connection can watch at most 128 keys\r\n";
    assert_eq!(store.send(client, &watch(&keys[128..])), refused);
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
fn values_count_while_they_are_gathered_for_one_reply() {
    let (mut store, client) = with_long_value();
    let other = store.connect();
    store.give(client, &encode(&[&["MGET"][..], &["k"; 60]].concat()));
    store.give(other, &encode(&["GET", "none"]));
    for _ in 0..10 {
        assert!(store.step());
    }
    store.gate.weigh(client.place);
    assert!(store.gate.held_bytes >= 10 * VALUE, "{} bytes", store.gate.held_bytes);
    store.gate.disconnect(client.place);
    assert!(store.step() && !store.step(), "the other values aren't fetched");
    assert_eq!(store.read(other), "$-1\r\n");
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
    let (mut turns, mut commands) = (Vec::new(), many(&["PING"], 2500));
    while store.gate.clients[client.place].backlog != Backlog::Empty || turns.is_empty() {
        store.turn(client, &std::mem::take(&mut commands));
        turns.push(store.output(client).len() / "+PONG\r\n".len());
    }
    assert_eq!(turns, [1024, 1024, 452]);
}

#[test]
fn a_transaction_changes_at_most_128_keys_and_reads_more() {
    let (mut store, client) = Store::with_client();
    let mut transaction = |command: &str, count: usize| {
        let commands =
            (0..count).map(|number| command.replace("KEY", &format!("key{number}")) + "; ");
        let mut reply =
            store.send(client, &requests(&format!("MULTI; {}EXEC", String::from_iter(commands))));
        reply.split_off("+OK\r\n".len() + count * "+QUEUED\r\n".len())
    };
    assert!(transaction("SET KEY v", 128).starts_with("*128\r\n+OK\r\n"));
    let refused = transaction("SET KEY w", 129);
    assert!(
        refused.contains("nothing was done") && refused.contains("transaction=False"),
        "{refused}"
    );
    let read = transaction("GET KEY", 1024);
    assert!(read.starts_with("*1024\r\n$1\r\nv\r\n"), "{read}");
    assert!(transaction("GET KEY", 1025).starts_with("-ERR "));
    assert!(transaction("INCR n", 500).ends_with(":500\r\n"), "they use one key");
}

#[test]
fn a_script_that_only_reads_can_read_1024_keys_that_it_does_not_name() {
    let mut store = Store::new();
    let (client, other) = (store.connect(), store.connect());
    let script = "local sum = 0
        for i = 1, ARGV[1], 32 do
            local keys = {}
            for j = i, math.min(i + 31, ARGV[1]) do keys[#keys + 1] = 'key' .. j end
            for _, value in ipairs(redis.call('mget', unpack(keys))) do sum = sum + (value or 0) end
        end
        if ARGV[2] then redis.call('set', 'sum', sum) end
        return sum";
    assert_eq!(store.call(client, &["MSET", "key1", "1", "key1024", "1"]), "+OK\r\n");
    store.give(client, &encode(&["EVAL", script, "0", "1024"]));
    // All keys were read once, each at a moment of its own, and are read again together.
    for _ in 0..32 {
        assert!(store.step());
    }
    assert_eq!(store.call(other, &["MSET", "key1", "5", "key1024", "5"]), "+OK\r\n");
    assert_eq!(store.output(client), ":10\r\n");
    for refused in [&["EVAL", script, "0", "1025"][..], &["EVAL", script, "0", "129", "write"]] {
        let reply = store.call(client, refused);
        let expected = "-ERR a script can change at most 128 keys, ";
        assert!(reply.starts_with(expected) && reply.ends_with("nothing was done\r\n"), "{reply}");
    }
    // Values that no single answer can have.
    let long = "1".repeat(600 << 10);
    for key in ["key1", "key2"] {
        assert_eq!(store.call(client, &["SET", key, &long]), "+OK\r\n");
    }
    let reply = store.call(client, &["EVAL", script, "0", "1024"]);
    assert!(reply.contains(" with 1 MiB of values"), "{reply}");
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
fn slow_scripts_take_turns() {
    let mut store = Store::new();
    let clients = [store.connect(), store.connect()];
    let slow = "while os.clock() < 0.01 do end return 1";
    for client in clients {
        store.turn(client, &many(&["EVAL", slow, "0"], 3));
    }
    let mut replies = [0, 0];
    while replies != [12, 12] {
        assert!(store.gate.run_program(store.now) && store.gate.run_program(store.now));
        for (client, replies) in clients.iter().zip(&mut replies) {
            *replies += store.output(*client).len();
            store.gate.serve(client.place, store.now);
        }
        assert_eq!(replies[0], replies[1]);
    }
}

#[test]
fn what_has_waited_longest_is_asked_first() {
    let mut store = Store::new();
    let clients: Vec<ClientId> = (0..4).map(|_| store.connect()).collect();
    for (client, command) in clients.iter().zip([&["KEYS", "*"][..], &["GET", "k"], &["DBSIZE"]]) {
        store.give(*client, &encode(command));
        store.pass(Duration::from_millis(1));
    }
    let mut next = || store.next_work();
    assert!(matches!(next(), Some(Work::Page(_))));
    assert!(matches!(next(), Some(Work::Lookups(_))));
    assert!(matches!(next(), Some(Work::Page(_))));
}

#[test]
fn nothing_waits_for_the_cluster_longer_than_the_timeout() {
    let mut store = Store::new();
    let clients = ["KEYS *", "GET k", "INCR n", "RAFT.ONCE s 1 INCR n"].map(|command| {
        let client = store.connect();
        store.give(client, &requests(command));
        client
    });
    assert_eq!(store.gate.deadline(), Some(store.now.time + Duration::from_secs(3)));
    store.wait(Duration::from_secs(3));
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
fn patterns_that_take_long_to_compare_are_compared_with_few_keys_at_a_time() {
    let (mut store, client) = Store::with_client();
    let keys: Vec<String> = (0..5).map(|number| format!("{}{number}", "a".repeat(4000))).collect();
    for key in &keys {
        assert_eq!(store.call(client, &["SET", key, ""]), "+OK\r\n");
    }
    let pattern = format!("*{}?", "a".repeat(3000));
    let before = store.gate.counters.reads;
    let reply = store.call(client, &["KEYS", &pattern]);
    assert!(reply.starts_with("*5\r\n"));
    assert!(keys.iter().all(|key| reply.contains(key.as_str())));
    assert!(store.gate.counters.reads - before >= 2);
    let refused = "-ERR the pattern is longer than any key\r\n";
    assert_eq!(store.call(client, &["KEYS", &"*".repeat(4097)]), refused);
    assert_eq!(store.call(client, &["SCAN", "0", "MATCH", &"*".repeat(4097)]), refused);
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
    assert_eq!(store.gate.clients[client.place].output.len(), VALUE + 12);
    assert!(!store.gate.has_next_turn(client.place));
    store.gate.disconnect(other.place);
    assert!(store.gate.has_next_turn(client.place));
    store.gate.serve(client.place, store.now);
    while store.step() {}
    assert_eq!(store.gate.clients[client.place].output.len(), 5 * (VALUE + 12));
}

#[test]
fn all_keys_are_deleted_also_while_others_write_new_ones() {
    let mut store = Store::new();
    let (client, other) = (store.connect(), store.connect());
    for number in 0..1000 {
        assert_eq!(store.call(other, &["SET", &format!("key:{number}"), "v"]), "+OK\r\n");
    }
    store.give(client, &encode(&["FLUSHALL"]));
    let mut written = 0;
    while store.gate.clients[client.place].output.is_empty() {
        assert!(store.step() && written < 10_000, "it would never end");
        // As many new keys as one entry deletes.
        for _ in 0..128 {
            let (key, value) = (format!("a:{written}"), b"v");
            let mut transaction = TransactionBuilder::default();
            transaction.then_do(&Action::Change(Operation::Put { key: key.as_bytes(), value }));
            store.transact(&transaction);
            written += 1;
        }
    }
    assert_eq!(store.gate.clients[client.place].output[..], *b"+OK\r\n");
    let reply = store.call(other, &["KEYS", "key:*"]);
    assert_eq!(reply, "*0\r\n");
}

#[test]
fn a_script_that_writes_too_much_does_nothing() {
    let (mut store, client) = Store::with_client();
    let script = "for i = 1, 9 do redis.call('SET', i, ('x'):rep(1e6)) end";
    let refused = "-ERR more is written than an entry of the log can hold; nothing was done\r\n";
    assert_eq!(store.call(client, &["EVAL", script, "0"]), refused);
    assert_eq!(store.call(client, &["DBSIZE"]), ":0\r\n");
}

#[test]
fn scripts_wait_while_what_others_have_written_piles_up() {
    let mut store = Store::new();
    let script = "local v = ('x'):rep(1e6) for i = 1, 7 do redis.call('SET', ARGV[1] .. i, v) end";
    let clients: Vec<ClientId> = (0..8).map(|_| store.connect()).collect();
    for client in &clients {
        store.give(*client, &encode(&["EVAL", script, "0", &client.number.to_string()]));
    }
    let sent: Vec<Work> = std::iter::from_fn(|| store.next_work()).collect();
    assert_eq!(sent.len(), 3);
    for work in sent {
        store.complete(work);
    }
    while store.step() {}
    assert!(clients.iter().all(|client| store.read(*client) == "$-1\r\n"));
    assert_eq!(store.call(clients[0], &["DBSIZE"]), ":56\r\n");
}
