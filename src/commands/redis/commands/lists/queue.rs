//! The commands that push, pop or move the elements at the ends of a list.

use bytes::Bytes;
use raft_state::kv::AccessRight;
use raft_state::kv::MapKind::List;

use super::layout;
use crate::redis::commands::arguments::{parse_timeout, read_pop_count};
use crate::redis::commands::pop::{CollectionEnd, EndNames, PopRequest};
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::{ArgError, Args, Reply, WaitCondition};

const END_KEYWORDS: EndNames = EndNames { front: "LEFT", back: "RIGHT" };

/// The event names for keyspace notifications.
const PUSH_EVENTS: EndNames = EndNames { front: "lpush", back: "rpush" };
const POP_EVENTS: EndNames = EndNames { front: "lpop", back: "rpop" };

/// What a push does if the list doesn't exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfAbsent {
    Create,
    Skip,
}

/// `LPUSH key element [element ...]`
pub(super) fn lpush(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    push(keyspace, args, CollectionEnd::Front, IfAbsent::Create)
}

/// `RPUSH key element [element ...]`
pub(super) fn rpush(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    push(keyspace, args, CollectionEnd::Back, IfAbsent::Create)
}

/// `LPUSHX key element [element ...]`
pub(super) fn lpushx(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    push(keyspace, args, CollectionEnd::Front, IfAbsent::Skip)
}

/// `RPUSHX key element [element ...]`
pub(super) fn rpushx(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    push(keyspace, args, CollectionEnd::Back, IfAbsent::Skip)
}

/// Pushes the elements in order, and replies with the new length.
fn push(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    end: CollectionEnd,
    if_absent: IfAbsent,
) -> Result {
    let key = args.next_key()?;
    let mut len = keyspace.get_map(&key, List)?.len();
    if len == 0 && if_absent == IfAbsent::Skip {
        return Ok(Reply::count(0));
    }
    for element in args.remaining() {
        layout::insert(keyspace, &key, rank_for_push(end, len), element)?;
        len += 1;
    }
    keyspace.notify(EventClass::List, PUSH_EVENTS.for_end(end), &key)?;
    Ok(Reply::count(len))
}

/// Returns the rank of an element pushed onto a list of `len` elements.
const fn rank_for_push(end: CollectionEnd, len: usize) -> usize {
    match end {
        CollectionEnd::Front => 0,
        CollectionEnd::Back => len,
    }
}

/// `LPOP key [count]`
pub(super) fn lpop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    pop(keyspace, args, CollectionEnd::Front, "lpop")
}

/// `RPOP key [count]`
pub(super) fn rpop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    pop(keyspace, args, CollectionEnd::Back, "rpop")
}

/// Replies with a single element, or with an array if a count is given.
fn pop(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    end: CollectionEnd,
    command: &'static str,
) -> Result {
    if args.len() > 2 {
        return Err(ArgError::WrongArity(command).into());
    }
    let key = args.next_key()?;
    let Some(count) = read_pop_count(args)? else {
        let mut popped = pop_as_replies(keyspace, &key, end, 1)?;
        return Ok(popped.pop().unwrap_or(Reply::Null));
    };
    if keyspace.get_map(&key, List)?.is_empty() {
        return Ok(Reply::NullArray);
    }
    pop_as_replies(keyspace, &key, end, count).map(Reply::Array)
}

fn pop_as_replies(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    end: CollectionEnd,
    count: usize,
) -> Result<Vec<Reply>> {
    let popped = layout::pop(keyspace, key, end, count)?;
    if !popped.is_empty() {
        keyspace.notify_removal(EventClass::List, POP_EVENTS.for_end(end), key)?;
    }
    Ok(popped.into_iter().map(Reply::Bulk).collect())
}

/// `BLPOP key [key ...] timeout`
pub(super) fn blpop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    blocking_pop(keyspace, args, CollectionEnd::Front)
}

/// `BRPOP key [key ...] timeout`
pub(super) fn brpop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    blocking_pop(keyspace, args, CollectionEnd::Back)
}

/// Replies with `[key, element]`.
fn blocking_pop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>, end: CollectionEnd) -> Result {
    let request = PopRequest::parse_blocking_single(args, end)?;
    request.execute(keyspace, List, |keyspace, key| pop_as_replies(keyspace, key, end, 1))
}

/// `LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub(super) fn lmpop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let request = PopRequest::parse_multiple(args, END_KEYWORDS)?;
    pop_multiple(keyspace, &request)
}

/// `BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub(super) fn blmpop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let request = PopRequest::parse_blocking_multiple(args, END_KEYWORDS)?;
    pop_multiple(keyspace, &request)
}

/// Replies with `[key, [element, ...]]`.
fn pop_multiple(keyspace: &mut Keyspace<'_>, request: &PopRequest) -> Result {
    request.execute(keyspace, List, |keyspace, key| {
        let elements = pop_as_replies(keyspace, key, request.end, request.count)?;
        Ok(vec![Reply::Array(elements)])
    })
}

/// A request to pop an element from one list and push it onto another, which may be the same list.
struct MoveRequest {
    source: Bytes,
    destination: Bytes,
    from: CollectionEnd,
    to: CollectionEnd,
}

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`
///
/// Also handles `BLMOVE`, which has a timeout as its last argument.
pub(super) fn lmove(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let source = args.next_key()?;
    let destination = args.next_key()?;
    let from = CollectionEnd::parse(args, END_KEYWORDS)?;
    let to = CollectionEnd::parse(args, END_KEYWORDS)?;
    let timeout_arg = args.remaining().first();
    move_element(keyspace, MoveRequest { source, destination, from, to }, timeout_arg)
}

/// `RPOPLPUSH source destination`
///
/// Also handles `BRPOPLPUSH`, which has a timeout as its last argument.
pub(super) fn rpoplpush(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let source = args.next_key()?;
    let destination = args.next_key()?;
    let timeout_arg = args.remaining().first();
    let request =
        MoveRequest { source, destination, from: CollectionEnd::Back, to: CollectionEnd::Front };
    move_element(keyspace, request, timeout_arg)
}

/// Moves an element and replies with it. If no element is available, a request with a timeout
/// blocks its client.
fn move_element(
    keyspace: &mut Keyspace<'_>,
    request: MoveRequest,
    timeout_arg: Option<&Bytes>,
) -> Result {
    let MoveRequest { source, destination, from, to } = request;
    let timeout = match timeout_arg {
        Some(arg) => parse_timeout(arg)?,
        None => None,
    };
    keyspace.check_permission(AccessRight::Write, &destination)?;
    let source_list = keyspace.get_map(&source, List)?;
    let element = match from.iterate(source_list.iter()).next() {
        // Clients that are already blocked on the source take priority.
        Some((_, element)) if keyspace.has_unclaimed_element(&source, source_list) => element,
        _ if timeout_arg.is_none() => return Ok(Reply::Null),
        _ => {
            let condition = WaitCondition {
                kind: List,
                keys: vec![source],
                timeout,
                retry_command: Vec::new(),
            };
            return keyspace.block_client(condition, Reply::Null);
        }
    };
    let element = keyspace.copy_bytes(element)?;
    let source_len = source_list.len();
    let destination_len = keyspace.get_map(&destination, List)?.len();

    let is_rotation = source == destination;
    let is_noop = is_rotation && (from == to || source_len == 1);
    if !is_noop {
        layout::insert(keyspace, &destination, rank_for_push(to, destination_len), &element)?;
        // In a rotation, the push has made the source one element longer.
        let source_len = source_len + usize::from(is_rotation);
        keyspace.remove_ranks(&source, List, from.ranks(1, source_len))?;
    }
    keyspace.notify(EventClass::List, PUSH_EVENTS.for_end(to), &destination)?;
    keyspace.notify_removal(EventClass::List, POP_EVENTS.for_end(from), &source)?;
    Ok(Reply::Bulk(element))
}
