//! From when on a change of users and roles counts, in a whole cluster.

use raft_model::{Index, LogId};
use raft_server::driver::{ClientId, Identity, Notice};
use raft_state::kv::{
    FEATURE_LEVEL, KeyRange, KnownUsers, Operation, PermissionChange, Query, Scan, TokenHash,
    UserQuery,
};
use raft_wire::{Consistency, LogQuestion, NodeQuestion, ReplyBody, RequestBody};

use super::cluster::{CLIENT, Cluster, Shape, member};
use super::permissions::{changed, encoded, put, read, token, users, watch, write};
use super::snapshots::{installs, often};

pub(super) const ALICE: ClientId = ClientId(100);
pub(super) const ROOT: ClientId = ClientId(101);

/// A cluster with these users. Permissions are in force, and the two clients are known to all nodes.
pub(super) fn cluster(shape: Shape) -> (Cluster, u16) {
    let (mut cluster, leader) = with_users(shape);
    introduce(&mut cluster);
    let enable = changed(&PermissionChange::Enable { by: "root" });
    assert_eq!(ask(&mut cluster, ROOT, leader, enable), "done");
    cluster.converge();
    (cluster, leader)
}

/// A cluster with the same users, in which permissions aren't in force.
fn with_users(shape: Shape) -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::elected(shape);
    cluster.until("users are supported", |it| it.feature_level(leader) == FEATURE_LEVEL);
    for change in users() {
        assert_eq!(ask(&mut cluster, CLIENT, leader, changed(&change)), "done");
    }
    (cluster, leader)
}

pub(super) fn introduce(cluster: &mut Cluster) {
    for number in cluster.nodes.keys().copied().collect::<Vec<_>>() {
        cluster.identify(ALICE, number, &Identity::Token(token("alice")));
        cluster.identify(ROOT, number, &Identity::Token(token("root")));
    }
}

pub(super) fn ask(
    cluster: &mut Cluster,
    client: ClientId,
    number: u16,
    body: RequestBody,
) -> String {
    let request = cluster.ask_as(client, number, 0, body);
    cluster.wait_for(request)
}

fn get(key: &[u8]) -> RequestBody {
    read(&Query::Get { keys: vec![key] })
}

/// Takes all permissions away from alice.
fn revoke() -> RequestBody {
    changed(&PermissionChange::SetUser { name: "alice", roles: [].into() })
}

#[test]
fn permissions_are_in_force_only_after_an_admin_has_shown_to_be_reachable() {
    let (mut cluster, leader) = with_users(Shape::default());
    introduce(&mut cluster);
    let enable = |by| changed(&PermissionChange::Enable { by });
    let follower = leader % 3 + 1;
    assert_eq!(ask(&mut cluster, CLIENT, follower, enable("root")), "not_leader", "it may lag");
    assert_eq!(ask(&mut cluster, CLIENT, leader, enable("root")), "unsupported");
    assert_eq!(ask(&mut cluster, ALICE, leader, enable("root")), "unsupported");
    let refused = cluster.ask_as(ALICE, leader, 0, enable("alice"));
    assert_eq!(cluster.wait_for(refused), "done", "the state machine has decided");
    let ReplyBody::Done { answer, .. } = &cluster.replies[&refused].body else { panic!() };
    assert!(PermissionChange::decode_answer(answer).unwrap().is_err());
    assert_eq!(ask(&mut cluster, CLIENT, leader, put(b"k")), "done", "everybody may still write");
    let watched = cluster.ask_as(CLIENT, leader, 0, watch(&KeyRange::all()));
    assert_eq!(ask(&mut cluster, ROOT, leader, enable("root")), "done");
    assert_eq!(cluster.wait_for(watched), "unsupported", "nobody watches on who isn't a user");
    assert_eq!(ask(&mut cluster, CLIENT, leader, put(b"k")), "unsupported");
    assert_eq!(ask(&mut cluster, CLIENT, leader, get(b"k")), "unsupported");
    assert_eq!(ask(&mut cluster, ROOT, leader, get(b"k")), "v");
    assert_eq!(ask(&mut cluster, ALICE, leader, put(b"a/b/1")), "done");
    assert_eq!(ask(&mut cluster, ALICE, leader, put(b"a/1")), "unsupported");
}

#[test]
fn a_client_may_ask_which_user_it_is_whatever_it_may_do() {
    let (mut cluster, leader) = cluster(Shape::default());
    let tokens = vec![token("root"), TokenHash::of(b"guessed")];
    let query = encoded(|out| UserQuery { tokens }.encode(out));
    let consistency = Consistency::Linearizable;
    for (client, user) in [(ALICE, Some("alice")), (CLIENT, None)] {
        for number in [leader, leader % 3 + 1] {
            let body = RequestBody::Read { consistency, query: query.clone() };
            let request = cluster.ask_as(client, number, 0, body);
            let ReplyBody::Answer { answer, .. } = &cluster.reply(request) else { panic!() };
            let known = KnownUsers::decode_answer(answer).unwrap();
            assert_eq!((known.is_enabled, known.client.as_deref()), (true, user));
            assert_eq!(cluster.node(number).driver.user_of(client).as_deref(), user);
            assert_eq!(known.owners, [Some("root".to_owned()), None]);
        }
    }
}

#[test]
fn not_every_user_may_ask_a_node_about_itself() {
    let (mut cluster, leader) = cluster(Shape::default());
    let query = encoded(|out| NodeQuestion::Clients.encode(out));
    let asked = || RequestBody::Read { consistency: Consistency::Stale, query: query.clone() };
    for number in [leader, leader % 3 + 1] {
        assert_eq!(ask(&mut cluster, ALICE, number, asked()), "unsupported");
        let request = cluster.ask_as(ROOT, number, 0, asked());
        let ReplyBody::Answer { answer, .. } = &cluster.reply(request) else { panic!() };
        assert_eq!(answer, &b"Clients"[..]);
    }
}

#[test]
fn every_node_knows_a_new_permission_when_it_answers_a_read() {
    let (mut cluster, leader) = cluster(Shape::default());
    for turn in 0..20 {
        let roles = if turn % 2 == 0 { ["reader"].into() } else { [].into() };
        let change = changed(&PermissionChange::SetUser { name: "alice", roles });
        assert_eq!(ask(&mut cluster, ROOT, leader, change), "done");
        let follower = leader % 3 + 1;
        assert_eq!(ask(&mut cluster, ALICE, follower, put(b"k")), "not_leader");
        let expected = if turn % 2 == 0 { "absent" } else { "unsupported" };
        assert_eq!(ask(&mut cluster, ALICE, follower, get(b"k")), expected, "turn {turn}");
    }
}

#[test]
fn a_permission_that_is_taken_away_ends_watches_and_scans() {
    let (mut cluster, leader) = cluster(Shape::default());
    for number in 0..20 {
        let key = format!("a/b/{number}");
        let operation = Operation::Put { key: key.as_bytes(), value: &[7; 60_000] };
        assert_eq!(ask(&mut cluster, ROOT, leader, write(operation)), "done");
    }
    let keys = KeyRange::prefix(b"a/b/");
    let watched = cluster.ask_as(ALICE, leader, 0, watch(&keys));
    let others = cluster.ask_as(ROOT, leader, 0, watch(&keys));
    cluster.run(5);
    cluster.silent.insert(ALICE);
    let query = encoded(|out| Query::Scan(Scan { prefix: b"a/b/", ..Scan::ALL }).encode(out));
    let consistency = Consistency::Linearizable;
    let scanned = cluster.ask_as(ALICE, leader, 0, RequestBody::Scan { consistency, query });
    cluster.until("a page waits for the client", |cluster| cluster.held_bytes() > 100_000);
    assert_eq!(ask(&mut cluster, ROOT, leader, revoke()), "done");
    assert_eq!(ask(&mut cluster, ROOT, leader, put(b"a/b/secret")), "done");
    cluster.listen(ALICE);
    assert_eq!(cluster.wait_for(watched), "unsupported");
    assert_eq!(cluster.wait_for(scanned), "unsupported");
    let told = format!("{:?}", cluster.streamed(watched));
    assert!(!told.contains("secret"), "{told}");
    let is_told = |cluster: &Cluster| format!("{:?}", cluster.streamed(others)).contains("secret");
    cluster.until("the other watch goes on", |cluster| is_told(cluster));
    assert_eq!(ask(&mut cluster, ALICE, leader, watch(&keys)), "unsupported");
}

#[test]
fn a_watch_that_ends_for_lack_of_a_permission_is_audited() {
    let (mut cluster, leader) = cluster(Shape::default());
    let watched = cluster.ask_as(ALICE, leader, 0, watch(&KeyRange::prefix(b"a/b/")));
    cluster.run(5);
    assert_eq!(ask(&mut cluster, ROOT, leader, revoke()), "done");
    assert_eq!(cluster.wait_for(watched), "unsupported");
    let reasons = cluster.notices_of(leader).filter_map(|notice| match notice {
        Notice::Refused(incident) => Some(incident.reason.as_str()),
        _ => None,
    });
    let reasons: Vec<&str> = reasons.collect();
    assert_eq!(reasons, ["user alice may not read the keys from (hidden)"]);
}

#[test]
fn a_new_leader_accepts_no_write_by_a_permission_that_was_taken_away_before() {
    for seed in 1..20 {
        let (mut cluster, leader) = cluster(Shape { seed, ..Shape::default() });
        assert_eq!(ask(&mut cluster, ROOT, leader, revoke()), "done");
        // The others have the entry, but may not know yet that it is committed.
        cluster.kill(leader);
        cluster.until("another leader", |cluster| cluster.leader().is_some());
        let next = cluster.leader().unwrap();
        let first = ask(&mut cluster, ALICE, next, put(b"a/b/1"));
        assert!(["not_yet", "unsupported"].contains(&first.as_str()), "{first}");
        cluster.elect();
        cluster.run(20);
        assert_eq!(ask(&mut cluster, ALICE, next, put(b"a/b/1")), "unsupported");
        assert_eq!(ask(&mut cluster, ROOT, next, get(b"a/b/1")), "absent");
    }
}

#[test]
fn a_write_that_arrives_with_a_change_of_permissions_waits_for_its_outcome() {
    let (mut cluster, leader) = cluster(Shape::default());
    let change = cluster.ask_as(ROOT, leader, 0, revoke());
    let write = cluster.ask_as(ALICE, leader, 0, put(b"a/b/1"));
    assert_eq!(cluster.wait_for(write), "not_yet");
    assert_eq!(cluster.wait_for(change), "done");
    assert_eq!(ask(&mut cluster, ALICE, leader, put(b"a/b/1")), "unsupported");
    let follower = leader % 3 + 1;
    assert_eq!(ask(&mut cluster, ROOT, follower, revoke()), "not_leader");
    cluster.run(50);
    let snapshots = ask(&mut cluster, ROOT, follower, RequestBody::Snapshots);
    assert_eq!(snapshots, "Snapshots([])", "a refused change holds up nothing");
}

#[test]
fn permissions_cannot_be_turned_on_while_the_last_token_of_an_admin_is_removed() {
    let (mut cluster, leader) = cluster(Shape::default());
    assert_eq!(ask(&mut cluster, ROOT, leader, changed(&PermissionChange::Disable)), "done");
    let remove = PermissionChange::RemoveToken { user: "root", token: token("root") };
    let removed = cluster.ask_as(ROOT, leader, 0, changed(&remove));
    let enable = changed(&PermissionChange::Enable { by: "root" });
    let enabled = cluster.ask_as(ROOT, leader, 0, enable);
    assert_eq!(cluster.wait_for(removed), "done");
    assert_eq!(cluster.wait_for(enabled), "not_yet");
}

#[test]
fn a_change_that_a_snapshot_has_replaced_holds_up_no_write() {
    let (mut cluster, old) = cluster(often());
    cluster.isolate(old);
    for _ in 0..400 {
        cluster.ask_as(ROOT, old, 0, put(b"lost"));
    }
    cluster.ask_as(ROOT, old, 0, revoke());
    cluster.until("another leader", |cluster| cluster.leader().is_some_and(|leader| leader != old));
    let next = cluster.elect();
    for _ in 0..100 {
        let operation = Operation::Put { key: b"k", value: &[7; 400] };
        assert_eq!(ask(&mut cluster, ROOT, next, write(operation)), "done");
    }
    ask(&mut cluster, ROOT, next, RequestBody::TakeSnapshot);
    cluster.run(50);
    let last = |cluster: &Cluster, number| cluster.nodes[&number].driver.raft().last().index;
    assert!(last(&cluster, old) > last(&cluster, next) + 10);
    cluster.heal();
    cluster.converge();
    assert_eq!(installs(&cluster, old), 1);
    let transfer = RequestBody::Transfer(Some(member(old).id));
    assert_eq!(ask(&mut cluster, ROOT, next, transfer), format!("leader {old}"));
    assert_eq!(ask(&mut cluster, ROOT, old, put(b"k")), "done");
}

#[test]
fn a_node_that_has_just_started_lets_nobody_in_by_an_earlier_state() {
    let (mut cluster, _) = cluster(Shape::lone());
    cluster.kill(1);
    cluster.start(1);
    assert_eq!(cluster.applied(1), Index::ZERO, "it has to apply the log first");
    let stale = RequestBody::Read {
        consistency: Consistency::Stale,
        query: encoded(|out| Query::Get { keys: vec![b"k"] }.encode(out)),
    };
    for request in [stale, watch(&KeyRange::all()), RequestBody::Snapshots] {
        assert_eq!(ask(&mut cluster, CLIENT, 1, request), "not_yet");
    }
    cluster.identify(ALICE, 1, &Identity::Node);
    let snapshots = ask(&mut cluster, ALICE, 1, RequestBody::Snapshots);
    assert_eq!(snapshots, "Snapshots([])", "another node may need them to start");
    cluster.elect();
    cluster.until("the log is applied", |cluster| cluster.applied(1) > Index(20));
    cluster.run(5);
    assert_eq!(ask(&mut cluster, CLIENT, 1, put(b"k")), "unsupported");
    introduce(&mut cluster);
    assert_eq!(ask(&mut cluster, ROOT, 1, put(b"k")), "done");
}

#[test]
fn a_node_without_a_majority_answers_if_permissions_were_never_turned_on() {
    let (mut cluster, _) = with_users(Shape::default());
    cluster.converge();
    for number in 1..=3 {
        cluster.kill(number);
    }
    cluster.start(3);
    assert_eq!(ask(&mut cluster, CLIENT, 3, RequestBody::Snapshots), "Snapshots([])");
    let question = LogQuestion { behind: vec![LogId::ORIGIN], until: None };
    let entries = ask(&mut cluster, CLIENT, 3, RequestBody::Log(question));
    assert!(entries.starts_with("Log"), "{entries}");
}

#[test]
fn an_operator_who_is_locked_out_gets_in_at_a_node_that_ignores_permissions() {
    let (mut cluster, _) = cluster(Shape::lone());
    assert_eq!(ask(&mut cluster, CLIENT, 1, revoke()), "unsupported");
    cluster.node(1).driver.ignore_permissions();
    let lost = PermissionChange::AddToken { user: "root", token: TokenHash::of(b"new") };
    assert_eq!(ask(&mut cluster, CLIENT, 1, changed(&lost)), "done");
}
