//! The commands that push, pop or move the elements at the ends of a list.

use bytes::Bytes;
use raft_state::kv::MapKind::List;
use raft_state::kv::Right;

use super::layout;
use crate::redis::commands::arguments::{parse_timeout, read_pop_count};
use crate::redis::commands::pops::{End, EndNames, Pop};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::Result;
use crate::redis::{Mistake, Reply, Wait, Words};

const LEFT_RIGHT: EndNames = EndNames { front: "LEFT", back: "RIGHT" };

/// The names of the keyspace notifications.
const PUSH_EVENTS: EndNames = EndNames { front: "lpush", back: "rpush" };
const POP_EVENTS: EndNames = EndNames { front: "lpop", back: "rpop" };

/// What a push does if the list doesn't exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfAbsent {
    Create,
    Skip,
}

/// `LPUSH key element [element ...]`
pub(super) fn lpush(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    push(keyspace, words, End::Front, IfAbsent::Create)
}

/// `RPUSH key element [element ...]`
pub(super) fn rpush(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    push(keyspace, words, End::Back, IfAbsent::Create)
}

/// `LPUSHX key element [element ...]`
pub(super) fn lpushx(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    push(keyspace, words, End::Front, IfAbsent::Skip)
}

/// `RPUSHX key element [element ...]`
pub(super) fn rpushx(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    push(keyspace, words, End::Back, IfAbsent::Skip)
}

/// Pushes the elements one after the other, and replies with the new length.
fn push(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    end: End,
    if_absent: IfAbsent,
) -> Result {
    let key = words.key()?;
    let mut len = keyspace.map(&key, List)?.len();
    if len == 0 && if_absent == IfAbsent::Skip {
        return Ok(Reply::count(0));
    }
    for element in words.rest() {
        layout::insert(keyspace, &key, rank_for_push(end, len), element)?;
        len += 1;
    }
    keyspace.notify(Class::List, PUSH_EVENTS.of(end), &key)?;
    Ok(Reply::count(len))
}

const fn rank_for_push(end: End, len: usize) -> usize {
    match end {
        End::Front => 0,
        End::Back => len,
    }
}

/// `LPOP key [count]`
pub(super) fn lpop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    pop(keyspace, words, End::Front, "lpop")
}

/// `RPOP key [count]`
pub(super) fn rpop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    pop(keyspace, words, End::Back, "rpop")
}

/// Without a count the reply is one element, and with a count an array.
fn pop(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    end: End,
    command: &'static str,
) -> Result {
    if words.len() > 2 {
        return Err(Mistake::Count(command).into());
    }
    let key = words.key()?;
    let Some(count) = read_pop_count(words)? else {
        let mut popped = pop_as_replies(keyspace, &key, end, 1)?;
        return Ok(popped.pop().unwrap_or(Reply::Null));
    };
    if keyspace.map(&key, List)?.is_empty() {
        return Ok(Reply::NullArray);
    }
    pop_as_replies(keyspace, &key, end, count).map(Reply::Array)
}

fn pop_as_replies(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<Reply>> {
    let popped = layout::pop(keyspace, key, end, count)?;
    if !popped.is_empty() {
        keyspace.notify_removal(Class::List, POP_EVENTS.of(end), key)?;
    }
    Ok(popped.into_iter().map(Reply::Bulk).collect())
}

/// `BLPOP key [key ...] timeout`
pub(super) fn blpop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    blocking_pop(keyspace, words, End::Front)
}

/// `BRPOP key [key ...] timeout`
pub(super) fn brpop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    blocking_pop(keyspace, words, End::Back)
}

/// Replies with `[key, element]`.
fn blocking_pop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>, end: End) -> Result {
    let request = Pop::parse_blocking_single(words, end)?;
    request.run(keyspace, List, |keyspace, key| pop_as_replies(keyspace, key, end, 1))
}

/// `LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub(super) fn lmpop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = Pop::parse_multiple(words, LEFT_RIGHT)?;
    pop_multiple(keyspace, &request)
}

/// `BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub(super) fn blmpop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = Pop::parse_blocking_multiple(words, LEFT_RIGHT)?;
    pop_multiple(keyspace, &request)
}

/// Replies with `[key, [element, ...]]`.
fn pop_multiple(keyspace: &mut Keyspace<'_>, request: &Pop) -> Result {
    request.run(keyspace, List, |keyspace, key| {
        let elements = pop_as_replies(keyspace, key, request.end, request.count)?;
        Ok(vec![Reply::Array(elements)])
    })
}

/// A request to pop an element from one list and push it to another, or to the same.
struct Move {
    source: Bytes,
    destination: Bytes,
    from: End,
    to: End,
}

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`
///
/// `BLMOVE` is the same, with a timeout as its last word.
pub(super) fn lmove(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let source = words.key()?;
    let destination = words.key()?;
    let from = End::parse(words, LEFT_RIGHT)?;
    let to = End::parse(words, LEFT_RIGHT)?;
    let timeout_word = words.rest().first();
    move_element(keyspace, Move { source, destination, from, to }, timeout_word)
}

/// `RPOPLPUSH source destination`
///
/// `BRPOPLPUSH` is the same, with a timeout as its last word.
pub(super) fn rpoplpush(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let source = words.key()?;
    let destination = words.key()?;
    let timeout_word = words.rest().first();
    let request = Move { source, destination, from: End::Back, to: End::Front };
    move_element(keyspace, request, timeout_word)
}

/// Moves an element, and replies with it. If there is none, a request with a timeout lets its
/// client wait.
fn move_element(
    keyspace: &mut Keyspace<'_>,
    request: Move,
    timeout_word: Option<&Bytes>,
) -> Result {
    let Move { source, destination, from, to } = request;
    let timeout = match timeout_word {
        Some(word) => parse_timeout(word)?,
        None => None,
    };
    keyspace.permit(Right::Write, &destination)?;
    let source_list = keyspace.map(&source, List)?;
    let element = match from.walk(source_list.iter()).next() {
        // Clients that are blocked on the source already come first.
        Some((_, element)) if keyspace.has_spare_element(&source, source_list) => element,
        _ if timeout_word.is_none() => return Ok(Reply::Null),
        _ => {
            let wait = Wait { kind: List, keys: vec![source], timeout, retry: Vec::new() };
            return keyspace.wait(wait, Reply::Null);
        }
    };
    let element = keyspace.copy(element)?;
    let source_len = source_list.len();
    let destination_len = keyspace.map(&destination, List)?.len();

    let is_rotation = source == destination;
    let changes_nothing = is_rotation && (from == to || source_len == 1);
    if !changes_nothing {
        layout::insert(keyspace, &destination, rank_for_push(to, destination_len), &element)?;
        // In a rotation, the push has made the source one element longer.
        let source_len = source_len + usize::from(is_rotation);
        keyspace.remove_ranks(&source, List, from.ranks(1, source_len))?;
    }
    keyspace.notify(Class::List, PUSH_EVENTS.of(to), &destination)?;
    keyspace.notify_removal(Class::List, POP_EVENTS.of(from), &source)?;
    Ok(Reply::Bulk(element))
}
