//! Tests of the limits on the memory and time that one client can take from other clients.

use super::differential::RedisServer;
use super::*;
use crate::redis::gate::clients::InputBacklog;

/// The length of the longest value that the test's gate accepts.
const MAX_VALUE_LEN: usize = 1 << 20;

/// The length of the reply to `GET` of such a value.
const VALUE_REPLY_LEN: usize = "$1048576\r\n".len() + MAX_VALUE_LEN + "\r\n".len();

/// A harness with a maximum-size value at key `k`.
fn harness_with_large_value() -> (Harness, ClientId) {
    let (mut harness, client) = Harness::with_client();
    assert_eq!(harness.call(client, &["SET", "k", &"v".repeat(MAX_VALUE_LEN)]), "+OK\r\n");
    (harness, client)
}

fn repeat_request(args: &[&str], count: usize) -> Vec<u8> {
    encode_request(args).repeat(count)
}

#[test]
fn replies_stay_ordered_when_batch_executes_in_parts() {
    let (mut harness, client) = harness_with_large_value();
    let commands = [
        repeat_request(&["GET", "k"], 5),
        encode_request(&["PING"]),
        encode_request(&["GET", "none"]),
    ]
    .concat();
    let replies = harness.send(client, &commands);
    assert!(replies.ends_with("v\r\n+PONG\r\n$-1\r\n"));
    assert_eq!(replies.len(), 5 * VALUE_REPLY_LEN + "+PONG\r\n".len() + "$-1\r\n".len());
}

#[test]
fn unread_output_is_capped_at_32_mib() {
    // The commands after a script go into the same log entry.
    for first_request in [encode_request(&["PING"]), encode_request(&["EVAL", "return 1", "0"])] {
        let (mut harness, client) = harness_with_large_value();
        harness.feed(client, &[first_request, repeat_request(&["GET", "k"], 100)].concat());
        let mut received_bytes = 0;
        while received_bytes < 100 * VALUE_REPLY_LEN {
            while harness.step() {}
            let output = &mut harness.gate.clients[client.slot].output;
            assert!(!output.is_empty(), "{received_bytes} bytes were sent");
            assert!(
                output.len() < (32 << 20) + 2 * MAX_VALUE_LEN,
                "{} bytes at once",
                output.len()
            );
            received_bytes += output.split().len();
            harness.gate.serve(client.slot, harness.now);
        }
        while harness.step() {}
        assert!(harness.gate.clients[client.slot].is_drained());
    }
}

#[test]
fn large_reads_do_not_starve_other_clients() {
    let (mut harness, client) = harness_with_large_value();
    let other = harness.connect();
    harness.feed(client, &repeat_request(&["GET", "k"], 10));
    assert!(harness.step());
    harness.feed(other, &encode_request(&["GET", "none"]));
    assert!(harness.step() && harness.step());
    assert_eq!(harness.take_output(other), "$-1\r\n");
    assert!(harness.gate.clients[client.slot].output.len() < 3 * VALUE_REPLY_LEN);
    while harness.step() {}
    assert_eq!(harness.gate.clients[client.slot].output.len(), 10 * VALUE_REPLY_LEN);
}

#[test]
fn largest_client_is_evicted_when_over_budget() {
    let mut harness = Harness::new();
    harness.gate.clients.set_memory_budget(100_000);
    let clients: Vec<ClientId> = (0..4).map(|_| harness.connect()).collect();
    let mut evictions = Vec::new();
    for (client, length) in clients.iter().zip([20_000, 40_000, 15_000, 30_000]) {
        // The rest of the argument never comes.
        harness.feed(*client, format!("*1\r\n$60000\r\n{}", "x".repeat(length)).as_bytes());
        evictions.push(harness.gate.clients.update_memory_usage(client.slot));
    }
    assert_eq!(evictions, [None, None, None, Some(clients[1].slot)]);
    harness.gate.disconnect(clients[1].slot);
    assert_eq!(harness.gate.clients.update_memory_usage(clients[0].slot), None);
    // A large response triggers an eviction before it is copied.
    assert_eq!(harness.gate.clients.client_to_evict(40_000), Some(clients[3].slot));
    harness.gate.clients.set_memory_budget(200_000);
    assert_eq!(
        harness.gate.clients.client_to_evict(1 << 30),
        None,
        "a huge response must not evict clients"
    );
    for index in [0, 2, 3] {
        harness.gate.disconnect(clients[index].slot);
    }
    assert_eq!(harness.gate.clients.client_memory(), 0);
}

#[test]
fn request_memory_counts_until_reply() {
    let (mut harness, client) = Harness::with_client();
    let memory_usage = |harness: &mut Harness| {
        harness.gate.clients.update_memory_usage(client.slot);
        harness.gate.clients.client_memory()
    };
    harness.feed(client, &encode_request(&["SET", "k", &"v".repeat(MAX_VALUE_LEN)]));
    assert!(memory_usage(&mut harness) >= MAX_VALUE_LEN);
    while harness.step() {}
    assert!(memory_usage(&mut harness) < 100);
    harness.feed(
        client,
        &[encode_request(&["MULTI"]), encode_request(&["SET", "k", &"v".repeat(MAX_VALUE_LEN)])]
            .concat(),
    );
    assert!(memory_usage(&mut harness) >= MAX_VALUE_LEN);
    harness.feed(client, &encode_request(&["DISCARD"]));
    assert!(memory_usage(&mut harness) < 100);
}

#[test]
fn disconnect_drops_unsent_batch_unless_shared() {
    let mut harness = Harness::new();
    let (client, other) = (harness.connect(), harness.connect());
    harness.feed(client, &encode_request(&["INCR", "n"]));
    harness.feed(client, &encode_request(&["INCR", "n"]));
    harness.gate.disconnect(client.slot);
    assert!(harness.next_work().is_none());
    let client = harness.connect();
    harness.feed(client, &encode_request(&["GET", "n"]));
    harness.feed(other, &encode_request(&["GET", "n"]));
    harness.gate.disconnect(client.slot);
    while harness.step() {}
    assert_eq!(harness.take_output(other), "$-1\r\n");
}

#[test]
fn requests_per_iteration_are_capped() {
    let (mut harness, client) = Harness::with_client();
    let mut replies_per_iteration = Vec::new();
    let mut commands = repeat_request(&["PING"], 2500);
    while harness.gate.clients[client.slot].backlog != InputBacklog::Empty
        || replies_per_iteration.is_empty()
    {
        harness.serve_once(client, &std::mem::take(&mut commands));
        replies_per_iteration.push(harness.take_output(client).len() / "+PONG\r\n".len());
    }
    assert_eq!(replies_per_iteration, [1024, 1024, 452]);
}

#[test]
fn large_replies_make_client_yield_early() {
    let (mut harness, client) = Harness::with_client();
    harness.serve_once(client, &repeat_request(&["COMMAND"], 1000));
    let client = &harness.gate.clients[client.slot];
    assert_eq!(client.backlog, InputBacklog::Yielded);
    assert!((1 << 20..2 << 20).contains(&client.output.len()), "{}", client.output.len());
}

#[test]
fn unsent_commands_fail_at_timeout() {
    let mut harness = Harness::new();
    let clients = ["KEYS *", "GET k", "INCR n", "RAFT.ONCE s 1 INCR n"].map(|command| {
        let client = harness.connect();
        harness.feed(client, &encode_pipeline(command));
        client
    });
    // The first deadline only ends the wait for more commands.
    harness.advance_time(Duration::from_secs(1));
    assert_eq!(harness.gate.next_deadline(), Some(harness.now.time + Duration::from_secs(2)));
    harness.advance_time(Duration::from_secs(2));
    for client in clients {
        let reply = harness.take_output(client);
        assert!(reply.starts_with("-LOADING "), "{reply:?}");
    }
    assert_eq!(harness.gate.next_deadline(), None);
}

#[test]
fn rejections_name_their_cause() {
    let (mut harness, client) = Harness::with_client();
    let time_out = |harness: &mut Harness, pipeline| {
        harness.feed(client, &encode_pipeline(pipeline));
        harness.advance_time(Duration::from_secs(3));
        harness.serve_woken();
        harness.read_replies(client)
    };
    assert!(time_out(&mut harness, "INCR n").starts_with("-LOADING the cluster isn't ready"));
    harness.gate.env.health().record_success();
    assert!(time_out(&mut harness, "INCR n").starts_with("-LOADING the cluster is overloaded"));
    // The last command is deferred until the others have their replies.
    let replies = time_out(&mut harness, "INCR n; RAFT.ONCE s 1 INCR n; KEYS *");
    assert!(replies.contains(" an earlier command of the pipeline failed"), "{replies}");
    assert!(!replies.contains("isn't ready"), "{replies}");
}

#[test]
fn pipeline_waits_only_once_for_leader() {
    let (mut harness, client) = Harness::with_client();
    harness.feed(client, &encode_pipeline("GET n; INCR n; MULTI; INCR n; EXEC").repeat(5));
    harness.advance_time(Duration::from_secs(3));
    harness.serve_woken();
    let replies = harness.read_replies(client);
    let error_count = replies.matches("-LOADING").count() + replies.matches("-NOTREADY").count();
    assert_eq!((error_count, replies.matches("+QUEUED").count()), (15, 5), "{replies}");
    assert_eq!(harness.call(client, &["INCR", "n"]), ":1\r\n");
}

#[test]
#[ignore = "needs redis-server"]
fn protocol_errors_close_connection_and_match_redis() {
    let redis = RedisServer::start();
    let long_number = "1".repeat(70_000);
    for malformed in [
        "*x\r\n",
        "*2147483648\r\n",
        "*1\r\n$x\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n$536870913\r\n",
        "*1\r\nPING\r\n",
        "*1\r\n\r\n",
        "GET \"k\r\n",
        &format!("GET {long_number}"),
        &format!("*{long_number}"),
        &format!("*1\r\n${long_number}"),
    ] {
        let (mut harness, client) = Harness::with_client();
        // The earlier request gets its reply first.
        let bytes = [b"PING\r\n", malformed.as_bytes()].concat();
        let reply = harness.send(client, &bytes);
        assert!(harness.gate.clients[client.slot].is_closing);
        assert_eq!(
            reply.as_bytes(),
            redis.send(&bytes),
            "{:?}",
            &malformed[..malformed.len().min(30)]
        );
    }
}

#[test]
fn error_reply_follows_earlier_replies() {
    let (mut harness, client) = Harness::with_client();
    let reply = harness.send(client, b"INCR n\nGET\nHELLO 3\n*x\r\n");
    assert!(reply.starts_with(":1\r\n-ERR wrong number"), "{reply}");
    assert!(reply.ends_with("-ERR Protocol error: invalid multibulk length\r\n"), "{reply}");
    let reply = harness.send(client, b"GET none\nHELLO 2\nGET none\n");
    assert!(reply.starts_with("_\r\n*14\r\n") && reply.ends_with("$-1\r\n"), "{reply}");
}

#[test]
fn output_limit_shrinks_under_memory_pressure() {
    let (mut harness, client) = harness_with_large_value();
    harness.gate.clients.set_memory_budget(8 * MAX_VALUE_LEN);
    let other = harness.connect();
    // The rest of the argument never comes.
    harness.feed(
        other,
        [&b"*1\r\n$9000000\r\n"[..], &b"x".repeat(5 * MAX_VALUE_LEN)].concat().as_slice(),
    );
    assert_eq!(harness.gate.clients.update_memory_usage(other.slot), None);
    harness.feed(client, &repeat_request(&["GET", "k"], 5));
    while harness.step() {}
    assert_eq!(harness.gate.clients[client.slot].output.len(), VALUE_REPLY_LEN);
    assert!(!harness.gate.clients.has_ready_requests(client.slot));
    harness.gate.disconnect(other.slot);
    assert!(harness.gate.clients.has_ready_requests(client.slot));
    harness.gate.serve(client.slot, harness.now);
    while harness.step() {}
    assert_eq!(harness.gate.clients[client.slot].output.len(), 5 * VALUE_REPLY_LEN);
}

#[test]
fn slow_pipeline_does_not_delay_other_clients_in_batch() {
    let mut harness = Harness::new();
    let (slow, other) = (harness.connect(), harness.connect());
    harness.feed(slow, &encode_pipeline("RPUSH l a; PING").repeat(5));
    harness.feed(other, &encode_pipeline("RPUSH l b; PING; LLEN l"));
    harness.max_calls_per_batch = 1;
    assert!(harness.step() && harness.step());
    assert_eq!(harness.take_output(other), ":2\r\n+PONG\r\n");
    assert_eq!(harness.run_and_read(other), ":3\r\n");
    assert!(harness.read_replies(slow).ends_with(":5\r\n+PONG\r\n:6\r\n+PONG\r\n"));
}

#[test]
fn resent_calls_get_fresh_timeout_and_stay_ordered() {
    let (mut harness, client) = Harness::with_client();
    harness.max_calls_per_batch = 1;
    harness.feed(client, &encode_pipeline("RPUSH l a; RPUSH l b; RPUSH l c"));
    for _ in 0..3 {
        harness.advance_time(harness.gate.timeout() * 2 / 3);
        assert!(harness.step());
        harness.feed(client, &encode_pipeline("LLEN l"));
    }
    assert_eq!(harness.run_and_read(client), ":1\r\n:2\r\n:3\r\n:3\r\n:3\r\n:3\r\n");
}

#[test]
fn calls_not_reached_in_time_are_rejected() {
    let mut harness = Harness::new();
    harness.max_calls_per_batch = 1;
    let clients = [(); 4].map(|()| harness.connect());
    clients
        .iter()
        .for_each(|client| harness.feed(*client, &encode_pipeline("RPUSH l a; PING; RPUSH l b")));
    // Two calls use 90 % of the timeout, which leaves too little for the other two clients.
    for _ in 0..2 {
        harness.advance_time(harness.gate.timeout() * 9 / 20);
        assert!(harness.step());
    }
    for late_client in &clients[2..] {
        let replies = harness.take_output(*late_client);
        let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(codes, ["-NOTREADY", "+PONG", "-NOTREADY"]);
    }
    assert_eq!(harness.run_and_read(clients[0]), ":1\r\n+PONG\r\n:3\r\n");
    assert_eq!(harness.run_and_read(clients[1]), ":2\r\n+PONG\r\n:4\r\n");
}

#[test]
fn batch_is_capped_at_1024_commands_and_256_kib() {
    for (value_len, request_count, expected_batch_len) in
        [(1, 1500, 1024), (100 << 10, 5, 2), (MAX_VALUE_LEN, 2, 1)]
    {
        let (mut harness, client) = Harness::with_client();
        harness
            .feed(client, &repeat_request(&["RPUSH", "l", &"v".repeat(value_len)], request_count));
        let Some(WorkItem::Batch(batch)) = harness.next_work() else { panic!("expected a batch") };
        assert_eq!(batch.command_count(), expected_batch_len);
    }
}

#[test]
fn replies_stay_ordered_when_rejected_writes_are_resent() {
    let mut harness = Harness::new();
    let (client, other) = (harness.connect(), harness.connect());
    harness.feed(client, &encode_request(&["SET", "a", "1"]));
    harness.feed(other, &encode_request(&["INCR", "b"]));
    let work = harness.next_work().unwrap();
    harness.gate.handle_response(work, Err(memory_full_error()), harness.now);
    harness.feed(other, &encode_request(&["PING"]));
    assert_eq!(harness.run_and_read(other), ":1\r\n+PONG\r\n");
}

#[test]
fn rejected_batch_is_resent_once_and_rejected_client_is_isolated() {
    let (mut harness, cache_client) = Harness::with_client();
    let worker = harness.connect();
    check_replies(&mut harness, worker, &[("SELECT 2; SET old 1", "+OK +OK")]);
    harness.node.env.size_limits.max_bytes = 0;
    let rejections = format!("-{}\r\n", raft_commands::redis::MEMORY_FULL).repeat(25);
    harness.feed(cache_client, &repeat_request(&["SET", "new", "1"], 25));
    harness.feed(worker, &encode_pipeline("SET lock me NX PX 9000; ECHO a; DEL old lock"));
    let work = harness.next_work().unwrap();
    harness.gate.handle_response(work, Err(memory_full_error()), harness.now);
    assert_eq!(harness.run_batches(), [BatchKind::Executed]);
    assert_eq!(harness.read_replies(cache_client), rejections);
    assert_eq!(harness.read_replies(worker), "+OK\r\n$1\r\na\r\n:2\r\n");

    check_replies(&mut harness, cache_client, &[("GET new", "$-1")]);
    harness.feed(cache_client, &repeat_request(&["SET", "new", "1"], 25));
    harness.feed(worker, &encode_pipeline("DEL lock"));
    assert_eq!(harness.run_batches(), [BatchKind::Executed, BatchKind::Direct]);
    assert_eq!(harness.read_replies(cache_client), rejections);
}

#[test]
fn flush_runs_in_steps_and_reports_partial_failure() {
    let (mut harness, client) = Harness::with_client();
    let pairs: Vec<String> = (0..2 * 9000).map(|number| number.to_string()).collect();
    assert_eq!(harness.call(client, &concat_args(&["MSET"], &pairs)), "+OK\r\n");
    harness.feed(client, &encode_request(&["FLUSHALL"]));
    assert!(harness.step());
    harness.advance_time(harness.gate.timeout());
    assert!(harness.read_replies(client).starts_with("-UNKNOWN some of the keys were deleted"));
    // The only step has deleted 4,096 of the 9,000 keys.
    check_replies(&mut harness, client, &[("DBSIZE", ":4904"), ("FLUSHDB; DBSIZE", "+OK :0")]);
}

#[test]
fn large_exec_reply_interleaves_local_replies() {
    let (mut harness, client) = harness_with_large_value();
    let replies = harness.send(
        client,
        &encode_pipeline("MULTI; MGET k none; CLIENT GETNAME; SELECT 1; EXEC; GET k"),
    );
    let values = format!("*2\r\n$1048576\r\n{}\r\n$-1\r\n", "v".repeat(MAX_VALUE_LEN));
    assert!(replies.ends_with(&format!("+QUEUED\r\n*3\r\n{values}$-1\r\n+OK\r\n$-1\r\n")));
}
