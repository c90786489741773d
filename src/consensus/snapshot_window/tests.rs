//! Transfers a snapshot between two cores over a simulated link with an unlimited buffer, in which
//! no message overtakes another.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_model::{
    Boot, Configuration, HardState, Incarnation, Index, InstallSnapshot, LogId, LogTime, Member,
    MemberInfo, MemberRole, Message, MessageBody, NodeId, SnapshotId, Term,
};

use super::*;
use crate::{Config, InitialState, Input, Output, Raft};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const ROUND_TRIP: Duration = Duration::from_millis(82);
const LAST: LogId = LogId { term: Term(1), index: Index(9) };
static CHUNK: [u8; MAX_CHUNK_BYTES] = [0; MAX_CHUNK_BYTES];

/// Node 0 sends, and node 1 receives.
fn member(node: usize) -> Member {
    Member { id: NodeId::new(node as u16 + 1).unwrap(), incarnation: Incarnation(node as u128 + 1) }
}

fn start_core(node: usize, max_inflight_bytes: u64, snapshot: Option<SnapshotId>) -> Raft {
    let voters = [0, 1].map(member).map(|member| MemberInfo {
        id: member.id,
        incarnation: Some(member.incarnation),
        standing: MemberRole::Voter,
        address: format!("host{}:3111", member.id),
    });
    let base = snapshot.map_or(LogId::ORIGIN, |snapshot| snapshot.last);
    let initial = InitialState {
        hard_state: HardState { term: Term(1), ..HardState::default() },
        base,
        runs: Vec::new(),
        last: base.index,
        last_time: LogTime(0),
        configurations: vec![(Index::ZERO, Configuration::new(voters.to_vec()))],
        applied: base.index,
        snapshots: snapshot.into_iter().collect(),
        receiving: None,
        boot: Boot(1),
    };
    let config = Config { max_inflight_bytes, ..Config::new(member(node)) };
    let mut core = Raft::new(config, initial, Time::ZERO, node as u64);
    core.handle(Time::ZERO, Input::Connected { peer: member(1 - node), boot: Boot(1) });
    core
}

fn chunk_message(term: Term, snapshot: SnapshotId, offset: u64, len: u64) -> Message {
    let bytes = Bytes::from_static(&CHUNK[..len as usize]);
    let body = MessageBody::Piece(InstallSnapshot { snapshot, offset, bytes });
    Message { from: member(0), to: member(1), term, body }
}

struct Transfer {
    cores: [Raft; 2],
    snapshot: SnapshotId,
    now: Time,
    /// The messages from each node, with their times of arrival.
    links: [VecDeque<(Time, Message)>; 2],
    link_bytes_per_round_trip: u64,
    /// The ends of the chunks that wait for the receiver's disk.
    disk_queue: Vec<u64>,
    disk_paused_until: Time,
    drops_next_chunk: bool,
    first_chunk: Option<(Time, Term)>,
    sent_bytes: u64,
    stored_bytes: u64,
    max_unstored_bytes: u64,
    max_link_delay: Duration,
}

impl Transfer {
    /// A receiver without a limit stands for an older release.
    fn new(bytes: u64, sender_limit: u64, receiver_limit: Option<u64>) -> Transfer {
        let snapshot = SnapshotId { last: LAST, bytes, hash: 0 };
        let mut sender = start_core(0, sender_limit, Some(snapshot));
        sender.handle(Time::ZERO, Input::SnapshotWindow { peer: member(1), bytes: receiver_limit });
        Transfer {
            cores: [sender, start_core(1, receiver_limit.unwrap_or(BASE_WINDOW_BYTES), None)],
            snapshot,
            now: Time::ZERO,
            links: Default::default(),
            link_bytes_per_round_trip: u64::MAX,
            disk_queue: Vec::new(),
            disk_paused_until: Time::ZERO,
            drops_next_chunk: false,
            first_chunk: None,
            sent_bytes: 0,
            stored_bytes: 0,
            max_unstored_bytes: 0,
            max_link_delay: Duration::ZERO,
        }
    }

    fn send(&mut self, node: usize, message: Message, bytes: u64) {
        let earliest = self.now + ROUND_TRIP / 2;
        let start = self.links[node].back().map_or(earliest, |(at, _)| earliest.max(*at));
        let at = start + ROUND_TRIP.mul_f64(bytes as f64 / self.link_bytes_per_round_trip as f64);
        self.max_link_delay = self.max_link_delay.max(at.since(earliest));
        self.links[node].push_back((at, message));
    }

    fn handle(&mut self, node: usize, input: Input) {
        self.cores[node].handle(self.now, input);
        while let Some(output) = self.cores[node].poll() {
            match output {
                Output::Write(write) => {
                    self.cores[node].handle(self.now, Input::Persisted(write.seq))
                }
                Output::Send(message) => self.send(node, message, 0),
                Output::ReadChunk { peer, ticket, snapshot, offset, max_bytes } => {
                    // As in a file, a read ends with its section.
                    let section_end = (offset + 1).next_multiple_of(MAX_CHUNK_BYTES as u64);
                    let bytes = max_bytes.min(section_end.min(snapshot.bytes) - offset);
                    self.cores[node].handle(self.now, Input::ChunkRead { peer, ticket, bytes });
                }
                Output::SendChunk { term, snapshot, offset, bytes, .. } => {
                    self.first_chunk.get_or_insert((self.now, term));
                    self.sent_bytes += bytes;
                    let unstored_bytes = (offset + bytes).saturating_sub(self.stored_bytes);
                    self.max_unstored_bytes = self.max_unstored_bytes.max(unstored_bytes);
                    if !std::mem::take(&mut self.drops_next_chunk) {
                        self.send(node, chunk_message(term, snapshot, offset, bytes), bytes);
                    }
                }
                Output::StoreChunk { offset, bytes, .. } => {
                    self.disk_queue.push(offset + bytes.len() as u64);
                }
                _ => {}
            }
        }
    }

    /// Runs until the receiver has stored `bytes`. Returns the round trips since the first chunk.
    fn run_until(&mut self, bytes: u64) -> u64 {
        while self.stored_bytes < bytes {
            self.now = self.now + Duration::from_millis(1);
            assert!(self.now < Time::ZERO + ROUND_TRIP * 1000, "over 1000 round trips");
            for node in 0..2 {
                while self.links[node].front().is_some_and(|(at, _)| *at <= self.now) {
                    let (_, message) = self.links[node].pop_front().unwrap();
                    self.handle(1 - node, Input::Message(message));
                }
                self.handle(node, Input::Tick);
            }
            if self.now >= self.disk_paused_until {
                for stored_bytes in std::mem::take(&mut self.disk_queue) {
                    self.stored_bytes = stored_bytes;
                    self.handle(1, Input::ChunkStored { snapshot: self.snapshot, stored_bytes });
                }
            }
        }
        let (started_at, term) = self.first_chunk.unwrap();
        assert_eq!(self.cores[0].leadership_term(), Some(term), "the leader was deposed");
        self.now.since(started_at).as_nanos().div_ceil(ROUND_TRIP.as_nanos()) as u64
    }

    /// Runs to the end, checks that nothing was resent, and returns the number of round trips.
    fn finish(&mut self) -> u64 {
        let round_trips = self.run_until(self.snapshot.bytes);
        assert_eq!(self.sent_bytes, self.snapshot.bytes);
        round_trips
    }
}

#[test]
fn transfer_reaches_four_fifths_of_the_smaller_limit_per_round_trip() {
    for (sender, receiver) in
        [(16 * MIB, 16 * MIB), (16 * MIB, MIB), (MIB, u64::MAX), (299 * KIB, MIB), (64 * KIB, MIB)]
    {
        let limit = sender.min(receiver);
        let mut transfer = Transfer::new(24 * limit, sender, Some(receiver));
        let round_trips = transfer.finish();
        assert!(round_trips <= 30, "{round_trips} round trips with a limit of {limit}");
        assert!(transfer.max_unstored_bytes <= limit);
    }
}

#[test]
fn thirty_mebibytes_take_six_round_trips() {
    assert_eq!(Transfer::new(30 * MIB, 16 * MIB, Some(16 * MIB)).finish(), 6);
}

#[test]
fn slow_link_is_filled_without_queueing_much_before_heartbeats() {
    for link_bytes in [100 * KIB, 400 * KIB, 1600 * KIB] {
        let mut transfer = Transfer::new(20 * link_bytes, 1 << 30, Some(1 << 30));
        transfer.link_bytes_per_round_trip = link_bytes;
        let round_trips = transfer.finish();
        assert!(round_trips <= 25, "{round_trips} round trips at {link_bytes}");
        let base_delay = ROUND_TRIP.mul_f64(BASE_WINDOW_BYTES as f64 / link_bytes as f64);
        let delay = transfer.max_link_delay;
        assert!(delay < base_delay.max(ROUND_TRIP * 3), "{delay:?} at {link_bytes}");
    }
}

#[test]
fn link_on_which_the_base_window_queues_keeps_that_window() {
    // 5 and 8 Mbit/s.
    for link_bytes in [50 * KIB, 80 * KIB] {
        let mut transfer = Transfer::new(3 * MIB, 16 * MIB, Some(16 * MIB));
        transfer.link_bytes_per_round_trip = link_bytes;
        transfer.finish();
        assert_eq!(transfer.max_unstored_bytes, BASE_WINDOW_BYTES);
    }
}

#[test]
fn window_shrinks_when_the_link_slows_down() {
    let mut transfer = Transfer::new(40 * MIB, 16 * MIB, Some(16 * MIB));
    transfer.link_bytes_per_round_trip = 2 * MIB;
    transfer.run_until(15 * MIB);
    transfer.link_bytes_per_round_trip = MIB / 2;
    transfer.run_until(35 * MIB);
    transfer.max_unstored_bytes = 0;
    transfer.finish();
    assert!(transfer.max_unstored_bytes < 2 * MIB, "{}", transfer.max_unstored_bytes);
}

#[test]
fn older_peer_and_peer_with_tiny_limit_get_the_base_window() {
    for receiver in [None, Some(0)] {
        let mut transfer = Transfer::new(3 * MIB, 16 * MIB, receiver);
        transfer.finish();
        assert_eq!(transfer.max_unstored_bytes, 240 * KIB);
    }
}

#[test]
fn peer_that_is_downgraded_during_a_transfer_gets_the_base_window() {
    let mut transfer = Transfer::new(8 * MIB, MIB, Some(MIB));
    transfer.run_until(3 * MIB);
    transfer.links = Default::default();
    transfer.max_unstored_bytes = 0;
    transfer.handle(0, Input::Connected { peer: member(1), boot: Boot(2) });
    transfer.handle(0, Input::SnapshotWindow { peer: member(1), bytes: None });
    transfer.run_until(8 * MIB);
    assert_eq!(transfer.max_unstored_bytes, 240 * KIB);
}

#[test]
fn short_disk_pause_causes_no_resend() {
    let mut transfer = Transfer::new(30 * MIB, 4 * MIB, Some(4 * MIB));
    transfer.run_until(10 * MIB);
    transfer.disk_paused_until = transfer.now + ROUND_TRIP * 15;
    transfer.finish();
}

#[test]
fn lost_chunk_or_long_disk_pause_resends_the_large_window_only_once() {
    for (drops_chunk, paused_round_trips) in [(true, 0), (false, 100)] {
        let mut transfer = Transfer::new(30 * MIB, 4 * MIB, Some(4 * MIB));
        transfer.run_until(10 * MIB);
        transfer.drops_next_chunk = drops_chunk;
        transfer.disk_paused_until = transfer.now + ROUND_TRIP * paused_round_trips;
        transfer.run_until(30 * MIB);
        // Each further election timeout, which is six round trips, resends the base window.
        let max_bytes = 34 * MIB + u64::from(paused_round_trips / 6) * BASE_WINDOW_BYTES;
        assert!(transfer.sent_bytes <= max_bytes, "{}", transfer.sent_bytes);
    }
}

#[test]
fn receiver_bounds_the_bytes_and_number_of_queued_chunks() {
    for (limit, len, expected) in [(KIB, 60 * KIB, 4), (MIB, 60 * KIB, 17), (MIB, 1, 1 << 15)] {
        let mut transfer = Transfer::new(30 * MIB, MIB, Some(limit));
        for number in 0..expected + 5 {
            let message = chunk_message(Term(1), transfer.snapshot, number * len, len);
            transfer.handle(1, Input::Message(message));
        }
        assert_eq!(transfer.disk_queue.len() as u64, expected);
    }
}
