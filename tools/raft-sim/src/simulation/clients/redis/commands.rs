//! Generates the Redis commands that [workers](super) send. Workers use a few lists as job queues:
//! they push *jobs* (unique strings), pop them, and move them to the next list. A hash counts the
//! moves.
//!
//! Each generator returns one `Call`: a single command or a `MULTI` transaction. A batch is a list
//! of calls. The model in `check/redis_model.rs` must support every command that is generated here.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_commands::redis::{self, Batch, Call, CallOutcome, Database, ExecutionEnv, WatchedKey};
use raft_state::kv::State;

use crate::check::redis_batches::{RedisBatchHistory, RedisObservation, SHARED_COUNTER_KEY};
use crate::simulation::random::Random;

/// The job queues that all workers share.
const LIST_KEYS: [&str; 3] = ["w0", "w1", "w2"];

/// The hash whose only field counts the moves.
const HASH_KEY: &str = "wh";
const MOVES_FIELD: &str = "moves";

/// The keys that are given a TTL.
const EXPIRING_KEYS: [&str; 2] = [LIST_KEYS[2], HASH_KEY];

const MIN_TTL_MS: u64 = 5;
const MAX_TTL_MS: u64 = 2_000;

/// A session caches responses for retries: short ones always, and long ones only if it has
/// capacity. A response that contains a job of this size counts as long.
const LONG_JOB_BYTES: usize = 7_400;

/// The share of jobs that are padded by `LONG_JOB_BYTES`.
const LONG_JOB_PERMILLE: u64 = 60;

/// `EXISTS` with this many keys is more work than a node does on its event loop, and ends its batch
/// early.
const LARGE_EXISTS_KEY_COUNT: usize = 8_200;

/// Generates names for one worker's jobs and mailboxes. The names are unique within the run.
#[derive(Debug)]
pub(super) struct NameGenerator {
    worker_index: usize,
    /// The number of names generated so far.
    count: u64,
}

impl NameGenerator {
    pub(super) const fn new(worker_index: usize) -> NameGenerator {
        NameGenerator { worker_index, count: 0 }
    }

    fn next_name(&mut self) -> String {
        self.count += 1;
        format!("{}.{}", self.worker_index, self.count)
    }
}

/// Generates a call for a write batch, which may also contain reads.
///
/// A *mailbox* is a list that only one worker ever waits for, so a push to it must wake that
/// worker. `mailboxes` lists the mailboxes of the workers that are currently waiting.
pub(super) fn random_write(
    rng: &mut Random,
    names: &mut NameGenerator,
    mailboxes: &[Bytes],
) -> Call {
    let list = pick_key(rng, &LIST_KEYS);
    match rng.below(100) {
        0..30 => {
            let job = random_job(rng, names);
            // Half of the jobs go to a waiting worker instead of the list, if any worker is waiting.
            let mailbox = rng.pick(mailboxes).filter(|_| rng.flip_coin());
            let key = mailbox.cloned().unwrap_or_else(|| Bytes::from(list));
            Call::single(Database::default(), vec![Bytes::from("RPUSH"), key, job])
        }
        30..58 => single_call(&["LPOP", list]),
        58..66 => {
            // If this blocks, `list_wait.rs` uses the last key as the worker's mailbox.
            let mailbox = format!("wm{}", names.next_name());
            let no_timeout = "0";
            single_call(&["BLPOP", list, &mailbox, no_timeout])
        }
        66..78 => random_move(rng, Vec::new()),
        78..86 => {
            let ttl_ms = rng.log_uniform(MIN_TTL_MS, MAX_TTL_MS).to_string();
            single_call(&["PEXPIRE", pick_key(rng, &EXPIRING_KEYS), &ttl_ms])
        }
        86..94 => single_call(&["INCR", SHARED_COUNTER_KEY]),
        _ => random_read(rng),
    }
}

fn random_job(rng: &mut Random, names: &mut NameGenerator) -> Bytes {
    let padding_bytes = if rng.permille(LONG_JOB_PERMILLE) { LONG_JOB_BYTES } else { 0 };
    Bytes::from(names.next_name() + &"j".repeat(padding_bytes))
}

/// Generates a transaction that moves a job to the next list and counts the move. The transaction
/// aborts if any `watched` key has changed.
pub(super) fn random_move(rng: &mut Random, watched: Vec<WatchedKey>) -> Call {
    let from = rng.below(LIST_KEYS.len() as u64) as usize;
    let to = (from + 1) % LIST_KEYS.len();
    let commands = vec![
        to_args(&["LMOVE", LIST_KEYS[from], LIST_KEYS[to], "LEFT", "RIGHT"]),
        to_args(&["HINCRBY", HASH_KEY, MOVES_FIELD, "1"]),
    ];
    Call { is_transaction: true, watched, commands, ..Call::default() }
}

/// Generates a read-only call.
pub(super) fn random_read(rng: &mut Random) -> Call {
    let list = pick_key(rng, &LIST_KEYS);
    match rng.below(100) {
        0..2 => single_call(&[&["EXISTS"], &vec![list; LARGE_EXISTS_KEY_COUNT][..]].concat()),
        2..40 => single_call(&["LRANGE", list, "0", "-1"]),
        40..55 => single_call(&["HGET", HASH_KEY, MOVES_FIELD]),
        55..70 => single_call(&["GET", SHARED_COUNTER_KEY]),
        // `raft-gate` implements a client's `WATCH` with this read.
        _ => single_call(&["RAFT.WATCH", pick_key(rng, &[list, HASH_KEY])]),
    }
}

/// Reads every key that a worker has written from the nodes' final state. The replies are recorded
/// in `history` as if a worker had received them, so that the final check also compares that state
/// with the model.
pub(in crate::simulation) fn record_final_state(
    state: &State,
    history: &mut RedisBatchHistory,
) -> Result<(), String> {
    // Collecting the keys of all pushes also finds the mailboxes.
    let commands = history.sent_batches.values().flatten().flat_map(|call| &call.commands);
    let pushed_keys = commands.filter(|args| args[0] == "RPUSH").map(|args| &args[1][..]);
    let lists = BTreeSet::from_iter(pushed_keys.chain(LIST_KEYS.map(str::as_bytes)));
    let mut calls = vec![
        single_call(&["HGET", HASH_KEY, MOVES_FIELD]),
        single_call(&["GET", SHARED_COUNTER_KEY]),
    ];
    for list in lists {
        calls.push(single_call(&["LRANGE", &String::from_utf8_lossy(list), "0", "-1"]));
    }
    // Use one batch per call, since a node may execute only a prefix of a longer batch.
    for calls in calls.chunks(1) {
        let log_time = state.log_time();
        let response =
            redis::read(state, log_time, &build_batch(calls), &ExecutionEnv::default(), None)
                .map_err(|read_error| {
                    format!("failed to run {calls:?} on the final state: {read_error:?}")
                })?;
        let outcomes =
            CallOutcome::decode_all(&response.into()).map_err(|error| error.to_string())?;
        history.record(
            state.applied().index,
            RedisObservation::Read(calls.into(), log_time, outcomes),
        );
    }
    Ok(())
}

pub(super) fn build_batch(calls: &[Call]) -> Batch {
    Batch { calls: calls.into(), ..Batch::default() }
}

fn pick_key(rng: &mut Random, keys: &[&'static str]) -> &'static str {
    keys[rng.below(keys.len() as u64) as usize]
}

fn single_call(args: &[&str]) -> Call {
    Call::single(Database::default(), to_args(args))
}

fn to_args(args: &[&str]) -> Vec<Bytes> {
    args.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect()
}
