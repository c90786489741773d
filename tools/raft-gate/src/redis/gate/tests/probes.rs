//! Tests of which attempts of a blocking command are probes (reads), and which go through the log.

use raft_commands::redis::link::{InterestChange, LinkNotification, LinkUpdate};

use super::BatchKind::{Executed, Read};
use super::*;

/// Each command that consumes from `k`, with a command that gives it something.
const POPS: [(&str, &str); 9] = [
    ("BLPOP other k 1", "RPUSH k job"),
    ("BRPOP k 1", "RPUSH k job"),
    ("BLMOVE k taken LEFT LEFT 1", "RPUSH k job"),
    ("BRPOPLPUSH k taken 1", "RPUSH k job"),
    ("BLMPOP 1 1 k LEFT", "RPUSH k job"),
    ("BZPOPMIN k 1", "ZADD k 1 job"),
    ("BZPOPMAX k 1", "ZADD k 1 job"),
    ("BZMPOP 1 1 k MIN", "ZADD k 1 job"),
    ("XREADGROUP GROUP g c BLOCK 1000 STREAMS k >", "XADD k * job 1"),
];

impl Harness {
    /// Sends commands, and returns the kinds of the batches that they cause.
    fn batches_for(&mut self, client: ClientId, commands: &str) -> Vec<BatchKind> {
        self.feed(client, &encode_pipeline(commands));
        self.run_batches()
    }

    /// A harness with a client, and with the consumer group if `pop` needs one.
    fn for_pop(pop: &str) -> (Harness, ClientId) {
        let (mut harness, client) = Harness::with_client();
        if pop.starts_with("XREADGROUP") {
            let setup = "XGROUP CREATE k g $ MKSTREAM; XGROUP CREATECONSUMER k g c";
            check_replies(&mut harness, client, &[(setup, "+OK :1")]);
        }
        (harness, client)
    }

    /// Lets the client's blocking command time out.
    #[track_caller]
    fn assert_timeout(&mut self, client: ClientId) {
        self.assert_replies(client, "");
        self.advance_time(Duration::from_secs(1));
        self.assert_replies(client, "*-1");
    }

    /// Wakes all blocked clients, and returns the kinds of the batches that this causes.
    fn wake_all(&mut self) -> Vec<BatchKind> {
        let tickets = self.open_link();
        self.notify(tickets.into_iter().map(LinkNotification::Wake));
        self.run_batches()
    }
}

#[test]
fn idle_blocking_commands_write_nothing() {
    for pop in POPS.map(|(pop, _)| pop).into_iter().chain(["XREAD BLOCK 1000 STREAMS k $"]) {
        let (mut harness, _) = Harness::for_pop(pop);
        for _ in 0..3 {
            let client = harness.connect();
            assert_eq!(harness.batches_for(client, pop), [Read], "{pop}");
            harness.assert_timeout(client);
            harness.gate.disconnect(client.slot);
        }
        assert!(harness.gate.registries.tickets.is_empty());
    }
}

#[test]
fn queue_is_probed_only_while_it_is_idle() {
    for (pop, push) in POPS {
        let (mut harness, pusher) = Harness::for_pop(pop);
        // A backlog keeps the queue busy, also for new connections and slow workers.
        for expected in [&[Read, Executed][..], &[Executed], &[Executed]] {
            harness.advance_time(Duration::from_secs(1));
            harness.send(pusher, &encode_pipeline(push));
            let worker = harness.connect();
            assert_eq!(harness.batches_for(worker, pop), expected, "{pop}");
            assert!(harness.read_replies(worker).contains("job"), "{pop}");
        }
        // So does a recent delivery, although the queue is empty.
        let workers = [(); 2].map(|()| harness.connect());
        for worker in workers {
            assert_eq!(harness.batches_for(worker, pop), [Executed], "{pop}");
        }
        harness.assert_timeout(workers[0]);
        assert_eq!(harness.batches_for(workers[0], pop), [Read], "{pop}");
    }
}

#[test]
fn busy_queue_does_not_affect_other_keys_or_databases() {
    let (mut harness, client) = Harness::with_client();
    check_replies(&mut harness, client, &[("RPUSH k a; BLPOP k 1", ":1 *2 $1 k $1 a")]);
    assert_eq!(harness.batches_for(client, "BLPOP other 1"), [Read]);
    harness.assert_timeout(client);
    assert_eq!(harness.batches_for(client, "SELECT 1; BLPOP k 1"), [Read]);
}

#[test]
fn woken_client_pops_without_another_probe() {
    let (mut harness, pusher, [worker]) = Harness::with_waiters("BRPOP k 0");
    check_replies(&mut harness, pusher, &[("RPUSH k a", ":1")]);
    assert_eq!(harness.wake_all(), [Executed]);
    harness.assert_replies(worker, "*2 $1 k $1 a");
}

#[test]
fn xread_never_needs_the_log() {
    let (mut harness, pusher, [reader]) = Harness::with_waiters("XREAD BLOCK 0 STREAMS k $");
    check_replies(&mut harness, pusher, &[("XADD k 1-1 f v", "$3 1-1")]);
    assert_eq!(harness.wake_all(), [Read]);
    assert!(harness.read_replies(reader).contains("1-1"));
    assert_eq!(harness.batches_for(reader, "XREAD BLOCK 0 STREAMS k 0"), [Read]);
    assert!(harness.read_replies(reader).contains("1-1"));
}

#[test]
fn idle_group_reader_logs_only_its_seen_time() {
    let pop = "XREADGROUP GROUP g new BLOCK 1000 STREAMS k >";
    let (mut harness, client) = Harness::for_pop(pop);
    for second in 0..21 {
        let expected = if second % 10 == 0 { &[Read, Executed][..] } else { &[Read] };
        assert_eq!(harness.batches_for(client, pop), expected, "{second}");
        // Each consumer's seen time wakes all others.
        assert_eq!(harness.wake_all(), [Read]);
        harness.assert_timeout(client);
    }
}

#[test]
fn probe_does_not_ask_to_be_woken_for_a_write_that_it_has_seen() {
    let (mut harness, client) = Harness::with_client();
    check_replies(&mut harness, client, &[("XADD k 1-1 f v", "$3 1-1")]);
    check_replies(&mut harness, client, &[("XREAD BLOCK 0 STREAMS k $", "")]);
    harness.gate.on_link_opened(UserId::GATE);
    let Some((LinkUpdate::Restore(changes), _)) = harness.gate.poll_link_update(UserId::GATE)
    else {
        panic!("the link must restore its waiters");
    };
    let [InterestChange::Wait(waiter)] = &changes[..] else { panic!("{changes:?}") };
    assert_eq!(waiter.attempt_index.0, harness.node.machine.applied().index.0 + 1);
}

#[test]
fn probe_reports_errors_without_the_log() {
    let mut harness = Harness::with_users();
    let client = harness.connect_as("bot");
    check_replies(&mut harness, client, &[("SET bot/text v", "+OK")]);
    for (command, error) in [
        ("BRPOP bot/none bot/text 1", "-WRONGTYPE"),
        ("BRPOP cat/jobs 1", "-NOPERM"),
        ("BLMOVE bot/none cat/jobs LEFT LEFT 1", "-NOPERM"),
        ("XREADGROUP GROUP g c BLOCK 1 STREAMS bot/none >", "-NOGROUP"),
    ] {
        assert_eq!(harness.batches_for(client, command), [Read], "{command}");
        assert!(harness.read_replies(client).starts_with(error), "{command}");
    }
    check_replies(&mut harness, client, &[("BRPOP bot/none -1", "-ERR timeout is negative")]);
}

#[test]
fn numbered_pop_stays_logged() {
    let (mut harness, client) = Harness::with_client();
    assert_eq!(harness.batches_for(client, "RAFT.ONCE s 1 BRPOP k 1"), [Executed]);
    harness.assert_replies(client, "*-1");
    // A delayed duplicate must not take the job.
    let cases = [("RPUSH k a", ":1"), ("RAFT.ONCE s 1 BRPOP k 1", "*-1"), ("LLEN k", ":1")];
    check_replies(&mut harness, client, &cases);
}

#[test]
fn commands_around_a_probe_keep_their_order() {
    for max_calls in [1, usize::MAX] {
        let (mut harness, worker) = Harness::with_client();
        let reader = harness.connect();
        harness.max_calls_per_batch = max_calls;
        check_replies(&mut harness, worker, &[("RPUSH k a b", ":2")]);
        harness.feed(worker, &encode_pipeline("LLEN k"));
        harness.feed(worker, &encode_pipeline("BLPOP k 1; LLEN k; PING"));
        harness.feed(reader, &encode_pipeline("EXISTS k"));
        harness.assert_replies(worker, ":2 *2 $1 k $1 a :1 +PONG");
        harness.assert_replies(reader, ":1");
    }
}

#[test]
fn nothing_is_popped_for_client_that_leaves_during_its_probe() {
    let (mut harness, pusher) = Harness::with_client();
    check_replies(&mut harness, pusher, &[("RPUSH k a b", ":2")]);
    let [hung_up, closed] = [(); 2].map(|()| harness.connect());
    for client in [hung_up, closed] {
        harness.feed(client, &encode_pipeline("BLPOP k 0"));
    }
    let probes = harness.next_work().unwrap();
    harness.gate.blocking().on_hangup(hung_up.slot);
    harness.gate.disconnect(closed.slot);
    harness.complete(probes);
    assert_eq!(harness.run_batches(), []);
    harness.assert_replies(hung_up, "*-1");
}

#[test]
fn tickets_of_probes_and_logged_attempts_follow_the_order_of_arrival() {
    let mut harness = Harness::new();
    let mut tickets = Vec::new();
    for commands in ["BLPOP k 0", "BLPOP k 0", "LPOP k; BLPOP k 0", "BLPOP k 0"] {
        let client = harness.connect();
        harness.batches_for(client, commands);
        tickets.push(harness.gate.clients[client.slot].waiter().unwrap().ticket);
    }
    assert!(tickets.is_sorted_by(|earlier, later| earlier < later), "{tickets:?}");
}

#[test]
fn tickets_of_different_gates_follow_the_clock_of_the_leader() {
    let (mut busier_gate, _, [_, _, _]) = Harness::with_waiters("BLPOP k 0");
    let (mut other_gate, client) = Harness::with_client();
    other_gate.node.advance_time(Duration::from_millis(1));
    other_gate.batches_for(client, "BLPOP k 0");
    assert!(busier_gate.open_link()[2] < other_gate.open_link()[0]);
}
