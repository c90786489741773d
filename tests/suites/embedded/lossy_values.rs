//! Tests that the simulator rejects a `SerdeMachine` whose values don't survive their encoding, and
//! that a real node and its client cope with such values.

use std::net::IpAddr;

use raft_node::embedded::Node;
use raft_node::machine::{Context, SerdeMachine};
use raft_sim::{Request, simulate, to_cbor};
use serde::{Deserialize, Serialize};

use crate::{TestHosts, eventually, session_client};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Settings {
    limit: Option<Option<u8>>,
    entries: Vec<Entry>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Entry {
    Host { address: IpAddr },
    Quota { bytes: u128 },
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Command {
    SetHost,
    AddQuota,
    LiftLimit,
    Acknowledge,
    Ignore(Option<Option<u8>>),
}

fn host() -> Entry {
    Entry::Host { address: IpAddr::from([192, 0, 2, 1]) }
}

impl SerdeMachine for Settings {
    const NAME: &'static str = "settings";
    type Command = Command;
    type Reply = Option<()>;
    type Query = ();
    /// The first entry, and whether the limit was lifted.
    type Answer = (Option<Entry>, bool);

    fn apply(&mut self, _: &Context<'_>, command: Command) -> Option<()> {
        match command {
            Command::SetHost => self.entries = vec![host()],
            Command::AddQuota => self.entries.push(Entry::Quota { bytes: 1 }),
            Command::LiftLimit => self.limit = Some(None),
            Command::Acknowledge => return Some(()),
            Command::Ignore(_) => {}
        }
        None
    }

    fn query(&self, _: &Context<'_>, (): ()) -> (Option<Entry>, bool) {
        (self.entries.first().cloned(), self.limit == Some(None))
    }
}

/// Returns the simulator's finding for a workload of one command, or an empty string.
fn finding(command: Command) -> String {
    let request = Request::Command(to_cbor(&command).expect("a command can be encoded"));
    let result = simulate(1, move |_| request.clone(), |_: &Settings| Ok(()));
    result.err().map(|error| error.finding.text).unwrap_or_default()
}

#[test]
fn simulator_reports_lossy_values_in_every_run() {
    for _ in 0..2 {
        let text = finding(Command::LiftLimit);
        assert!(text.contains("the state has `Some(None)`") && text.contains("`limit`"), "{text}");
    }
    let text = finding(Command::Acknowledge);
    assert!(text.contains("a reply has `Some(None)`"), "{text}");
    let text = finding(Command::Ignore(Some(None)));
    assert!(text.contains("a command or query has `Some(None)`"), "{text}");
    assert_eq!(finding(Command::SetHost), "");
}

#[test]
fn simulator_reports_unrestorable_state() {
    let text = finding(Command::AddQuota);
    assert!(text.contains("the state can't be decoded again") && text.contains("u128"), "{text}");
}

#[test]
fn node_restarts_after_restorable_and_unrestorable_snapshots() {
    let hosts = TestHosts::new(1);
    let node = Node::<Settings>::start(hosts.options(1)).unwrap();
    let mut client = session_client(&node);
    client.propose::<Settings>(&Command::SetHost).unwrap();
    eventually(|| client.take_snapshot());
    let error = client.propose::<Settings>(&Command::Ignore(Some(None))).unwrap_err().to_string();
    assert!(error.contains("`Some(None)`") && error.contains("nothing was sent"), "{error}");
    client.propose::<Settings>(&Command::LiftLimit).unwrap();
    let error = client.take_snapshot().unwrap_err();
    assert!(error.to_string().contains("`limit`"), "{error}");
    client.propose::<Settings>(&Command::AddQuota).unwrap();
    let error = client.take_snapshot().unwrap_err();
    assert!(error.to_string().contains("u128"), "{error}");
    let reasons = eventually(|| client.status()).reasons;
    assert!(reasons.iter().any(|reason| reason.code == "snapshot_unrestorable"), "{reasons:?}");
    node.shut_down().unwrap();

    let node = Node::<Settings>::start(hosts.options(1)).unwrap();
    assert_eq!(eventually(|| node.client().query::<Settings>(&())).answer, (Some(host()), true));
}
