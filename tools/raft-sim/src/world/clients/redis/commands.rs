//! Draws the Redis commands that [workers](super) send. They use a few lists as job queues: they push *jobs*,
//! which are unique strings, pop them, and move them to the next list. A hash counts the moves.
//!
//! Each function returns one `Call`: a single command, or a `MULTI` transaction. A batch is a list of calls.
//! The model in `check/keyspace.rs` must know every command that is drawn here.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_commands::redis::{self, Batch, Call, CallOutcome, Database, Environment, Watched};
use raft_state::kv::State;

use crate::check::batches::{Batches, RedisObservation, SHARED};
use crate::world::random::Random;

/// The job queues that all workers share.
const LISTS: [&str; 3] = ["w0", "w1", "w2"];

/// The hash whose only field counts the moves.
const HASH: &str = "wh";
const MOVES_FIELD: &str = "moves";

/// The keys that get a time to live.
const EXPIRING: [&str; 2] = [LISTS[2], HASH];

/// The bounds of that time to live, in milliseconds.
const MIN_TTL_MS: u64 = 5;
const MAX_TTL_MS: u64 = 2_000;

/// A session remembers each answer for retries: a short one always, and a long one only if it has room. A
/// reply with a job of this length makes an answer long.
const LONG_JOB_BYTES: usize = 7_400;

/// How many of a thousand jobs are that long.
const LONG_JOB_PERMILLE: u64 = 60;

/// `EXISTS` with so many keys is more work than a node does on its event loop, and ends its batch early.
const MANY_KEYS: usize = 8_200;

/// Makes names for one worker's jobs and mailboxes, which are unique in the world.
#[derive(Debug)]
pub(super) struct Names {
    worker_index: usize,
    /// How many names were made so far.
    count: u64,
}

impl Names {
    pub(super) const fn new(worker_index: usize) -> Names {
        Names { worker_index, count: 0 }
    }

    fn fresh(&mut self) -> String {
        self.count += 1;
        format!("{}.{}", self.worker_index, self.count)
    }
}

/// Draws a call for a batch of writes. Such a batch may also contain reads.
///
/// A *mailbox* is a list for which only one worker ever waits, so a push to it must wake that worker.
/// `mailboxes` are those whose workers are waiting now.
pub(super) fn draw_write(random: &mut Random, names: &mut Names, mailboxes: &[Bytes]) -> Call {
    let list = one_of(random, &LISTS);
    match random.below(100) {
        0..30 => {
            let job = draw_job(random, names);
            // Half of the jobs go to a waiting worker instead of the list, if any worker is waiting.
            let mailbox = random.pick(mailboxes).filter(|_| random.coin());
            let key = mailbox.cloned().unwrap_or_else(|| Bytes::from(list));
            Call::one(Database::default(), vec![Bytes::from("RPUSH"), key, job])
        }
        30..58 => call(&["LPOP", list]),
        58..66 => {
            // If this blocks, `waiting.rs` takes the last key as the worker's mailbox.
            let mailbox = format!("wm{}", names.fresh());
            let no_timeout = "0";
            call(&["BLPOP", list, &mailbox, no_timeout])
        }
        66..78 => draw_move(random, Vec::new()),
        78..86 => {
            let ttl_ms = random.spread(MIN_TTL_MS, MAX_TTL_MS).to_string();
            call(&["PEXPIRE", one_of(random, &EXPIRING), &ttl_ms])
        }
        86..94 => call(&["INCR", SHARED]),
        _ => draw_read(random),
    }
}

fn draw_job(random: &mut Random, names: &mut Names) -> Bytes {
    let padding_bytes = if random.permille(LONG_JOB_PERMILLE) { LONG_JOB_BYTES } else { 0 };
    Bytes::from(names.fresh() + &"j".repeat(padding_bytes))
}

/// Draws a transaction that moves a job to the next list and counts the move. The transaction aborts if one
/// of the `watched` keys has changed.
pub(super) fn draw_move(random: &mut Random, watched: Vec<Watched>) -> Call {
    let from = random.below(LISTS.len() as u64) as usize;
    let to = (from + 1) % LISTS.len();
    let commands = vec![
        words(&["LMOVE", LISTS[from], LISTS[to], "LEFT", "RIGHT"]),
        words(&["HINCRBY", HASH, MOVES_FIELD, "1"]),
    ];
    Call { is_transaction: true, watched, commands, ..Call::default() }
}

/// Draws a call that only reads.
pub(super) fn draw_read(random: &mut Random) -> Call {
    let list = one_of(random, &LISTS);
    match random.below(100) {
        0..2 => call(&[&["EXISTS"], &vec![list; MANY_KEYS][..]].concat()),
        2..40 => call(&["LRANGE", list, "0", "-1"]),
        40..55 => call(&["HGET", HASH, MOVES_FIELD]),
        55..70 => call(&["GET", SHARED]),
        // This is the read with which a gate serves a client's `WATCH`.
        _ => call(&["RAFT.WATCH", one_of(random, &[list, HASH])]),
    }
}

/// Reads every key that a worker has written from the state that the nodes end with. The replies are recorded
/// in `batches` as if a worker had got them, so the check at the end also compares that state with the model.
pub(in crate::world) fn read_all(state: &State, batches: &mut Batches) -> Result<(), String> {
    // The keys of all pushes include the mailboxes.
    let commands = batches.sent.values().flatten().flat_map(|call| &call.commands);
    let pushed_keys = commands.filter(|words| words[0] == "RPUSH").map(|words| &words[1][..]);
    let lists = BTreeSet::from_iter(pushed_keys.chain(LISTS.map(str::as_bytes)));
    let mut calls = vec![call(&["HGET", HASH, MOVES_FIELD]), call(&["GET", SHARED])];
    for list in lists {
        calls.push(call(&["LRANGE", &String::from_utf8_lossy(list), "0", "-1"]));
    }
    // Each call is a batch of its own, since a node may execute only the beginning of a longer one.
    for calls in calls.chunks(1) {
        let time = state.log_time();
        let answer = redis::read(state, time, &batch(calls), &Environment::default(), None)
            .map_err(|why| format!("the last state doesn't answer {calls:?}: {why:?}"))?;
        let outcomes =
            CallOutcome::decode_all(&answer.into()).map_err(|error| error.to_string())?;
        batches.record(state.applied().index, RedisObservation::Read(calls.into(), time, outcomes));
    }
    Ok(())
}

pub(super) fn batch(calls: &[Call]) -> Batch {
    Batch { calls: calls.into(), ..Batch::default() }
}

fn one_of(random: &mut Random, keys: &[&'static str]) -> &'static str {
    keys[random.below(keys.len() as u64) as usize]
}

fn call(texts: &[&str]) -> Call {
    Call::one(Database::default(), words(texts))
}

fn words(texts: &[&str]) -> Vec<Bytes> {
    texts.iter().map(|text| Bytes::copy_from_slice(text.as_bytes())).collect()
}
