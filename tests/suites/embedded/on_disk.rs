//! Tests that an on-disk state machine resumes from its bookmark, and that its bugs are detected.
//!
//! Errors carry the node's exit code: 65 for corrupt data, 70 for a diverged state, 75 for a
//! directory in use, and 78 for a configuration error.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_node::embedded::Node;
use raft_node::machine::{
    Bookmark, BytesMut, Context, Error, Machine, SerdeMachine, SnapshotChunks,
};
use raft_sim::{Request, simulate_with};

use crate::counter::Counter;
use crate::{TestHosts, eventually, increment, read_counter, session_client};

#[test]
fn full_restart_reapplies_no_command() {
    let hosts = TestHosts::new(3);
    let (nodes, _) = hosts.start_all();
    let mut client = session_client(&nodes[0]);
    assert_eq!(increment(&mut client), 1);
    eventually(|| client.take_snapshot());
    assert_eq!(increment(&mut client), 2);
    assert_eq!(increment(&mut client), 3);
    assert_eq!([1, 2, 3].map(|node| read_counter(&hosts, node)), [3; 3]);
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());

    let (_nodes, calls) = hosts.start_all();
    let cached = eventually(|| client.cached_response_bytes(b"test", 3));
    assert_eq!(cached.answer.unwrap().answer, b"3");
    assert_eq!(increment(&mut client), 4);
    assert_eq!([1, 2, 3].map(|node| read_counter(&hosts, node)), [4; 3]);
    assert_eq!((calls.count("apply"), calls.count("clear")), (3, 0));
}

/// One stopped node, whose counter is at 2.
fn stopped_node_at_two() -> TestHosts {
    let hosts = TestHosts::new(1);
    let node = Node::start_with(hosts.options(1), hosts.open_counter(1))
        .expect("the node failed to start");
    let mut client = session_client(&node);
    increment(&mut client);
    increment(&mut client);
    node.shut_down().expect("the node failed to shut down");
    hosts
}

#[test]
fn state_that_does_not_match_its_bookmark_is_rebuilt() {
    let hosts = stopped_node_at_two();
    let mut counter = hosts.open_counter(1);
    counter.value += 1;
    let _node = Node::start_with(hosts.options(1), counter).unwrap();
    assert_eq!(read_counter(&hosts, 1), 2);
}

#[test]
fn machine_is_untouched_if_data_directory_is_foreign_or_locked() {
    let hosts = stopped_node_at_two();
    let other_hosts = TestHosts::new(1);
    let error = Node::start_with(other_hosts.options(1), hosts.open_counter(1)).err().unwrap();
    assert!(error.text.contains("belong to another data directory"), "{error}");
    assert_eq!(hosts.open_counter(1).value, 2);

    let _running = hosts.start_all();
    let second_counter = other_hosts.open_counter(1);
    let calls = second_counter.calls.clone();
    let options = raft_node::embedded::Options::without_file(
        1,
        [(1, crate::free_address())],
        hosts.data_dir(1),
    );
    assert_eq!(Node::start_with(options, second_counter).err().unwrap().code, 75);
    assert_eq!(calls.count("clear"), 0);
}

#[test]
fn machine_of_a_durable_node_is_untouched_with_in_memory_log() {
    let hosts = stopped_node_at_two();
    let mut options = hosts.options(1);
    options.set.push("Cluster.StorageClass=InMemoryStorage".to_owned());
    assert_eq!(Node::start_with(options, hosts.open_counter(1)).err().unwrap().code, 78);
    assert_eq!(hosts.open_counter(1).value, 2);
}

/// An on-disk state machine without `is_empty`, whose snapshot is its text.
struct Text(&'static str);

impl Machine for Text {
    const NAME: &'static str = "text";
    type Command<'a> = ();

    fn decode(_: &[u8]) -> Result<(), Error> {
        Ok(())
    }
    fn apply(&mut self, _: &Context<'_>, (): (), _: &mut BytesMut) -> Result<(), Error> {
        Ok(())
    }
    fn bookmark(&mut self) -> Result<Option<Bookmark>, Error> {
        Ok(Some(Vec::new()))
    }
    fn query(&mut self, _: &Context<'_>, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
        Ok(())
    }
    fn snapshot(&mut self) -> Result<SnapshotChunks, Error> {
        Ok(Box::new([Ok(Vec::new()), Ok(self.0.into())].into_iter()))
    }
    fn clear(&mut self) -> Result<(), Error> {
        self.0 = "";
        Ok(())
    }
    fn restore(&mut self, _: &Context<'_>, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

#[test]
fn new_node_takes_a_machine_with_an_empty_snapshot_for_empty() {
    let hosts = TestHosts::new(3);
    let start = |text| Node::start_with(hosts.options(1), Text(text));
    let error = start("the only copy").err().unwrap();
    assert!(error.code == 78 && error.text.contains("Machine::is_empty"), "{error}");
    start("").unwrap().shut_down().unwrap();
    // The node still has no log from which it could rebuild the machine.
    assert_eq!(start("copied in after a trial").err().unwrap().code, 78);
}

#[test]
fn apply_error_stops_node_without_committing_partial_command() {
    let hosts = stopped_node_at_two();
    let mut counter = hosts.open_counter(1);
    counter.has_full_disk = true;
    let node = Node::start_with(hosts.options(1), counter).unwrap();
    assert_eq!(read_counter(&hosts, 1), 2);
    node.client().propose_bytes("counter", b"0").unwrap_err();
    let error = node.shut_down().unwrap_err();
    assert!(error.text.contains("can't apply a command: no room"), "{error}");
    assert_eq!(hosts.open_counter(1).value, 2);
    let _restarted = hosts.start_all();
    assert_eq!(read_counter(&hosts, 1), 3);
}

#[test]
fn diverged_node_rebuilds_its_machine() {
    let hosts = TestHosts::new(3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let mut counter = hosts.open_counter(id);
        counter.step += u64::from(id == 3);
        nodes.push(Node::start_with(hosts.options(id), counter).unwrap());
    }
    increment(&mut session_client(&nodes[0]));
    assert_eq!(nodes[2].wait().unwrap_err().code, 70);
    assert_eq!(hosts.open_counter(3).value, 2);
    let _restarted = Node::start_with(hosts.options(3), hosts.open_counter(3)).unwrap();
    assert_eq!(read_counter(&hosts, 3), 1);
}

#[test]
fn startup_reads_neither_snapshot_nor_outlined_segments() {
    let hosts = TestHosts::new(1);
    let start = || Node::start_with(hosts.options(1), hosts.open_counter(1));
    let list_files = |subdirectory| {
        let entries = fs::read_dir(hosts.data_dir(1).join(subdirectory)).into_iter().flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
    };
    let node = start().unwrap();
    let mut client = session_client(&node);
    let mut command_count = 0;
    while list_files("outlines").len() < 2 {
        client.propose_bytes("counter", &[b'0'; 500_000]).unwrap();
        command_count += 1;
    }
    eventually(|| client.take_snapshot());
    node.shut_down().unwrap();

    // Startup would fail if it read these corrupted bytes.
    for (path, offset) in [(&list_files("log")[1], 500_000), (&list_files("snapshots")[0], 4150)] {
        let mut bytes = fs::read(path).unwrap();
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    let node = start().unwrap();
    assert_eq!(read_counter(&hosts, 1), command_count);
    assert_eq!(list_files("snapshots")[0].extension().unwrap(), "snap");
    node.shut_down().unwrap();

    // Rebuilding the state machine needs these files and detects the corruption. The next startup
    // then checks for it.
    fs::remove_dir_all(hosts.data_dir(1).join("machine")).unwrap();
    assert_eq!(start().unwrap().wait().unwrap_err().code, 65);
    assert_eq!(start().err().unwrap().code, 65);
}

#[test]
fn machine_starts_empty_each_time_with_in_memory_log() {
    let hosts = TestHosts::new(1);
    for _ in 0..2 {
        let mut options = hosts.options(1);
        options.set.push("Cluster.StorageClass=InMemoryStorage".to_owned());
        let node = Node::start_with(options, hosts.open_counter(1)).unwrap();
        assert_eq!(increment(&mut session_client(&node)), 1);
        node.shut_down().unwrap();
    }
}

#[test]
fn machine_that_outgrows_its_volume_gets_no_more_commands() {
    let hosts = TestHosts::new(1);
    let mut counter = hosts.open_counter(1);
    // The counter reports its value as its size on disk.
    counter.step = 1 << 50;
    let node = Node::start_with(hosts.options(1), counter).unwrap();
    let mut client = session_client(&node);
    increment(&mut client);
    while !eventually(|| client.status()).reasons.iter().any(|reason| reason.code == "volume_full")
    {
    }
    let rejection = client.propose_bytes("counter", b"0").unwrap_err();
    assert!(rejection.to_string().contains("volume"), "{rejection}");
}

/// Stands in for a file that `Default` opens.
static PERSISTED_VALUE: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct StaleDefaultMachine(u64);

impl Default for StaleDefaultMachine {
    fn default() -> StaleDefaultMachine {
        StaleDefaultMachine(PERSISTED_VALUE.load(Ordering::SeqCst))
    }
}

impl SerdeMachine for StaleDefaultMachine {
    const NAME: &'static str = "old-file";
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &Context<'_>, (): ()) {
        self.0 += 1;
        PERSISTED_VALUE.store(self.0, Ordering::SeqCst);
    }

    fn query(&self, _: &Context<'_>, (): ()) {}
}

#[test]
fn machine_that_reopens_old_state_without_bookmark_is_rejected() {
    let hosts = TestHosts::new(1);
    let node = Node::<StaleDefaultMachine>::start(hosts.options(1)).unwrap();
    session_client(&node).propose::<StaleDefaultMachine>(&()).unwrap();
    node.shut_down().unwrap();
    let error = Node::<StaleDefaultMachine>::start(hosts.options(1)).err().unwrap();
    assert!(error.text.contains("would get the commands of the log twice"), "{error}");
    assert_eq!((error.code, PERSISTED_VALUE.load(Ordering::SeqCst)), (78, 1));
}

#[test]
fn simulator_detects_machine_that_writes_outside_its_commit() {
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
