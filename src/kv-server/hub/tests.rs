//! Tests of the notification hub, with a standalone leader and two simulated gates.
//!
//! A gate receives notifications over its link to the leader. A *waiter* is a blocked Redis client,
//! its *ticket* gives its order of arrival, and a *claim* reserves an element for a woken waiter.

mod keyspace;

use bytes::Bytes;
use raft_commands::redis::link::{
    MAX_UPDATE_WEIGHT, Topic, TopicKind, WaitTicket, Waiter, WakeCondition,
};
use raft_model::{BatchBuilder, EntryHeader, EntryKind, Index, LogId, LogTime, Term};
use raft_state::kv::effect::EffectLog;
use raft_state::kv::{
    Command, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel, Machine, MapKind, Operation,
};
use raft_wire::{DecodedFrame, FrameReader, Reply, ReplyBody, TrafficKind};

use super::subscribers::MAX_PATTERN_WEIGHT;
use super::waiters::CLAIM_TIMEOUT;
use super::*;

const GATE_A: ClientId = ClientId(1);
const GATE_B: ClientId = ClientId(2);

/// Opens a link that skips all earlier messages.
const OPEN_FROM_NOW: LinkUpdate = LinkUpdate::Open(Index(u64::MAX));

/// Represents the acknowledgement of an update among the notifications that a gate reads.
const UPDATE_ACK: Option<LinkNotification> = None;

/// A leader that commits each entry immediately.
struct TestLeader {
    hub: NotificationHub,
    clients: Clients,
    state_machine: Machine,
    history: ChangeHistory,
    max_history_bytes: usize,
    now: Time,
    log_time: LogTime,
    unread_replies: BTreeMap<ClientId, Vec<u8>>,
}

impl TestLeader {
    fn new() -> TestLeader {
        let mut leader = TestLeader {
            hub: NotificationHub::default(),
            clients: Clients::default(),
            state_machine: Machine::new(),
            history: ChangeHistory::starting_after(Index::ZERO),
            max_history_bytes: 64 << 20,
            now: Time::ZERO,
            log_time: LogTime(1),
            unread_replies: BTreeMap::new(),
        };
        let mut payload = Vec::new();
        FeatureLevel { level: FEATURE_LEVEL, version: FEATURE_LEVEL_SINCE }.encode(&mut payload);
        leader.apply(EntryKind::FEATURE_LEVEL, &payload);
        leader.clients.connect(GATE_A);
        leader.clients.connect(GATE_B);
        leader
    }

    fn with_links() -> TestLeader {
        let mut leader = TestLeader::new();
        for client in [GATE_A, GATE_B] {
            leader.send_update(client, OPEN_FROM_NOW);
            // The first change ends the restore phase.
            leader.send_changes(client, []);
        }
        leader
    }

    /// Calls `action` on the hub, and then runs event loop iterations until the hub has no more
    /// work.
    fn run_until_idle(&mut self, action: impl FnOnce(&mut NotificationHub, &mut HubContext<'_>)) {
        let context = &mut HubContext {
            now: self.now,
            clients: &mut self.clients,
            state: &self.state_machine.state,
            history: &self.history,
            election_timeout: Duration::from_secs(1),
        };
        action(&mut self.hub, context);
        while self.hub.has_work(self.now) {
            self.hub.tick(context);
            self.hub.process_pending(context);
        }
    }

    fn apply(&mut self, kind: EntryKind, payload: &[u8]) -> Index {
        let id = LogId::new(Term(1), self.history.last_index().next());
        let mut builder = BatchBuilder::default();
        builder.push(EntryHeader { kind, id, time: self.log_time }, payload);
        let batch = builder.take().expect("an entry was pushed");
        self.history
            .apply(
                &mut self.state_machine,
                batch.iter().next().expect("the batch has an entry"),
                &mut bytes::BytesMut::new(),
            )
            .expect("the entry is valid");
        self.history.append_and_evict(&batch, self.max_history_bytes);
        self.run_until_idle(NotificationHub::on_applied);
        id.index
    }

    fn apply_effects(&mut self, effects: &[(&str, Effect<'_>)]) -> Index {
        let mut log = EffectLog::default();
        for (key, effect) in effects {
            log.push(key.as_bytes(), *effect);
        }
        self.apply(EntryKind::COMMAND, &ExecutedCommand::encode(None, &[], &log))
    }

    fn set_fields(&mut self, key: &str, kind: MapKind, fields: &[&str]) -> Index {
        let set_field = |field| (key, Effect::SetField { kind, field, value: b"" });
        let effects: Vec<_> = fields.iter().map(|field| set_field(field.as_bytes())).collect();
        self.apply_effects(&effects)
    }

    fn publish(&mut self, channel: &str, message: &str) -> Index {
        self.apply_effects(&[(channel, Effect::Publish(message.as_bytes()))])
    }

    fn send_update(&mut self, client: ClientId, update: LinkUpdate) {
        let update = LinkUpdate::decode(&update.encode()).expect("an encoded update decodes");
        self.run_until_idle(|hub, context| hub.handle_update(context, (client, 1), update, None));
    }

    fn send_changes(
        &mut self,
        client: ClientId,
        changes: impl IntoIterator<Item = InterestChange>,
    ) {
        self.send_update(client, LinkUpdate::Change(changes.into_iter().collect()));
    }

    /// Reads a gate's replies until no more arrive. Returns the notifications, with an
    /// [`UPDATE_ACK`] for each other reply.
    fn read_replies(&mut self, client: ClientId) -> Vec<Option<LinkNotification>> {
        let mut received = Vec::new();
        loop {
            while let Some((recipient, replies)) = self.clients.take_replies() {
                self.unread_replies.entry(recipient).or_default().extend(replies);
            }
            let Some(bytes) = self.unread_replies.remove(&client) else { return received };
            let mut reader = FrameReader::after_handshake(TrafficKind::Replies);
            let mut remaining = &bytes[..];
            while !remaining.is_empty() || reader.pending_bytes() > 0 {
                reader.fill(&mut remaining, usize::MAX).expect("reading from a slice can't fail");
                let Some(frame) = reader.next_frame().expect("the frame is valid") else {
                    continue;
                };
                match frame.decode().expect("the frame decodes") {
                    DecodedFrame::Reply(Reply {
                        body: ReplyBody::Events { events, .. }, ..
                    }) => {
                        let notifications = LinkNotification::decode_all(&events)
                            .expect("the notifications decode");
                        received.extend(notifications.into_iter().map(Some));
                    }
                    _ => received.push(UPDATE_ACK),
                }
            }
            self.clients.on_sent(self.now, client, bytes.len());
            self.run_until_idle(|hub, _| hub.resume_client(client));
        }
    }

    fn read_notifications(&mut self, client: ClientId) -> Vec<LinkNotification> {
        self.read_replies(client).into_iter().flatten().collect()
    }
}

fn ticket(id: u32) -> WaitTicket {
    WaitTicket(Index(1), id)
}

fn wait(
    ticket_id: u32,
    condition: WakeCondition,
    attempt_index: Index,
    keys: &[&'static str],
) -> InterestChange {
    let keys = keys.iter().map(|key| Bytes::from(*key)).collect();
    InterestChange::Wait(Waiter { ticket: ticket(ticket_id), condition, attempt_index, keys })
}

/// Registers a client that is blocked on the key `list`. Its command also names an absent key, and
/// names `list` twice.
fn blpop(ticket_id: u32) -> InterestChange {
    wait(ticket_id, WakeCondition::List, Index(1), &["other", "list", "list"])
}

fn wake(ticket_id: u32) -> LinkNotification {
    LinkNotification::Wake(ticket(ticket_id))
}

fn subscribe(kind: TopicKind, name: impl Into<Bytes>) -> InterestChange {
    InterestChange::Subscribers(Topic { kind, name: name.into() }, 1)
}

fn message(channel: &'static str, message: impl Into<Bytes>) -> LinkNotification {
    LinkNotification::Message(channel.into(), message.into())
}

#[test]
fn expired_list_awaiting_deletion_wakes_no_waiter() {
    let mut leader = TestLeader::with_links();
    leader.set_fields("list", MapKind::List, &["a"]);
    // So many keys expire at once that one entry can't delete them all.
    let other_keys: Vec<String> = (0..5000).map(|i| i.to_string()).collect();
    let expire_now = Effect::SetExpiry(Some(LogTime(1)));
    let mut effects = Vec::new();
    for key in &other_keys {
        effects.push((&key[..], Effect::Put(b"")));
        effects.push((key, expire_now));
    }
    effects.push(("list", expire_now));
    leader.apply_effects(&effects);
    assert!(leader.state_machine.get(b"list").is_some());
    leader.send_changes(GATE_A, [blpop(1)]);
    assert_eq!(leader.read_notifications(GATE_A), []);
}

#[test]
fn each_element_wakes_the_earliest_waiter_across_links() {
    let mut leader = TestLeader::with_links();
    leader.send_changes(GATE_A, [blpop(3), blpop(2)]);
    leader.send_changes(
        GATE_B,
        [blpop(4), blpop(1), wait(5, WakeCondition::SortedSet, Index(1), &["list", "set"])],
    );
    leader.set_fields("list", MapKind::List, &["a", "b"]);
    assert_eq!(
        (leader.read_notifications(GATE_A), leader.read_notifications(GATE_B)),
        (vec![wake(2)], vec![wake(1)])
    );
    leader.send_changes(GATE_B, [wait(6, WakeCondition::SortedSet, Index(1), &["set"])]);
    // A sorted set stores one element as two fields.
    leader.set_fields("set", MapKind::SortedSet, &["member", "its score"]);
    assert_eq!(
        (leader.read_notifications(GATE_A), leader.read_notifications(GATE_B)),
        (vec![], vec![wake(5)])
    );
}

#[test]
fn claim_passes_to_next_waiter_on_release_timeout_or_link_close() {
    let mut leader = TestLeader::with_links();
    leader.set_fields("list", MapKind::List, &["a"]);
    leader.send_changes(GATE_A, [blpop(1), blpop(2), blpop(3), blpop(6)]);
    leader.send_changes(GATE_B, [blpop(4), blpop(5)]);
    assert_eq!(leader.hub.waiters.demand_by_key.get(b"list"), 6);
    assert_eq!(leader.read_notifications(GATE_A), [wake(1)]);

    // The gate reports that its client is no longer waiting.
    leader.send_changes(GATE_A, [InterestChange::CancelWait(ticket(1))]);
    assert_eq!(leader.read_notifications(GATE_A), [wake(2)]);

    // The gate stays silent, so its next client is woken without a claim.
    leader.now = leader.now + CLAIM_TIMEOUT;
    leader.run_until_idle(|_, _| {});
    assert_eq!(
        (leader.read_notifications(GATE_A), leader.read_notifications(GATE_B)),
        (vec![wake(3)], vec![wake(4)])
    );

    // Gate A responds again, and gate B, which holds the claim, disconnects.
    leader.send_changes(GATE_A, []);
    leader.run_until_idle(|hub, context| {
        hub.close_link(GATE_B, context.clients, &RequestError::Stopping)
    });
    assert_eq!(leader.read_notifications(GATE_A), [wake(6)]);

    leader.send_changes(GATE_A, [InterestChange::CancelWait(ticket(6))]);
    assert_eq!(leader.hub.waiters.demand_by_key.get(b"list"), 0);
    let NotificationHub { waiters, closed_links, .. } = &leader.hub;
    assert!(waiters.is_empty() && waiters.weight() == 0 && closed_links.is_empty());
    assert_eq!(waiters.deadline(), None);
}

#[test]
fn stream_wakes_all_readers_that_may_have_missed_its_last_change() {
    let mut leader = TestLeader::with_links();
    let write_index = leader.set_fields("stream", MapKind::Stream, &["a"]);
    let later_index = leader.apply_effects(&[]);
    let xread = |ticket_id, condition, attempt_index| {
        wait(ticket_id, condition, attempt_index, &["stream"])
    };
    let plain_reader = WakeCondition::Stream;
    let group_reader = WakeCondition::Group;
    leader.send_changes(
        GATE_A,
        [
            xread(1, plain_reader, later_index),
            xread(2, plain_reader, write_index),
            xread(3, group_reader, later_index),
        ],
    );
    assert_eq!(leader.read_notifications(GATE_A), [wake(2)]);
    leader.set_fields("stream", MapKind::Stream, &["b"]);
    assert_eq!(leader.read_notifications(GATE_A), [wake(3), wake(1)]);

    let later_index = leader.apply_effects(&[]);
    leader.send_changes(
        GATE_A,
        [xread(1, plain_reader, later_index), xread(3, group_reader, later_index)],
    );
    let mut delete = Vec::new();
    let operation = Operation::Delete { key: b"stream" };
    Command::Change { session: None, operation }.encode(&mut delete);
    leader.apply(EntryKind::COMMAND, &delete);
    leader.send_changes(GATE_B, [xread(4, group_reader, later_index)]);
    assert_eq!(
        (leader.read_notifications(GATE_A), leader.read_notifications(GATE_B)),
        (vec![wake(3)], vec![wake(4)])
    );
}

#[test]
fn message_is_sent_once_if_a_channel_or_pattern_prefix_matches() {
    let mut leader = TestLeader::with_links();
    leader.publish("news", "too early");
    let patterns =
        ["a*", "ab?", "abz*", "new[s]"].map(|pattern| subscribe(TopicKind::Pattern, pattern));
    leader
        .send_changes(GATE_A, patterns.into_iter().chain([subscribe(TopicKind::Channel, "news")]));
    leader.send_changes(GATE_B, [subscribe(TopicKind::Shard, "news")]);
    for channel in ["news", "b", "ac", ""] {
        leader.publish(channel, "m");
    }
    assert_eq!(leader.read_notifications(GATE_A), [message("news", "m"), message("ac", "m")]);
    assert_eq!(leader.read_notifications(GATE_B), []);
}

#[test]
fn link_resumes_at_its_cursor_or_is_notified_of_a_gap() {
    let mut leader = TestLeader::new();
    let resume_index = leader.publish("c", "1");
    leader.publish("c", "2");
    let restore = LinkUpdate::Restore(vec![subscribe(TopicKind::Channel, "c")]);
    leader.send_update(GATE_A, LinkUpdate::Open(resume_index));
    leader.publish("c", "3");
    leader.send_update(GATE_A, restore.clone());
    leader.publish("d", "before its subscription");
    leader.send_changes(GATE_A, [subscribe(TopicKind::Channel, "d")]);
    leader.publish("d", "4");
    let expected = [
        UPDATE_ACK,
        UPDATE_ACK,
        Some(message("c", "2")),
        Some(message("c", "3")),
        UPDATE_ACK,
        Some(message("d", "4")),
    ];
    assert_eq!(leader.read_replies(GATE_A), expected);

    // Evict the entries that gate B needs.
    leader.max_history_bytes = 0;
    leader.publish("c", "5");
    leader.send_update(GATE_B, LinkUpdate::Open(resume_index));
    leader.send_update(GATE_B, restore);
    leader.send_changes(GATE_B, []);
    assert_eq!(
        (leader.read_notifications(GATE_A), leader.read_notifications(GATE_B)),
        (vec![message("c", "5")], vec![LinkNotification::Gap])
    );
}

#[test]
fn messages_for_a_slow_gate_wait_in_the_history() {
    let mut leader = TestLeader::with_links();
    leader.send_changes(GATE_A, [subscribe(TopicKind::Channel, "c")]);
    let payloads: Vec<String> = (0..40).map(|i| i.to_string().repeat(50_000)).collect();
    for payload in &payloads {
        leader.publish("c", payload);
    }
    assert!(
        leader.clients.can_accept_requests(GATE_A),
        "less than 1 MiB should be buffered for the gate"
    );
    assert!(
        leader
            .read_notifications(GATE_A)
            .into_iter()
            .eq(payloads.into_iter().map(|payload| message("c", payload)))
    );
}

#[test]
fn patterns_over_the_limit_are_rejected_until_others_are_removed() {
    let mut leader = TestLeader::with_links();
    // The weight of a pattern of 3904 bytes.
    const PATTERN_WEIGHT: usize = 4096;
    let pattern = |i: usize| subscribe(TopicKind::Pattern, format!("{i:3904}"));
    let patterns_per_update = MAX_UPDATE_WEIGHT / PATTERN_WEIGHT;
    for first in (0..MAX_PATTERN_WEIGHT / PATTERN_WEIGHT).step_by(patterns_per_update) {
        leader.send_changes(GATE_A, (first..first + patterns_per_update).map(pattern));
    }
    assert_eq!(leader.read_notifications(GATE_A), []);
    leader.send_changes(GATE_B, [pattern(0)]);
    assert!(matches!(
        leader.read_notifications(GATE_B)[..],
        [LinkNotification::TopicRejected(_, LinkRejection::Full)]
    ));
    leader.run_until_idle(|hub, context| {
        hub.close_link(GATE_A, context.clients, &RequestError::Stopping)
    });
    leader.send_changes(GATE_B, [pattern(0)]);
    assert_eq!(leader.read_notifications(GATE_B), []);
    assert_eq!(leader.hub.subscribers.total_weight, PATTERN_WEIGHT);

    let oversized_update = LinkUpdate::Change((0..=patterns_per_update).map(pattern).collect());
    assert!(LinkUpdate::decode(&oversized_update.encode()).is_err());
}

#[test]
fn patterns_that_are_slow_to_match_reach_the_limit_sooner() {
    let mut leader = TestLeader::with_links();
    let pattern = |i: usize| subscribe(TopicKind::Pattern, format!("*{i:256}"));
    // 125 of these patterns reach the limit, so only the last one is rejected.
    leader.send_changes(GATE_A, (0..126).map(pattern));
    assert!(matches!(
        leader.read_notifications(GATE_A)[..],
        [LinkNotification::TopicRejected(_, LinkRejection::Full)]
    ));
}

#[test]
fn waiters_bypass_the_message_backlog_but_subscriptions_stay_in_order() {
    let mut leader = TestLeader::with_links();
    leader.send_changes(GATE_A, [subscribe(TopicKind::Channel, "c")]);
    leader.set_fields("list", MapKind::List, &["a"]);
    leader.read_replies(GATE_A);
    let flood = |leader: &mut TestLeader| {
        for _ in 0..40 {
            leader.publish("c", &"m".repeat(50_000));
        }
    };
    flood(&mut leader);
    leader.send_changes(GATE_A, [blpop(1)]);
    leader.send_changes(GATE_A, [subscribe(TopicKind::Channel, "d")]);
    flood(&mut leader);
    // Collect the replies that aren't messages, each with the number of messages that preceded it.
    let mut other_replies = Vec::new();
    let mut message_count = 0;
    for reply in leader.read_replies(GATE_A) {
        match reply {
            Some(LinkNotification::Message(..)) => message_count += 1,
            other => other_replies.push((other, message_count)),
        }
    }
    let (_, messages_before_wake) = other_replies[0];
    assert!(
        messages_before_wake < 40 && message_count == 80,
        "{messages_before_wake} of {message_count}"
    );
    assert_eq!(
        other_replies,
        [
            (UPDATE_ACK, messages_before_wake),
            (Some(wake(1)), messages_before_wake),
            (UPDATE_ACK, 40)
        ]
    );
}
