//! Nodes inside this process, used as an embedding program does.

#[expect(dead_code, reason = "these tests start their nodes themselves")]
mod lone_node;

use std::time::Duration;
use std::{iter, thread};

use raft_node::embedded::{Node, Options};
use raft_node::machine::{BytesMut, Chunks, Context, Error, StateMachine};
use tempfile::TempDir;

/// After any command, its chunks are errors without end. With `ONLY_FILES`, those for a hash are still good.
#[derive(Default)]
struct Brittle<const ONLY_FILES: bool> {
    is_broken: bool,
}

impl<const ONLY_FILES: bool> StateMachine for Brittle<ONLY_FILES> {
    const NAME: &'static str = "brittle";
    type Command<'a> = ();

    fn decode(_: &[u8]) -> Result<(), Error> {
        Ok(())
    }
    fn apply(&mut self, _: &Context<'_>, (): (), _: &mut BytesMut) {
        self.is_broken = true;
    }
    fn query(&self, _: &Context<'_>, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
        Ok(())
    }
    fn snapshot(&self) -> Chunks {
        let is_broken = self.is_broken;
        Box::new(iter::from_fn(move || {
            let is_for_file = thread::current().name() == Some("raft-files");
            (is_broken && (is_for_file || !ONLY_FILES)).then(|| Err("no ink".into()))
        }))
    }
    fn restore(&mut self, _: &Context<'_>, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

fn start_lone<M: StateMachine>() -> (Node<M>, TempDir) {
    lone_node::deadline::start();
    let directory = TempDir::new().expect("there is room");
    let path = directory.path().join("raft.ini");
    std::fs::write(&path, lone_node::file(lone_node::free_port(), "", "")).expect("there is room");
    let node = Node::start(Options::new(path, "1")).expect("it starts");
    (node, directory)
}

fn assert_stops_with_its_error<M: StateMachine>() {
    let (node, _directory) = start_lone::<M>();
    let mut client = node.client();
    while !node.has_stopped() {
        let snapshot = client.within(Duration::from_secs(1), |client| {
            client.propose_bytes(M::NAME, b"")?;
            client.take_snapshot()
        });
        assert!(snapshot.is_err());
    }
    let stopped = node.wait().expect_err("it has failed");
    assert!(stopped.text.contains("can't encode its state: no ink"), "{stopped}");
    assert!(!stopped.text.contains("panicked"), "{stopped}");
    assert_eq!(node.shut_down().expect_err("it has failed").code, 134);
}

#[test]
fn an_error_in_a_snapshot_comes_back_to_the_program() {
    assert_stops_with_its_error::<Brittle<true>>();
}

#[test]
fn an_error_in_the_default_hash_comes_back_without_a_panic() {
    assert_stops_with_its_error::<Brittle<false>>();
}

#[test]
#[should_panic(expected = "no ink")]
fn a_program_that_calls_the_default_hash_gets_no_wrong_one() {
    Brittle::<false> { is_broken: true }.hash();
}

#[tokio::test]
async fn a_task_waits_for_the_shutdown() {
    let (node, _directory) = start_lone::<Brittle<true>>();
    let (outcome, ()) = tokio::join!(node.stopped(), async { node.begin_shutdown() });
    outcome.unwrap();
    assert!(node.has_stopped());
    node.stopped().await.unwrap();
}
