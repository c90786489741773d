//! Tests of many clients that are blocked in `XREADGROUP`, with a model of the leader's waiters.

use raft_commands::redis::link::{InterestChange, LinkNotification, WaitTicket};
use raft_model::Index;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const GROUPS: [&str; 2] = ["g", "h"];

struct Pool {
    harness: Harness,
    producer: ClientId,
    /// The attempt index of each waiter that the leader knows.
    waiters: BTreeMap<WaitTicket, Index>,
    wake_count: usize,
    round_count: usize,
}

impl Pool {
    fn new() -> Pool {
        let (mut harness, producer) = Harness::with_client();
        let setup = "XGROUP CREATE k g $ MKSTREAM; XGROUP CREATE k h $";
        check_replies(&mut harness, producer, &[(setup, "+OK +OK")]);
        harness.gate.on_link_opened(UserId::GATE);
        Pool { harness, producer, waiters: BTreeMap::new(), wake_count: 0, round_count: 0 }
    }

    /// Starts a read on a new connection.
    fn add_consumer(&mut self, group: &str, timeout_ms: u64) -> ClientId {
        let client = self.harness.connect();
        let name = client.slot;
        let read =
            format!("XREADGROUP COUNT 1 BLOCK {timeout_ms} GROUP {group} {name} STREAMS k >");
        self.harness.feed(client, &encode_pipeline(&read));
        client
    }

    /// Returns a pool with blocked consumers of one group, and resets its counts.
    fn with_consumers(count: usize) -> (Pool, Vec<ClientId>) {
        let mut pool = Pool::new();
        let consumers = (0..count).map(|_| pool.add_consumer("g", 0)).collect();
        pool.settle();
        (Pool { wake_count: 0, round_count: 0, ..pool }, consumers)
    }

    fn add_entries(&mut self, count: usize) {
        self.harness.send(self.producer, &encode_pipeline("XADD k * f job").repeat(count));
    }

    /// Wakes the waiters that may have missed a change, and returns whether there were any.
    fn wake(&mut self) -> bool {
        for change in self.harness.ack_updates() {
            match change {
                InterestChange::Wait(waiter) => {
                    self.waiters.insert(waiter.ticket, waiter.attempt_index)
                }
                InterestChange::CancelWait(ticket) => self.waiters.remove(&ticket),
                InterestChange::Subscribers(..) => panic!("nobody has subscribed"),
            };
        }
        let stream = self.harness.node.machine.state.live_view().store.get_typed(b"k");
        let written_at = stream.map_or(Index(u64::MAX), |(_, index)| index);
        let (woken, waiting): (BTreeMap<_, _>, _) =
            self.waiters.iter().partition(|(_, attempt_index)| **attempt_index <= written_at);
        self.waiters = waiting;
        self.wake_count += woken.len();
        self.harness.notify(woken.keys().copied().map(LinkNotification::Wake));
        !woken.is_empty()
    }

    fn settle(&mut self) {
        loop {
            while self.harness.step() {}
            if !self.wake() {
                return;
            }
            self.round_count += 1;
        }
    }

    fn count_replies(&mut self, consumers: &[ClientId], text: &str) -> usize {
        consumers.iter().filter(|client| self.harness.read_replies(**client).contains(text)).count()
    }

    fn is_blocked(&self, client: ClientId) -> bool {
        self.harness.gate.clients[client.slot].blocked.is_some()
    }
}

#[test]
fn entry_goes_to_the_oldest_consumer_and_wakes_at_most_three() {
    let (mut pool, consumers) = Pool::with_consumers(200);
    for (position, consumer) in consumers.iter().enumerate() {
        pool.add_entries(1);
        pool.settle();
        assert!(pool.harness.read_replies(*consumer).contains("job"), "{position}");
    }
    assert!(pool.wake_count <= 3 * consumers.len(), "{}", pool.wake_count);
}

#[test]
fn burst_reaches_all_consumers_in_few_rounds() {
    let (mut pool, consumers) = Pool::with_consumers(255);
    pool.add_entries(255);
    pool.settle();
    assert_eq!((pool.count_replies(&consumers, "job"), pool.round_count), (255, 8));
}

#[test]
fn all_consumers_learn_that_their_group_is_gone() {
    for command in ["XGROUP DESTROY k g", "DEL k"] {
        let (mut pool, consumers) = Pool::with_consumers(20);
        pool.harness.send(pool.producer, &encode_pipeline(command));
        pool.settle();
        assert_eq!(pool.count_replies(&consumers, "NOGROUP"), 20, "{command}");
    }
}

#[test]
fn readers_are_woken_after_the_log_was_rolled_back() {
    let mut pool = Pool::new();
    for _ in 0..20 {
        check_replies(&mut pool.harness, pool.producer, &[("SET other 1", "+OK")]);
    }
    let mut readers = Vec::from_iter((0..3).map(|_| pool.add_consumer("g", 0)));
    readers.push(pool.harness.connect());
    pool.harness.feed(readers[3], &encode_pipeline("XREAD BLOCK 0 STREAMS k $"));
    pool.settle();
    pool.harness.node = Pool::new().harness.node;
    pool.waiters.clear();
    pool.harness.gate.on_link_lost(UserId::GATE);
    pool.harness.gate.on_link_opened(UserId::GATE);
    pool.add_entries(3);
    pool.settle();
    assert_eq!(pool.count_replies(&readers, "job"), 4);
}

#[test]
fn timeouts_leave_one_consumer_with_the_leader() {
    let mut pool = Pool::new();
    (1..=20).for_each(|seconds| _ = pool.add_consumer("g", 1000 * seconds));
    for _ in 0..20 {
        pool.settle();
        assert_eq!(pool.waiters.len(), 1);
        pool.harness.advance_time(Duration::from_secs(1));
    }
    pool.settle();
    assert!(pool.waiters.is_empty() && !pool.harness.gate.needs_link(UserId::GATE));
}

#[test]
fn consumer_that_does_not_read_holds_up_no_other() {
    let (mut pool, consumers) = Pool::with_consumers(2);
    pool.add_entries(1);
    let max_output_bytes = pool.harness.gate.clients.max_output_bytes();
    pool.harness.gate.clients[consumers[0].slot].output.resize(max_output_bytes, b' ');
    // The attempt is the second call of a batch that ends after its first.
    pool.harness.max_calls_per_batch = 1;
    let other = pool.harness.connect();
    pool.harness.feed(other, &encode_pipeline("XREADGROUP GROUP g c BLOCK 0 STREAMS none >"));
    assert!(pool.wake());
    pool.settle();
    assert!(pool.is_blocked(consumers[0]));
    assert_eq!(pool.count_replies(&consumers[1..], "job"), 1);
}

#[test]
fn no_consumer_stays_blocked_while_its_group_has_an_entry() {
    for seed in 0..300 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut pool = Pool::new();
        let mut consumers: Vec<(ClientId, &str)> = Vec::new();
        for _ in 0..rng.random_range(10..120) {
            let group = GROUPS[rng.random_range(0..GROUPS.len())];
            match rng.random_range(0..14) {
                0..5 => consumers.push((pool.add_consumer(group, rng.random_range(0..5)), group)),
                5 => pool.add_entries(rng.random_range(1..4)),
                6 if !consumers.is_empty() => {
                    let (client, _) = consumers.swap_remove(rng.random_range(0..consumers.len()));
                    pool.harness.gate.disconnect(client.slot);
                }
                7 => pool.harness.advance_time(Duration::from_millis(1)),
                8 => {
                    pool.waiters.clear();
                    pool.harness.gate.on_link_lost(UserId::GATE);
                    pool.harness.gate.on_link_opened(UserId::GATE);
                }
                9..11 => _ = pool.wake(),
                _ => _ = pool.harness.step(),
            }
        }
        pool.settle();
        consumers.retain(|(client, _)| pool.is_blocked(*client));
        for (_, group) in consumers {
            let read = ["XREADGROUP", "GROUP", group, "check", "STREAMS", "k", ">"];
            assert_eq!(pool.harness.call(pool.producer, &read), "*-1\r\n", "seed {seed}");
        }
    }
}
