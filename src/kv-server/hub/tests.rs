//! Runs the hub with two gates, `A` and `B`, on a leader without a cluster.

mod keys;

use bytes::Bytes;
use raft_commands::redis::link::{Awaited, MAX_UPDATE_WEIGHT, Ticket, Topic, TopicKind, Waiter};
use raft_model::{BatchBuilder, EntryHeader, EntryKind, Index, LogId, LogTime, Term};
use raft_state::kv::effect::EffectLog;
use raft_state::kv::{
    Command, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel, Machine, MapKind, Operation,
};
use raft_wire::{FrameReader, Incoming, Reply, ReplyBody, Traffic};

use super::subscribers::MAX_PATTERN_WEIGHT;
use super::waiters::CLAIM_TIME;
use super::*;

const A: ClientId = ClientId(1);
const B: ClientId = ClientId(2);

/// Opens a link that wants no earlier messages.
const OPEN_FROM_NOW: Update = Update::Open(Index(u64::MAX));

/// Stands for the answer to an update among the notices that a gate reads.
const ANSWER: Option<Notice> = None;

/// A leader that commits each entry at once.
struct Leader {
    hub: Hub,
    clients: Clients,
    machine: Machine,
    history: History,
    history_bytes: usize,
    now: Time,
    log_time: LogTime,
    unread: BTreeMap<ClientId, Vec<u8>>,
}

impl Leader {
    fn new() -> Leader {
        let mut leader = Leader {
            hub: Hub::default(),
            clients: Clients::default(),
            machine: Machine::new(),
            history: History::after(Index::ZERO),
            history_bytes: 64 << 20,
            now: Time::ZERO,
            log_time: LogTime(1),
            unread: BTreeMap::new(),
        };
        let mut level = Vec::new();
        FeatureLevel { level: FEATURE_LEVEL, version: FEATURE_LEVEL_SINCE }.encode(&mut level);
        leader.apply(EntryKind::FEATURE_LEVEL, &level);
        leader.clients.connect(A);
        leader.clients.connect(B);
        leader
    }

    fn with_links() -> Leader {
        let mut leader = Leader::new();
        for client in [A, B] {
            leader.update(client, OPEN_FROM_NOW);
            // The first change ends the restoring.
            leader.change(client, []);
        }
        leader
    }

    /// Lets the hub do something, and then take turns until it is done.
    fn act(&mut self, act: impl FnOnce(&mut Hub, &mut Context<'_>)) {
        let context = &mut Context {
            now: self.now,
            clients: &mut self.clients,
            state: &self.machine.state,
            history: &self.history,
            election_timeout: Duration::from_secs(1),
        };
        act(&mut self.hub, context);
        while self.hub.has_work(self.now) {
            self.hub.tick(context);
            self.hub.work(context);
        }
    }

    fn apply(&mut self, kind: EntryKind, payload: &[u8]) -> Index {
        let id = LogId::new(Term(1), self.history.last().next());
        let mut batch = BatchBuilder::default();
        batch.push(EntryHeader { kind, id, time: self.log_time }, payload);
        let batch = batch.take().expect("it has an entry");
        self.history
            .apply(&mut self.machine, batch.iter().next().expect("it has one"))
            .expect("it is valid");
        self.history.append_and_evict(&batch, self.history_bytes);
        self.act(Hub::applied);
        id.index
    }

    fn execute(&mut self, effects: &[(&str, Effect<'_>)]) -> Index {
        let mut log = EffectLog::default();
        for (key, effect) in effects {
            log.push(key.as_bytes(), *effect);
        }
        self.apply(EntryKind::COMMAND, &Executed::encode(None, &[], &log))
    }

    fn set(&mut self, key: &str, kind: MapKind, fields: &[&str]) -> Index {
        let set_field = |field| (key, Effect::SetField { kind, field, value: b"" });
        let effects: Vec<_> = fields.iter().map(|field| set_field(field.as_bytes())).collect();
        self.execute(&effects)
    }

    fn publish(&mut self, channel: &str, message: &str) -> Index {
        self.execute(&[(channel, Effect::Publish(message.as_bytes()))])
    }

    fn update(&mut self, client: ClientId, update: Update) {
        let update = Update::decode(&update.encode()).expect("it was just encoded");
        self.act(|hub, context| hub.update(context, (client, 1), update, None));
    }

    fn change(&mut self, client: ClientId, changes: impl IntoIterator<Item = Change>) {
        self.update(client, Update::Change(changes.into_iter().collect()));
    }

    /// What a gate reads until nothing more comes: notices, and [`ANSWER`].
    fn read(&mut self, client: ClientId) -> Vec<Option<Notice>> {
        let mut read = Vec::new();
        loop {
            while let Some((to, replies)) = self.clients.take_replies() {
                self.unread.entry(to).or_default().extend(replies);
            }
            let Some(bytes) = self.unread.remove(&client) else { return read };
            let mut reader = FrameReader::after_handshake(Traffic::Replies);
            let mut rest = &bytes[..];
            while !rest.is_empty() || reader.pending_bytes() > 0 {
                reader.fill(&mut rest, usize::MAX).expect("it reads memory");
                let Some(frame) = reader.frame().expect("the frames are whole") else { continue };
                match frame.decode().expect("it is a reply") {
                    Incoming::Reply(Reply { body: ReplyBody::Events { events, .. }, .. }) => {
                        let notices = Notice::decode_all(&events).expect("they are notices");
                        read.extend(notices.into_iter().map(Some));
                    }
                    _ => read.push(ANSWER),
                }
            }
            self.clients.sent(client, bytes.len());
            self.act(|hub, _| hub.resume(client));
        }
    }

    fn notices(&mut self, client: ClientId) -> Vec<Notice> {
        self.read(client).into_iter().flatten().collect()
    }
}

fn ticket(number: u32) -> Ticket {
    Ticket(Index(1), number)
}

fn wait(number: u32, awaited: Awaited, attempt: Index, keys: &[&'static str]) -> Change {
    let keys = keys.iter().map(|key| Bytes::from(*key)).collect();
    Change::Wait(Waiter { ticket: ticket(number), awaited, attempt, keys })
}

/// A client that is blocked on the key `list`. It also names an absent key, and `list` twice.
fn pop(number: u32) -> Change {
    wait(number, Awaited::List, Index(1), &["other", "list", "list"])
}

fn wake(number: u32) -> Notice {
    Notice::Wake(ticket(number))
}

fn subscribe(kind: TopicKind, name: impl Into<Bytes>) -> Change {
    Change::Subscribers(Topic { kind, name: name.into() }, 1)
}

fn message(channel: &'static str, message: impl Into<Bytes>) -> Notice {
    Notice::Message(channel.into(), message.into())
}

#[test]
fn a_list_that_has_expired_wakes_nobody_while_it_waits_for_its_deletion() {
    let mut leader = Leader::with_links();
    leader.set("list", MapKind::List, &["a"]);
    // So many keys expire at once that one entry can't delete them all.
    let other_keys: Vec<String> = (0..5000).map(|number| number.to_string()).collect();
    let expire_now = Effect::SetEnd(Some(LogTime(1)));
    let mut effects = Vec::new();
    for key in &other_keys {
        effects.push((&key[..], Effect::Put(b"")));
        effects.push((key, expire_now));
    }
    effects.push(("list", expire_now));
    leader.execute(&effects);
    assert!(leader.machine.get(b"list").is_some());
    leader.change(A, [pop(1)]);
    assert_eq!(leader.notices(A), []);
}

#[test]
fn the_earliest_tickets_of_all_links_are_woken_one_for_each_element() {
    let mut leader = Leader::with_links();
    leader.change(A, [pop(3), pop(2)]);
    leader.change(B, [pop(4), pop(1), wait(5, Awaited::SortedSet, Index(1), &["list", "set"])]);
    leader.set("list", MapKind::List, &["a", "b"]);
    assert_eq!((leader.notices(A), leader.notices(B)), (vec![wake(2)], vec![wake(1)]));
    leader.change(B, [wait(6, Awaited::SortedSet, Index(1), &["set"])]);
    leader.set("set", MapKind::SortedSet, &["member", "its score"]);
    assert_eq!((leader.notices(A), leader.notices(B)), (vec![], vec![wake(5)]));
}

#[test]
fn a_claim_passes_on_when_its_gate_reports_leaves_or_is_silent() {
    let mut leader = Leader::with_links();
    leader.set("list", MapKind::List, &["a"]);
    leader.change(A, [pop(1), pop(2), pop(3), pop(6)]);
    leader.change(B, [pop(4), pop(5)]);
    assert_eq!(leader.hub.waiters.earlier_clients.get(b"list"), 6);
    assert_eq!(leader.notices(A), [wake(1)]);

    // The gate reports that its client has gone.
    leader.change(A, [Change::Forget(ticket(1))]);
    assert_eq!(leader.notices(A), [wake(2)]);

    // The gate stays silent, so its next client is woken without a claim.
    leader.now = leader.now + CLAIM_TIME;
    leader.act(|_, _| {});
    assert_eq!((leader.notices(A), leader.notices(B)), (vec![wake(3)], vec![wake(4)]));

    // The first gate responds again, and the one with the claim leaves.
    leader.change(A, []);
    leader.act(|hub, context| hub.end(B, context.clients, &RequestRefusal::Stopping));
    assert_eq!(leader.notices(A), [wake(6)]);

    leader.change(A, [Change::Forget(ticket(6))]);
    assert_eq!(leader.hub.waiters.earlier_clients.get(b"list"), 0);
    let Hub { waiters, ended, .. } = &leader.hub;
    assert!(waiters.is_empty() && waiters.weight() == 0 && ended.is_empty());
    assert_eq!(waiters.deadline(), None);
}

#[test]
fn a_stream_wakes_all_who_may_not_have_seen_its_last_change() {
    let mut leader = Leader::with_links();
    let written = leader.set("stream", MapKind::Stream, &["a"]);
    let later = leader.execute(&[]);
    let read = |number, awaited, attempt| wait(number, awaited, attempt, &["stream"]);
    let alone = Awaited::Stream;
    let group = Awaited::Group;
    leader.change(A, [read(1, alone, later), read(2, alone, written), read(3, group, later)]);
    assert_eq!(leader.notices(A), [wake(2)]);
    leader.set("stream", MapKind::Stream, &["b"]);
    assert_eq!(leader.notices(A), [wake(3), wake(1)]);

    let later = leader.execute(&[]);
    leader.change(A, [read(1, alone, later), read(3, group, later)]);
    let mut delete = Vec::new();
    let operation = Operation::Delete { key: b"stream" };
    Command::Change { session: None, operation }.encode(&mut delete);
    leader.apply(EntryKind::COMMAND, &delete);
    leader.change(B, [read(4, group, later)]);
    assert_eq!((leader.notices(A), leader.notices(B)), (vec![wake(3)], vec![wake(4)]));
}

#[test]
fn a_link_gets_a_message_once_if_a_channel_or_the_prefix_of_a_pattern_fits() {
    let mut leader = Leader::with_links();
    leader.publish("news", "too early");
    let patterns =
        ["a*", "ab?", "abz*", "new[s]"].map(|pattern| subscribe(TopicKind::Pattern, pattern));
    leader.change(A, patterns.into_iter().chain([subscribe(TopicKind::Channel, "news")]));
    leader.change(B, [subscribe(TopicKind::Shard, "news")]);
    for channel in ["news", "b", "ac", ""] {
        leader.publish(channel, "m");
    }
    assert_eq!(leader.notices(A), [message("news", "m"), message("ac", "m")]);
    assert_eq!(leader.notices(B), []);
}

#[test]
fn a_link_continues_where_it_was_or_learns_of_the_gap() {
    let mut leader = Leader::new();
    let had = leader.publish("c", "1");
    leader.publish("c", "2");
    let restore = Update::Restore(vec![subscribe(TopicKind::Channel, "c")]);
    leader.update(A, Update::Open(had));
    leader.publish("c", "3");
    leader.update(A, restore.clone());
    leader.publish("d", "before its subscription");
    leader.change(A, [subscribe(TopicKind::Channel, "d")]);
    leader.publish("d", "4");
    let expected = [
        ANSWER,
        ANSWER,
        Some(message("c", "2")),
        Some(message("c", "3")),
        ANSWER,
        Some(message("d", "4")),
    ];
    assert_eq!(leader.read(A), expected);

    leader.history_bytes = 0;
    leader.publish("c", "5");
    leader.update(B, Update::Open(had));
    leader.update(B, restore);
    leader.change(B, []);
    assert_eq!(
        (leader.notices(A), leader.notices(B)),
        (vec![message("c", "5")], vec![Notice::Gap])
    );
}

#[test]
fn messages_for_a_slow_gate_wait_in_the_history() {
    let mut leader = Leader::with_links();
    leader.change(A, [subscribe(TopicKind::Channel, "c")]);
    let texts: Vec<String> = (0..40).map(|number| number.to_string().repeat(50_000)).collect();
    for text in &texts {
        leader.publish("c", text);
    }
    assert!(leader.clients.has_room(A), "less than a MiB waits for it");
    assert!(leader.notices(A).into_iter().eq(texts.into_iter().map(|text| message("c", text))));
}

#[test]
fn patterns_beyond_the_limit_are_refused_until_others_have_gone() {
    let mut leader = Leader::with_links();
    // That is the weight of a pattern of 3904 bytes.
    const WEIGHT: usize = 4096;
    let pattern = |number: usize| subscribe(TopicKind::Pattern, format!("{number:3904}"));
    let per_update = MAX_UPDATE_WEIGHT / WEIGHT;
    for first in (0..MAX_PATTERN_WEIGHT / WEIGHT).step_by(per_update) {
        leader.change(A, (first..first + per_update).map(pattern));
    }
    assert_eq!(leader.notices(A), []);
    leader.change(B, [pattern(0)]);
    assert!(matches!(leader.notices(B)[..], [Notice::TopicRefused(_, Refusal::Full)]));
    leader.act(|hub, context| hub.end(A, context.clients, &RequestRefusal::Stopping));
    leader.change(B, [pattern(0)]);
    assert_eq!(leader.notices(B), []);
    assert_eq!(leader.hub.subscribers.weight, WEIGHT);

    let too_heavy = Update::Change((0..=per_update).map(pattern).collect());
    assert!(Update::decode(&too_heavy.encode()).is_err());
}

#[test]
fn patterns_that_are_slow_to_match_reach_the_limit_sooner() {
    let mut leader = Leader::with_links();
    let pattern = |number: usize| subscribe(TopicKind::Pattern, format!("*{number:256}"));
    leader.change(A, (0..126).map(pattern));
    assert!(matches!(leader.notices(A)[..], [Notice::TopicRefused(_, Refusal::Full)]));
}

#[test]
fn a_slow_gate_s_waiters_pass_its_messages_and_its_subscriptions_wait_only_for_earlier_ones() {
    let mut leader = Leader::with_links();
    leader.change(A, [subscribe(TopicKind::Channel, "c")]);
    leader.set("list", MapKind::List, &["a"]);
    leader.read(A);
    let flood = |leader: &mut Leader| {
        for _ in 0..40 {
            leader.publish("c", &"m".repeat(50_000));
        }
    };
    flood(&mut leader);
    leader.change(A, [pop(1)]);
    leader.change(A, [subscribe(TopicKind::Channel, "d")]);
    flood(&mut leader);
    // What comes between the messages, and after how many of them.
    let mut others = Vec::new();
    let mut messages = 0;
    for read in leader.read(A) {
        match read {
            Some(Notice::Message(..)) => messages += 1,
            other => others.push((other, messages)),
        }
    }
    let (_, early) = others[0];
    assert!(early < 40 && messages == 80, "{early} of {messages}");
    assert_eq!(others, [(ANSWER, early), (Some(wake(1)), early), (ANSWER, 40)]);
}
