//! Tests of the clients that `connect` makes, and of the errors for bad arguments.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_state::kv::{Command, CommandRejection, ExpiryPolicy, Response, Scan};
use raft_wire::{RejectionCode, ReplyBody, Request, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::support::{
    FakeNodeExt, LONG_TIMEOUT, PUT_RESPONSE, SHORT_TIMEOUT, decode_command, default_reaction,
    reject, rejection_code, reply_to_write,
};
use crate::{Client, ClientError};

/// Starts a node that reacts to the first puts with `reactions`, and acknowledges the others.
fn start_node(reactions: Vec<Reaction>) -> FakeNode {
    let mut reactions = reactions.into_iter();
    FakeNode::start(move |request| match decode_command(request) {
        Some(Command::Change { .. }) => reactions.next().unwrap_or_else(acknowledge),
        _ => react_to_other(request),
    })
}

fn react_to_other(request: &Request) -> Reaction {
    match request.body {
        RequestBody::Ping => Reaction::Reply(ReplyBody::Pong),
        RequestBody::Status => Reaction::Ignore,
        _ => default_reaction(request),
    }
}

fn acknowledge() -> Reaction {
    reply_to_write(5, &PUT_RESPONSE)
}

fn forget_session() -> Reaction {
    reply_to_write(5, &Response::Refused(CommandRejection::SessionForgotten))
}

/// For each put that the node has received: which of the sessions it used, and its sequence number.
fn puts(node: &FakeNode) -> Vec<(usize, u64)> {
    let mut names = BTreeSet::new();
    let requests = node.requests();
    let puts = requests.iter().filter_map(|request| {
        let Command::Change { session, .. } = decode_command(request)? else { return None };
        let header = session.expect("every write should be in a session");
        names.insert(header.id.name);
        Some((names.len(), header.number))
    });
    puts.collect()
}

/// The reactions to the attempts of a first put, whether that put succeeds, and all attempts of it
/// and of a second put.
type FailureCase = (Vec<Reaction>, bool, Vec<(usize, u64)>);

fn failure_cases() -> [FailureCase; 3] {
    [
        (vec![Reaction::Disconnect], true, vec![(1, 1), (1, 1), (1, 2)]),
        (vec![forget_session()], true, vec![(1, 1), (2, 1), (2, 2)]),
        // The first attempt may have taken effect, so the put must not move to the second session.
        (vec![Reaction::Disconnect, forget_session()], false, vec![(1, 1), (1, 1), (2, 1)]),
    ]
}

#[test]
fn write_moves_to_a_new_session_only_if_it_had_no_effect() {
    for (reactions, succeeds, expected) in failure_cases() {
        let node = start_node(reactions);
        let mut client = Client::connect(node.options(LONG_TIMEOUT)).unwrap();
        assert!(node.command_names().is_empty(), "the first write opens the session");
        let result = client.put(b"k", b"v");
        assert!(matches!(
            (&result, succeeds),
            (Ok(_), true) | (Err(ClientError::Unknown(_)), false)
        ));
        client.put(b"k", b"v").unwrap();
        assert_eq!(puts(&node), expected);
    }
}

#[test]
fn idle_session_is_replaced_before_the_next_write() {
    let node = start_node(Vec::new());
    let mut client = Client::connect(format!("127.0.0.1:{}", node.port())).unwrap();
    client.put(b"k", b"v").unwrap();
    client.managed_session.as_mut().unwrap().freshness = Default::default();
    client.put(b"k", b"v").unwrap();
    assert_eq!(puts(&node), [(1, 1), (2, 1)]);
}

#[test]
fn write_is_rejected_if_its_session_never_opens() {
    let node = FakeNode::start(|request| match request.body {
        RequestBody::Write(_) => Reaction::Ignore,
        _ => react_to_other(request),
    });
    let mut client = Client::connect(node.options(LONG_TIMEOUT)).unwrap();
    let result = client.with_time_limit(SHORT_TIMEOUT, |client| client.put(b"k", b"v"));
    assert!(matches!(result, Err(ClientError::Refused(_))), "{result:?}");
}

#[test]
fn bad_arguments_are_explained_and_not_sent() {
    let node = start_node(Vec::new());
    let mut client = Client::connect(node.options(LONG_TIMEOUT)).unwrap();
    let mut plain = node.client(LONG_TIMEOUT);
    let request_count = node.request_count();
    let no_time = ExpiryPolicy::TimeToLive(Duration::ZERO);
    for (error, text) in [
        (plain.put_with_expiry(b"k", b"", ExpiryPolicy::Session).err(), "call `open_session`"),
        (client.put_with_expiry(b"k", b"", ExpiryPolicy::Session).err(), "call `open_session`"),
        (client.put_with_expiry(b"k", b"", no_time).err(), "a TTL must be above zero"),
        (client.put(b"", b"").err(), "this one has 0"),
        (client.get_one(&[0; 70_000]).err(), "this one has 70000"),
        (client.get(&[]).err(), "keys, not 0"),
        (client.scan(&Scan { limit: 0, ..Scan::ALL }).err(), "limit must be at least 1"),
        (client.open_session_for(b"s", Some(Duration::from_millis(5))).err(), "not 5ms"),
        (Client::connect("a:1,b").err(), "\"b\" is not an endpoint"),
        (Client::connect(crate::Options::new(Vec::new())).err(), "no node"),
        (Client::connect_with_config("missing.ini").err(), "missing.ini"),
    ] {
        let error = error.expect(text);
        assert!(error.to_string().contains(text), "{error}");
        assert_eq!(rejection_code(error), RejectionCode::BadRequest);
    }
    assert_eq!(node.request_count(), request_count);
}

#[test]
fn zero_and_very_long_session_timeouts_are_left_to_the_node() {
    let node = start_node(Vec::new());
    let mut client = node.client(LONG_TIMEOUT);
    client.open_session_for(b"s", Some(Duration::ZERO)).unwrap();
    client.ensure_session(b"etcd-lease-1", Some(Duration::from_secs(1_000_000_000))).unwrap();
}

#[cfg(feature = "tokio")]
mod asynchronous {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use bytes::Bytes;
    use raft_model::Index;
    use raft_state::kv::{PageItem, Query};

    use super::*;
    use crate::tests::support::reply_to_read;
    use crate::{AsyncClient, WatchError, WatchStart, WatchUpdate};

    async fn connect(node: &FakeNode) -> AsyncClient {
        AsyncClient::connect(node.options(LONG_TIMEOUT)).await.unwrap()
    }

    #[tokio::test]
    async fn write_moves_to_a_new_session_only_if_it_had_no_effect() {
        for (reactions, succeeds, expected) in failure_cases() {
            for is_one_write in [false, true] {
                let node = start_node(reactions.clone());
                let client = connect(&node).await;
                let first = if is_one_write { client.for_one_write() } else { client.clone() };
                assert_eq!(first.put(b"k", b"v").await.is_ok(), succeeds);
                client.put(b"k", b"v").await.unwrap();
                assert_eq!(puts(&node), expected);
            }
        }
    }

    #[tokio::test]
    async fn cancelled_writes_open_only_one_session() {
        let node = start_node(Vec::new());
        let client = connect(&node).await;
        for _ in 0..3 {
            let mut context = Context::from_waker(Waker::noop());
            assert!(pin!(client.put(b"k", b"dropped")).poll(&mut context).is_pending());
        }
        client.put(b"k", b"v").await.unwrap();
        assert_eq!(node.command_names(), ["session_open", "put"]);
    }

    #[tokio::test]
    async fn unknown_write_is_retried_with_its_number_until_it_is_resolved() {
        // A final rejection ends the call.
        let denied = || reject(RejectionCode::BadRequest);
        let node = start_node(vec![Reaction::Disconnect, denied(), denied()]);
        let client = connect(&node).await;
        let write = client.for_one_write();
        for _ in 0..2 {
            assert!(matches!(write.put(b"k", b"v").await, Err(ClientError::Unknown(_))));
        }
        let error = write.put(b"k", b"other").await.unwrap_err();
        assert!(error.to_string().contains("only repeat its first write"), "{error}");
        for _ in 0..2 {
            assert_eq!(write.put(b"k", b"v").await.unwrap().id.index, Index(5));
        }
        client.put(b"k", b"v").await.unwrap();
        assert_eq!(puts(&node), [(1, 1), (1, 1), (1, 1), (1, 1), (2, 1)]);
    }

    #[tokio::test]
    async fn cancelled_single_write_leaves_the_others_a_new_session() {
        let node = start_node(vec![acknowledge(), Reaction::Ignore]);
        let client = connect(&node).await;
        client.put(b"k", b"v").await.unwrap();
        let write = client.for_one_write();
        tokio::select! {
            result = write.put(b"k", b"v") => panic!("{result:?}"),
            () = async { while puts(&node).len() < 2 { tokio::task::yield_now().await } } => {}
        }
        write.put(b"k", b"v").await.unwrap();
        client.put(b"k", b"v").await.unwrap();
        assert_eq!(puts(&node), [(1, 1), (1, 2), (1, 2), (2, 1)]);
    }

    #[tokio::test]
    async fn single_write_is_fenced_with_the_applications_session() {
        let node = start_node(vec![forget_session()]);
        let client = connect(&node).await;
        client.open_session_for(b"s", Some(LONG_TIMEOUT)).await.unwrap();
        assert!(client.for_one_write().put(b"k", b"v").await.unwrap_err().is_session_ended());
        assert_eq!(node.command_names(), ["session_open", "put"]);
    }

    /// Each scan finds a later version of one key. No watch can resume.
    fn start_forgetful_node() -> FakeNode {
        let mut version = 0;
        FakeNode::start(move |request| match &request.body {
            RequestBody::Read { query, .. }
                if matches!(Query::decode(query), Ok(Query::Scan(_))) =>
            {
                version += 1;
                let item = PageItem { key: b"k", value: Some(b"v"), version, mod_index: Index(2) };
                reply_to_read(1, &Response::Page { items: vec![item], cursor: None })
            }
            RequestBody::Watch { from: None, .. } => {
                Reaction::Reply(ReplyBody::Events { through: Index(9), events: Bytes::new() })
            }
            RequestBody::Watch { .. } => Reaction::Reply(ReplyBody::Gone { first: Index(99) }),
            _ => react_to_other(request),
        })
    }

    #[tokio::test]
    async fn watch_that_falls_behind_reads_the_values_again_or_ends() {
        let node = start_forgetful_node();
        let client = connect(&node).await;
        let mut watch = client.watch("k", WatchStart::Now).await.unwrap();
        node.close_connections();
        assert!(matches!(watch.next().await, Some(Err(WatchError::Gone { .. }))));
        assert!(watch.next().await.is_none());

        let mut watch = client.watch("k", WatchStart::CurrentValues).await.unwrap();
        for version in 1..=3 {
            let update = watch.next().await.unwrap().unwrap();
            let WatchUpdate::Values { records, .. } = update else { panic!("{update:?}") };
            assert_eq!(records[0].version, version);
            node.close_connections();
        }
    }
}
