//! The async client against nodes that do what a test says.

use std::collections::BTreeSet;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use raft_state::kv::{Answer, SESSION_WINDOW};
use raft_wire::{HelloRefusal, RequestBody};
use tokio::task::JoinSet;

use super::fake::{FakeNode, Reaction};
use super::parts::{FakeNodeExt, LONG, PUT, by_number, done, numbers, reason, referred, seen};
use crate::{AsyncClient, Failure, Reason};

/// The outcomes of so many puts at once.
async fn put_many(client: &AsyncClient, count: u64) -> Vec<Result<(), Failure>> {
    let put = |client: AsyncClient| async move { client.put(b"k", b"v").await.map(drop) };
    (0..count).map(|_| put(client.clone())).collect::<JoinSet<_>>().join_all().await
}

#[tokio::test]
async fn without_a_session_a_lost_write_is_unknown_and_a_lost_read_is_repeated() {
    // The node cuts the connection at each write, and at the first read.
    let mut reads = 0;
    let node = FakeNode::start(move |request| {
        let RequestBody::Read { .. } = request.body else { return Reaction::Cut };
        reads += 1;
        if reads == 1 { Reaction::Cut } else { seen(1, &Answer::Values(vec![None])) }
    });
    let client = AsyncClient::new(node.options(LONG));
    assert!(matches!(client.put(b"k", b"v").await, Err(Failure::Unknown(_))));
    assert_eq!(client.get_one(b"k").await.unwrap().answer, None);
    assert_eq!(node.count(), 3);
}

#[tokio::test]
async fn writes_that_a_follower_refuses_reach_the_leader_once_and_without_doubt() {
    let leader = FakeNode::start(|_| done(5, &PUT));
    let port = leader.port();
    let follower = FakeNode::start(move |_| referred(port));
    let client = AsyncClient::new(follower.options(LONG));
    assert!(put_many(&client, 3000).await.iter().all(Result::is_ok));
    assert_eq!((leader.count(), leader.hellos().len()), (3000, 1));
}

#[tokio::test]
async fn every_waiting_task_learns_why_no_node_accepts_the_client() {
    let node = FakeNode::refusing(HelloRefusal::WRONG_NAME);
    let options = crate::Options { patient: false, ..node.options(LONG) };
    for result in put_many(&AsyncClient::new(options), 20).await {
        assert!(matches!(reason(result.unwrap_err()), Reason::Door { .. }));
    }
}

#[tokio::test]
async fn a_silent_node_leaves_each_write_unknown_at_its_deadline() {
    let node = FakeNode::start(|request| match request.body {
        RequestBody::Read { .. } => seen(1, &Answer::Values(vec![None])),
        _ => Reaction::Silence,
    });
    let client = AsyncClient::new(node.options(Duration::from_secs(2)));
    // Connect first. A write that was never sent would be refused, not unknown.
    while client.get_one(b"k").await.is_err() {}
    let results = put_many(&client, 20).await;
    assert!(results.iter().all(|result| matches!(result, Err(Failure::Unknown(_)))), "{results:?}");
}

/// The first write is dropped, and stays unanswered until the window is full.
#[tokio::test]
async fn a_dropped_write_keeps_its_number_and_holds_the_window_while_in_flight_and_is_not_sent_again()
 {
    let (report_arrival, arrival) = tokio::sync::oneshot::channel();
    let mut report_arrival = Some(report_arrival);
    let mut has_cut = false;
    let node = by_number(move |number| {
        if number == 1
            && let Some(report) = report_arrival.take()
        {
            report.send(()).unwrap();
            return Reaction::Silence;
        }
        // The lost connection ends the first write, and so lets the window move on.
        if number == SESSION_WINDOW && !has_cut {
            has_cut = true;
            return Reaction::Cut;
        }
        done(number, &PUT)
    });
    let client = AsyncClient::new(node.options(LONG));
    client.open_session(b"s").await.unwrap();
    tokio::select! {
        result = client.put(b"k", b"v") => panic!("{result:?}"),
        _ = arrival => {}
    }
    assert!(put_many(&client, 2 * SESSION_WINDOW).await.iter().all(Result::is_ok));
    let mut used = BTreeSet::new();
    let mut attempts_of_first = 0;
    for (number, lowest, _) in node.requests().iter().filter_map(numbers) {
        attempts_of_first += u32::from(number == 1);
        assert!(lowest == 1 || used.contains(&SESSION_WINDOW), "{number} with {lowest}");
        assert!(number < lowest + SESSION_WINDOW, "{number} with {lowest}");
        used.insert(number);
    }
    assert_eq!(attempts_of_first, 1);
    assert!(used.into_iter().eq(1..=2 * SESSION_WINDOW + 1));
}

#[tokio::test]
async fn a_write_that_is_dropped_while_it_is_queued_is_never_sent() {
    let node = FakeNode::start(|_| done(5, &PUT));
    let client = AsyncClient::new(node.options(LONG));
    let mut context = Context::from_waker(Waker::noop());
    assert!(pin!(client.put(b"k", b"dropped")).poll(&mut context).is_pending());
    client.put(b"k", b"v").await.unwrap();
    assert_eq!(node.count(), 1);
}

#[test]
fn a_write_in_flight_is_unknown_when_the_runtime_shuts_down() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // The client's task runs on the first runtime, and its caller on the second.
    let first = runtime();
    let second = runtime();
    let node = FakeNode::start(|_| Reaction::Silence);
    let client = first.block_on(async { AsyncClient::new(node.options(LONG)) });
    second.block_on(async {
        let mut put = pin!(client.put(b"k", b"v"));
        assert!(put.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        first.shutdown_background();
        assert!(matches!(put.await, Err(Failure::Unknown(_))));
        assert!(matches!(client.put(b"k", b"v").await, Err(Failure::Refused(_))));
    });
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn tls_and_a_token_work_as_in_the_blocking_client() {
    use super::access::{credentials, node_of};

    let authority = super::certificates::Authority::new("CA");
    let node = node_of(&authority);
    let access = crate::Access::new().tls(credentials(&authority, None));
    let client = AsyncClient::with(node.options(LONG).with(&access.token(b"secret").unwrap()));
    // Together these are more than the socket takes at once.
    let put = |client: AsyncClient| async move { client.put(b"k", &vec![7; 900_000]).await };
    let puts: JoinSet<_> = (0..12).map(|_| put(client.clone())).collect();
    assert!(puts.join_all().await.iter().all(Result::is_ok));
    let proofs: Vec<_> =
        node.hellos().into_iter().map(|hello| hello.authentication.proof).collect();
    assert_eq!(proofs, [b"secret"]);
}

#[cfg(feature = "serde")]
#[tokio::test]
async fn another_machine_gets_commands_and_queries() {
    use super::proposals::{Echo, echo};

    let node = echo();
    let client = AsyncClient::new(node.options(LONG));
    // A task takes only futures that are `Send`.
    let task = tokio::spawn(async move {
        client.open_session(b"s").await.unwrap();
        assert_eq!(client.propose::<Echo>(&Some(7)).await.unwrap().answer, 7);
        assert!(matches!(client.propose::<Echo>(&None).await, Err(Failure::Unknown(_))));
        assert_eq!(client.query::<Echo>(&"hello".to_owned()).await.unwrap().answer, "hello");
        assert_eq!(client.propose_bytes("echo", b"a").await.unwrap().answer, b"a");
        assert_eq!(client.query_bytes("echo", b"b").await.unwrap().answer, b"b");
    });
    task.await.unwrap();
}
