//! Sessions that belong to the user who has opened them, in a whole cluster.

use raft_model::LogTime;
use raft_server::driver::{ClientId, Identity};
use raft_state::kv::{
    Command, KeyRange, Operation, PermissionChange, Query, SessionId, SessionPart,
};
use raft_wire::{FOREIGN_SESSION, ReplyBody, RequestBody};

use super::access::{ALICE, ROOT, ask, cluster, introduce};
use super::cluster::{Cluster, Shape};
use super::permissions::{changed, command, read, token, users, watch};

/// A user who may read and write all keys.
const BOTH: ClientId = ClientId(102);

fn start() -> (Cluster, u16) {
    let (mut cluster, leader) = cluster(Shape::default());
    cluster.identify(BOTH, leader, &Identity::Token(token("both")));
    (cluster, leader)
}

const fn id(name: &[u8]) -> SessionId<'_> {
    SessionId { name, opened_at: LogTime(5) }
}

fn put(name: &[u8], number: u64, value: &[u8]) -> RequestBody {
    let session = Some(SessionPart { id: id(name), number, lowest: 1 });
    command(Command::Change { session, operation: Operation::Put { key: b"a/b/1", value } })
}

fn reply(cluster: &mut Cluster, client: ClientId, number: u16, body: RequestBody) -> ReplyBody {
    let request = cluster.ask_as(client, number, 0, body);
    cluster.reply(request)
}

fn is_foreign(reply: &ReplyBody) -> bool {
    matches!(reply, ReplyBody::Refused { text, .. } if text == FOREIGN_SESSION)
}

#[test]
fn of_two_users_who_open_a_name_at_the_same_time_the_second_is_refused() {
    let (mut cluster, leader) = start();
    let watched = cluster.ask_as(ROOT, leader, 0, watch(&KeyRange::all()));
    cluster.run(5);
    let first = cluster.ask_as(ALICE, leader, 0, put(b"job", 1, b"first"));
    assert!(is_foreign(&reply(&mut cluster, BOTH, leader, put(b"job", 1, b"second"))));
    assert_eq!(cluster.wait_for(first), "done");
    assert_eq!(ask(&mut cluster, ALICE, leader, put(b"job", 2, b"third")), "done");
    let told = |cluster: &Cluster| format!("{:?}", cluster.streamed(watched));
    cluster.until("the watch tells it", |cluster| told(cluster).contains("third"));
    assert!(told(&cluster).contains("first") && !told(&cluster).contains("second"));
    cluster.converge();
}

#[test]
fn an_admin_may_read_and_close_the_session_of_another_user_and_nothing_else() {
    let (mut cluster, leader) = start();
    assert_eq!(ask(&mut cluster, ALICE, leader, put(b"job", 1, b"v")), "done");
    let open = command(Command::OpenSession { id: id(b"job"), timeout: None });
    let close = command(Command::CloseSession(id(b"job")));
    let outcome = read(&Query::Outcome { name: b"job", number: 1 });
    for (request, [by_user, by_admin]) in [
        (put(b"job", 2, b"v"), [false, false]),
        (open, [false, false]),
        (read(&Query::Session { name: b"job" }), [true, true]),
        (outcome, [false, true]),
        (close, [false, true]),
    ] {
        for (client, may) in [(BOTH, by_user), (ROOT, by_admin)] {
            let reply = reply(&mut cluster, client, leader, request.clone());
            let is_done = matches!(reply, ReplyBody::Done { .. } | ReplyBody::Answer { .. });
            assert_eq!((is_done, is_foreign(&reply)), (may, !may), "{request:?}: {reply:?}");
        }
    }
    assert!(cluster.node(leader).driver.state().session(b"job").unwrap().is_closed());
}

#[test]
fn a_leader_that_has_just_started_lets_nobody_into_the_session_of_another_user() {
    // Permissions are turned on long before the upgrade, so the leader applies that first.
    let mut cluster = Cluster::new(Shape::default());
    cluster.kill(3);
    cluster.nodes.values_mut().for_each(|node| node.driver.initial_members_support(5));
    let leader = cluster.elect();
    cluster.run(20);
    introduce(&mut cluster);
    for change in users().into_iter().chain([PermissionChange::Enable { by: "root" }]) {
        let is_newer =
            matches!(change, PermissionChange::SetRole { name: "watcher" | "saver", .. });
        let expected = if is_newer { "unsupported" } else { "done" };
        assert_eq!(ask(&mut cluster, ROOT, leader, changed(&change)), expected);
    }
    for _ in 0..2000 {
        cluster.ask_as(ALICE, leader, 0, put(b"earlier", 1, b"v"));
    }
    cluster.start(3);
    cluster.until("the upgrade", |it| it.feature_level(leader) > 5);
    assert_eq!(ask(&mut cluster, ALICE, leader, put(b"job", 1, b"v")), "done");
    assert_eq!(ask(&mut cluster, ROOT, leader, put(b"earlier", 2, b"v")), "done", "it goes on");
    cluster.converge();
    (1..=3).for_each(|number| cluster.kill(number));
    (1..=3).for_each(|number| cluster.start(number));
    introduce(&mut cluster);
    let leader = cluster.elect();
    let attempts: Vec<u64> = (0..100)
        .map(|_| {
            cluster.step();
            cluster.ask_as(ROOT, leader, 0, put(b"job", 2, b"v"))
        })
        .collect();
    let outcomes: Vec<String> = attempts.into_iter().map(|it| cluster.wait_for(it)).collect();
    assert!(
        !outcomes.contains(&"done".to_owned()) && outcomes[99] == "unsupported",
        "{outcomes:?}"
    );
}

#[test]
fn only_the_sessions_of_the_gate_itself_serve_several_users() {
    let (mut cluster, leader) = start();
    for (name, second) in [
        ("gate-0123456789abcdef-1", "done"),
        ("gate-etcd-0123456789abcdef", "done"),
        ("gate-1", "unsupported"),
        ("gate-of-the-payments1", "unsupported"),
    ] {
        assert_eq!(ask(&mut cluster, ALICE, leader, put(name.as_bytes(), 1, b"v")), "done");
        assert_eq!(ask(&mut cluster, BOTH, leader, put(name.as_bytes(), 2, b"v")), second);
    }
}
