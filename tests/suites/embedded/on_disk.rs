//! A machine on disk resumes, and its mistakes are caught.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_node::embedded::Node;
use raft_node::machine::{Context, SerdeMachine};
use raft_sim::{Request, simulate_with};

use crate::counter::Counter;
use crate::{Hosts, eventually, in_session, increment, value_at};

#[test]
fn after_a_restart_of_all_nodes_no_command_is_applied_again() {
    let hosts = Hosts::new(3);
    let (nodes, _) = hosts.start_all();
    let mut client = in_session(&nodes[0]);
    assert_eq!(increment(&mut client), 1);
    eventually(|| client.take_snapshot());
    assert_eq!(increment(&mut client), 2);
    assert_eq!(increment(&mut client), 3);
    assert_eq!([1, 2, 3].map(|node| value_at(&hosts, node)), [3; 3]);
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());

    let (_nodes, calls) = hosts.start_all();
    let remembered = eventually(|| client.remembered_bytes(b"test", 3));
    assert_eq!(remembered.answer.unwrap().answer, b"3");
    assert_eq!(increment(&mut client), 4);
    assert_eq!([1, 2, 3].map(|node| value_at(&hosts, node)), [4; 3]);
    assert_eq!((calls.of("apply"), calls.of("clear")), (3, 0));
}

/// One stopped node, whose counter is at 2.
fn counted_to_two() -> Hosts {
    let hosts = Hosts::new(1);
    let node = Node::start_with(hosts.options(1), hosts.counter(1)).expect("it starts");
    let mut client = in_session(&node);
    increment(&mut client);
    increment(&mut client);
    node.shut_down().expect("it stops");
    hosts
}

#[test]
fn a_state_that_does_not_match_its_bookmark_is_rebuilt() {
    let hosts = counted_to_two();
    let mut counter = hosts.counter(1);
    counter.value += 1;
    let _node = Node::start_with(hosts.options(1), counter).unwrap();
    assert_eq!(value_at(&hosts, 1), 2);
}

#[test]
fn the_machine_of_another_or_of_a_busy_directory_is_left_alone() {
    let hosts = counted_to_two();
    let other = Hosts::new(1);
    let stopped = Node::start_with(other.options(1), hosts.counter(1)).err().unwrap();
    assert!(stopped.text.contains("belong to another data directory"), "{stopped}");
    assert_eq!(hosts.counter(1).value, 2);

    let _running = hosts.start_all();
    let twin = other.counter(1);
    let calls = twin.calls.clone();
    let options =
        raft_node::embedded::Options::without_file(1, [(1, crate::free_address())], hosts.data(1));
    assert_eq!(Node::start_with(options, twin).err().unwrap().code, 75);
    assert_eq!(calls.of("clear"), 0);
}

#[test]
fn an_error_in_apply_stops_the_node_and_half_a_command_is_not_committed() {
    let hosts = counted_to_two();
    let mut counter = hosts.counter(1);
    counter.has_full_disk = true;
    let node = Node::start_with(hosts.options(1), counter).unwrap();
    assert_eq!(value_at(&hosts, 1), 2);
    node.client().propose_bytes("counter", b"0").unwrap_err();
    let stopped = node.shut_down().unwrap_err();
    assert!(stopped.text.contains("can't apply a command: no room"), "{stopped}");
    assert_eq!(hosts.counter(1).value, 2);
    let _mended = hosts.start_all();
    assert_eq!(value_at(&hosts, 1), 3);
}

#[test]
fn a_node_that_differs_rebuilds_its_machine() {
    let hosts = Hosts::new(3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let mut counter = hosts.counter(id);
        counter.step += u64::from(id == 3);
        nodes.push(Node::start_with(hosts.options(id), counter).unwrap());
    }
    increment(&mut in_session(&nodes[0]));
    assert_eq!(nodes[2].wait().unwrap_err().code, 70);
    assert_eq!(hosts.counter(3).value, 2);
    let _mended = Node::start_with(hosts.options(3), hosts.counter(3)).unwrap();
    assert_eq!(value_at(&hosts, 3), 1);
}

#[test]
fn a_start_reads_neither_the_snapshot_nor_outlined_segments() {
    let hosts = Hosts::new(1);
    let start = || Node::start_with(hosts.options(1), hosts.counter(1));
    let files = |folder| {
        let entries = fs::read_dir(hosts.data(1).join(folder)).into_iter().flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
    };
    let node = start().unwrap();
    let mut client = in_session(&node);
    let mut count = 0;
    while files("outlines").len() < 2 {
        client.propose_bytes("counter", &[b'0'; 500_000]).unwrap();
        count += 1;
    }
    eventually(|| client.take_snapshot());
    node.shut_down().unwrap();

    // A start that read these bytes would refuse them.
    for (path, offset) in [(&files("log")[1], 500_000), (&files("snapshots")[0], 4150)] {
        let mut bytes = fs::read(path).unwrap();
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    let node = start().unwrap();
    assert_eq!(value_at(&hosts, 1), count);
    assert_eq!(files("snapshots")[0].extension().unwrap(), "snap");
    node.shut_down().unwrap();

    // Whoever needs them finds the damage, and the next start looks for it.
    fs::remove_dir_all(hosts.data(1).join("machine")).unwrap();
    assert_eq!(start().unwrap().wait().unwrap_err().code, 65);
    assert_eq!(start().err().unwrap().code, 65);
}

#[test]
fn with_a_log_in_memory_the_machine_begins_empty_each_time() {
    let hosts = Hosts::new(1);
    for _ in 0..2 {
        let mut options = hosts.options(1);
        options.set.push("Cluster.StorageClass=InMemoryStorage".to_owned());
        let node = Node::start_with(options, hosts.counter(1)).unwrap();
        assert_eq!(increment(&mut in_session(&node)), 1);
        node.shut_down().unwrap();
    }
}

#[test]
fn a_machine_that_outgrows_its_volume_gets_no_more_data() {
    let hosts = Hosts::new(1);
    let mut counter = hosts.counter(1);
    counter.step = 1 << 50;
    let node = Node::start_with(hosts.options(1), counter).unwrap();
    let mut client = in_session(&node);
    increment(&mut client);
    while !eventually(|| client.status()).reasons.iter().any(|reason| reason.code == "volume_full")
    {
    }
    let refusal = client.propose_bytes("counter", b"0").unwrap_err();
    assert!(refusal.to_string().contains("volume"), "{refusal}");
}

/// Stands for a file that `Default` opens.
static OLD_FILE: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct OpensOldFile(u64);

impl Default for OpensOldFile {
    fn default() -> OpensOldFile {
        OpensOldFile(OLD_FILE.load(Ordering::SeqCst))
    }
}

impl SerdeMachine for OpensOldFile {
    const NAME: &'static str = "old-file";
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &Context<'_>, (): ()) {
        self.0 += 1;
        OLD_FILE.store(self.0, Ordering::SeqCst);
    }

    fn query(&self, _: &Context<'_>, (): ()) {}
}

#[test]
fn a_machine_that_opens_its_old_file_without_a_bookmark_is_refused() {
    let hosts = Hosts::new(1);
    let node = Node::<OpensOldFile>::start(hosts.options(1)).unwrap();
    in_session(&node).propose::<OpensOldFile>(&()).unwrap();
    node.shut_down().unwrap();
    let stopped = Node::<OpensOldFile>::start(hosts.options(1)).err().unwrap();
    assert!(stopped.text.contains("would get the commands of the log twice"), "{stopped}");
    assert_eq!((stopped.code, OLD_FILE.load(Ordering::SeqCst)), (78, 1));
}

#[test]
fn the_simulator_finds_a_machine_that_writes_outside_its_commit() {
    let run = |seed, saves_early| {
        let open = move |directory: &_| {
            let mut counter = Counter::open(directory)?;
            counter.saves_early = saves_early;
            Ok(counter)
        };
        simulate_with(seed, open, |_| Request::Command(b"0".to_vec()), |_| Ok(()))
    };
    let failure = (1..10).find_map(|seed| run(seed, true).err()).unwrap();
    assert!(failure.finding.text.contains("doesn't match its bookmark"), "{failure}");
    run(failure.seed, false).unwrap();
}
