//! Tests of the async client against scripted fake nodes.

use std::collections::BTreeSet;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use raft_state::kv::{Command, Operation, Response, SESSION_WINDOW, SessionHeader};
use raft_wire::{HelloRejection, RejectionCode, RequestBody};
use tokio::task::JoinSet;

use super::fake::{FakeNode, Reaction};
use super::support::{
    FakeNodeExt, LONG_TIMEOUT, PUT_RESPONSE, redirect_to, rejection_reason, reply_to_read,
    reply_to_write, session_fields, start_session_node,
};
use crate::{AsyncClient, ClientError, ClientRequest, RejectionReason};

/// Runs `count` concurrent puts and returns their outcomes.
async fn put_many(client: &AsyncClient, count: u64) -> Vec<Result<(), ClientError>> {
    let put = |client: AsyncClient| async move { client.put(b"k", b"v").await.map(drop) };
    (0..count).map(|_| put(client.clone())).collect::<JoinSet<_>>().join_all().await
}

#[tokio::test]
async fn without_session_lost_write_is_unknown_and_lost_read_is_retried() {
    // The node drops the connection on every write and on the first read.
    let mut read_count = 0;
    let node = FakeNode::start(move |request| {
        let RequestBody::Read { .. } = request.body else { return Reaction::Disconnect };
        read_count += 1;
        if read_count == 1 {
            Reaction::Disconnect
        } else {
            reply_to_read(1, &Response::Values(vec![None]))
        }
    });
    let client = AsyncClient::new(node.options(LONG_TIMEOUT));
    assert!(matches!(client.put(b"k", b"v").await, Err(ClientError::Unknown(_))));
    assert_eq!(client.get_one(b"k").await.unwrap().answer, None);
    assert_eq!(node.request_count(), 3);
}

#[tokio::test]
async fn redirected_writes_reach_the_leader_exactly_once() {
    let leader = FakeNode::start(|_| reply_to_write(5, &PUT_RESPONSE));
    let port = leader.port();
    let follower = FakeNode::start(move |_| redirect_to(port));
    let client = AsyncClient::new(follower.options(LONG_TIMEOUT));
    assert!(put_many(&client, 3000).await.iter().all(Result::is_ok));
    // Each connection sends one hello, so all writes shared a connection.
    assert_eq!((leader.request_count(), leader.hellos().len()), (3000, 1));
}

#[tokio::test]
async fn handshake_rejection_is_reported_to_every_task() {
    let node = FakeNode::rejecting(HelloRejection::WRONG_NAME);
    let options = crate::Options { patient: false, ..node.options(LONG_TIMEOUT) };
    for result in put_many(&AsyncClient::new(options), 20).await {
        assert!(matches!(rejection_reason(result.unwrap_err()), RejectionReason::Door { .. }));
    }
}

#[tokio::test]
async fn writes_to_unresponsive_node_time_out_as_unknown() {
    let node = FakeNode::start(|request| match request.body {
        RequestBody::Read { .. } => reply_to_read(1, &Response::Values(vec![None])),
        _ => Reaction::Ignore,
    });
    let client = AsyncClient::new(node.options(Duration::from_secs(2)));
    // Connect first. A write that was never sent would be rejected, not unknown.
    while client.get_one(b"k").await.is_err() {}
    let results = put_many(&client, 20).await;
    assert!(
        results.iter().all(|result| matches!(result, Err(ClientError::Unknown(_)))),
        "{results:?}"
    );
}

/// The first write's future is dropped, and the write gets no response until the session's window
/// of `SESSION_WINDOW` sequence numbers is full.
#[tokio::test]
async fn dropped_in_flight_write_holds_the_window_and_is_not_retried() {
    let (arrival_tx, arrival_rx) = tokio::sync::oneshot::channel();
    let mut arrival_tx = Some(arrival_tx);
    let mut has_disconnected = false;
    let node = start_session_node(move |seq| {
        if seq == 1
            && let Some(tx) = arrival_tx.take()
        {
            tx.send(()).unwrap();
            return Reaction::Ignore;
        }
        // The disconnect fails the first write, which lets the window advance.
        if seq == SESSION_WINDOW && !has_disconnected {
            has_disconnected = true;
            return Reaction::Disconnect;
        }
        reply_to_write(seq, &PUT_RESPONSE)
    });
    let client = AsyncClient::new(node.options(LONG_TIMEOUT));
    client.open_session(b"s").await.unwrap();
    tokio::select! {
        result = client.put(b"k", b"v") => panic!("{result:?}"),
        _ = arrival_rx => {}
    }
    assert!(put_many(&client, 2 * SESSION_WINDOW).await.iter().all(Result::is_ok));
    let mut used_seqs = BTreeSet::new();
    let mut first_write_attempts = 0;
    for (seq, lowest_seq, _) in node.requests().iter().filter_map(session_fields) {
        first_write_attempts += u32::from(seq == 1);
        assert!(lowest_seq == 1 || used_seqs.contains(&SESSION_WINDOW), "{seq} with {lowest_seq}");
        assert!(seq < lowest_seq + SESSION_WINDOW, "{seq} with {lowest_seq}");
        used_seqs.insert(seq);
    }
    assert_eq!(first_write_attempts, 1);
    assert!(used_seqs.into_iter().eq(1..=2 * SESSION_WINDOW + 1));
}

#[tokio::test]
async fn write_dropped_while_queued_is_never_sent() {
    let node = FakeNode::start(|_| reply_to_write(5, &PUT_RESPONSE));
    let client = AsyncClient::new(node.options(LONG_TIMEOUT));
    let mut context = Context::from_waker(Waker::noop());
    assert!(pin!(client.put(b"k", b"dropped")).poll(&mut context).is_pending());
    client.put(b"k", b"v").await.unwrap();
    assert_eq!(node.request_count(), 1);
}

#[test]
fn in_flight_write_is_unknown_after_runtime_shutdown() {
    let new_runtime =
        || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // The client's task and its caller run on separate runtimes.
    let task_runtime = new_runtime();
    let caller_runtime = new_runtime();
    let node = FakeNode::start(|_| Reaction::Ignore);
    let client = task_runtime.block_on(async { AsyncClient::new(node.options(LONG_TIMEOUT)) });
    caller_runtime.block_on(async {
        let mut put = pin!(client.put(b"k", b"v"));
        assert!(put.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        task_runtime.shutdown_background();
        assert!(matches!(put.await, Err(ClientError::Unknown(_))));
        assert!(matches!(client.put(b"k", b"v").await, Err(ClientError::Refused(_))));
    });
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn async_client_supports_tls_and_tokens() {
    use super::auth::{load_credentials, start_node_signed_by};

    let authority = super::certificates::TestCa::new("CA");
    let node = start_node_signed_by(&authority);
    let auth = crate::ClientAuth::new().tls(load_credentials(&authority, None));
    let client = AsyncClient::from_setup(
        node.options(LONG_TIMEOUT).with_auth(&auth.token(b"secret").unwrap()),
    );
    // Together, these writes exceed the socket's send buffer.
    let put = |client: AsyncClient| async move { client.put(b"k", &vec![7; 900_000]).await };
    let puts: JoinSet<_> = (0..12).map(|_| put(client.clone())).collect();
    assert!(puts.join_all().await.iter().all(Result::is_ok));
    let proofs: Vec<_> =
        node.hellos().into_iter().map(|hello| hello.authentication.proof).collect();
    assert_eq!(proofs, [b"secret"]);
}

#[cfg(feature = "serde")]
#[tokio::test]
async fn custom_state_machine_receives_commands_and_queries() {
    use super::custom_machine::{EchoMachine, start_echo_node};

    let node = start_echo_node();
    let client = AsyncClient::new(node.options(LONG_TIMEOUT));
    // Spawning also checks that the futures are `Send`.
    let task = tokio::spawn(async move {
        client.open_session(b"s").await.unwrap();
        assert_eq!(client.propose::<EchoMachine>(&Some(7)).await.unwrap().answer, 7);
        assert!(matches!(client.propose::<EchoMachine>(&None).await, Err(ClientError::Unknown(_))));
        assert_eq!(client.query::<EchoMachine>(&"hello".to_owned()).await.unwrap().answer, "hello");
        assert_eq!(client.propose_bytes("echo", b"a").await.unwrap().answer, b"a");
        assert_eq!(client.query_bytes("echo", b"b").await.unwrap().answer, b"b");
    });
    task.await.unwrap();
}

#[tokio::test]
async fn retry_gives_up_its_old_number_and_a_full_window_is_busy() {
    let node = start_session_node(|seq| reply_to_write(seq, &PUT_RESPONSE));
    let client = AsyncClient::new(node.options(LONG_TIMEOUT));
    client.open_session(b"s").await.unwrap();
    let write = async |seq: &mut _, timeout| {
        let operation = Operation::Put { key: b"k", value: b"v" };
        let command = |session: Option<SessionHeader<'_>>| {
            ClientRequest::command(&Command::Change { session, operation })
        };
        client.write_retaining_seq(command, seq, timeout).await
    };
    let mut oldest = None;
    write(&mut oldest, LONG_TIMEOUT).await.unwrap();
    assert!(put_many(&client, SESSION_WINDOW - 1).await.iter().all(Result::is_ok));
    let error = write(&mut None, Duration::from_millis(10)).await.unwrap_err();
    assert!(matches!(
        rejection_reason(error),
        RejectionReason::Node { code: RejectionCode::Busy, .. }
    ));
    write(&mut oldest, LONG_TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn put_that_gets_no_sequence_number_in_time_is_busy() {
    let node = start_session_node(|seq| reply_to_write(seq, &PUT_RESPONSE));
    let client = AsyncClient::new(node.options(Duration::from_secs(4)));
    client.open_session(b"s").await.unwrap();
    let mut numbers: Vec<_> = (0..SESSION_WINDOW).map(|_| None).collect();
    for seq in &mut numbers {
        let unsendable = ClientError::rejected(RejectionReason::CannotConnect, Vec::new());
        client.write_retaining_seq(|_| Err(unsendable), seq, LONG_TIMEOUT).await.unwrap_err();
    }
    let reason = rejection_reason(client.put(b"k", b"v").await.unwrap_err());
    assert!(
        matches!(reason, RejectionReason::Node { code: RejectionCode::Busy, .. }),
        "{reason:?}"
    );
}
