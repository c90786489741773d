//! Searches by seed for violations of this property: whichever files of running nodes are deleted or
//! damaged, no node stops, and soon each can start from its own disk again, with all data.
//!
//! `LOST_FILES_SEEDS=5000` searches longer. storage/lost_files.rs of the suite `processes` covers
//! what only real directories and the shell have.

use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_model::SplitMix64;
use raft_server::driver::{FatalError, MachineType, NodeEvent};
use raft_storage::{AccessMode, Disk, DiskFile, Inspector, MemoryDisk};
use raft_wire::{ReplyBody, RequestBody, StorageKind};

use super::cluster::{Cluster, ClusterSpec};
use super::machine_wrapper::{NotesMachine, command};
use super::snapshots::{frequent_snapshots, request_snapshot};

/// The directory and the end of the name of each kind of file.
const FILE_KINDS: [(&str, &str); 9] = [
    ("", "identity"),
    ("", "hardstate"),
    ("log", ".seg"),
    ("log", ".seg"),
    ("log", ".tmp"),
    ("snapshots", ".snap"),
    ("snapshots", ".snap.tmp"),
    ("snapshots", ".part"),
    ("snapshots", "receipt"),
];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Harm {
    Delete,
    Truncate,
    /// Another file of the same length, with zeros.
    Replace,
    Overwrite,
}

fn find_files(disk: &MemoryDisk, (directory, suffix): (&str, &str)) -> Vec<PathBuf> {
    let directory = Path::new("/data").join(directory);
    let names = disk.list(&directory).unwrap().into_iter();
    names.filter(|name| name.ends_with(suffix)).map(|name| directory.join(name)).collect()
}

fn inflict(disk: &MemoryDisk, path: &Path, harm: Harm, rng: &mut SplitMix64) {
    let file = disk.open(path, AccessMode::Write).unwrap();
    let length = file.length().unwrap();
    let offset = rng.next_u64() % length.max(1);
    match harm {
        Harm::Delete => disk.remove(path),
        Harm::Truncate => file.cut(offset),
        Harm::Replace => disk.open(path, AccessMode::Create).unwrap().allocate(length),
        Harm::Overwrite => file.write_at(offset, &vec![0xa5; (length - offset).min(5000) as usize]),
    }
    .unwrap();
}

struct Run {
    cluster: Cluster,
    has_custom_machine: bool,
    write_count: u32,
}

impl Run {
    fn send_write(&mut self) -> Option<u64> {
        let leader = self.cluster.leader()?;
        self.write_count += 1;
        let (key, value) = (format!("key{}", self.write_count % 500), "v".repeat(300));
        Some(if self.has_custom_machine {
            self.cluster.send(leader, 0, RequestBody::Write(command(0, value.as_bytes()).into()))
        } else {
            self.cluster.send_put(leader, &key, &value)
        })
    }

    /// Writes once each millisecond, until `count` writes are sent or `is_done`.
    fn write(&mut self, count: u32, is_done: impl Fn(&Cluster) -> bool) {
        for _ in 0..count {
            if is_done(&self.cluster) {
                return;
            }
            self.send_write();
            self.cluster.step();
        }
    }

    /// Checks that the files are intact, and that each node alone has the whole state in them.
    fn assert_recoverable(&mut self) {
        let cluster = &mut self.cluster;
        cluster.converge();
        assert_eq!(cluster.fatal_errors, []);
        let ids = Vec::from_iter(cluster.nodes.keys().copied());
        let hash = cluster.node(1).driver.state_hash();
        for &id in &ids {
            assert_eq!(health_codes(cluster, id), [""; 0]);
        }
        ids.iter().for_each(|id| cluster.kill(*id));
        for &id in &ids {
            let inspector = Inspector::open(cluster.disks[&id].clone(), Path::new("/data"));
            assert_eq!(inspector.unwrap().verify_metadata().unwrap(), []);
            cluster.start(id);
        }
        cluster.wait_for_leader();
        cluster.converge();
        assert_eq!(cluster.node(1).driver.state_hash(), hash);
        for &id in &ids {
            assert_eq!(find_files(&cluster.disks[&id], ("snapshots", ".bad")), [] as [PathBuf; 0]);
        }
    }
}

fn health_codes(cluster: &mut Cluster, id: u16) -> Vec<String> {
    cluster.node(id).driver.status().reasons.into_iter().map(|reason| reason.code).collect()
}

fn on_disk(spec: ClusterSpec) -> ClusterSpec {
    ClusterSpec { storage: StorageKind::Synced, ..spec }
}

/// Returns the kind of file that was harmed, unless none existed.
fn run_seed(seed: u64) -> Option<(&'static str, &'static str)> {
    let mut rng = SplitMix64::new(seed);
    let mut draw = |count: usize| (rng.next_u64() % count as u64) as usize;
    let kind = FILE_KINDS[seed as usize % FILE_KINDS.len()];
    let harm = [Harm::Delete, Harm::Truncate, Harm::Replace, Harm::Overwrite][draw(4)];
    let is_transfer = [".part", "receipt"].contains(&kind.1);
    let node_count = if is_transfer || draw(3) > 0 { 3 } else { 1 };
    let has_lagging_node = is_transfer || node_count == 3 && draw(2) == 0;
    let (has_custom_machine, harms_all_nodes, harms_all_files) =
        (draw(4) == 0, draw(2) == 0, draw(2) == 0);
    // A write into a mapping beyond the end of its file ends the process.
    let may_write = (kind.1, harm) != (".seg", Harm::Truncate);
    let is_busy = draw(2) == 0 && may_write;
    println!(
        "seed {seed}: {harm:?} {kind:?}; {node_count} nodes, lagging {has_lagging_node}, custom \
         {has_custom_machine}, all nodes {harms_all_nodes}, all files {harms_all_files}, busy {is_busy}"
    );
    let mut spec = ClusterSpec { seed, node_count, ..on_disk(frequent_snapshots()) };
    if has_custom_machine {
        spec.machine_type = MachineType::of::<NotesMachine>;
    }
    let (cluster, leader) = Cluster::start_and_settle(spec);
    let mut run = Run { cluster, has_custom_machine, write_count: 0 };
    if has_lagging_node {
        run.cluster.isolate(leader % 3 + 1);
    }
    run.write(if is_transfer { 300 } else { draw(300) as u32 }, |_| false);
    let has_file =
        |cluster: &Cluster| cluster.disks.values().any(|disk| !find_files(disk, kind).is_empty());
    if is_transfer {
        run.cluster.heal();
    }
    run.write(500, has_file);
    if !is_busy && kind.1 == ".seg" {
        run.cluster.run_ms(1200);
    }
    let mut victims = Vec::from_iter(
        run.cluster.disks.values().filter(|disk| !find_files(disk, kind).is_empty()),
    );
    if !harms_all_nodes && !victims.is_empty() {
        victims = vec![victims[draw(victims.len())]];
    }
    let has_harmed = !victims.is_empty();
    for disk in victims {
        let mut paths = find_files(disk, kind);
        if !harms_all_files {
            paths = vec![paths.swap_remove(draw(paths.len()))];
        }
        let mut rng = SplitMix64::new(draw(usize::MAX) as u64);
        paths.iter().for_each(|path| inflict(disk, path, harm, &mut rng));
    }
    run.cluster.run_ms(if may_write { 0 } else { 1100 });
    run.cluster.heal();
    run.write(if is_busy { draw(200) as u32 } else { 0 }, |_| false);
    run.cluster.run_ms(2500);
    if matches!(harm, Harm::Replace | Harm::Overwrite) {
        // Only the scrub finds these. Skip its rest, as if the hosts were suspended.
        run.cluster.now = run.cluster.now + Duration::from_secs(60);
        run.cluster.run_ms(4000);
    }
    run.assert_recoverable();
    has_harmed.then_some(kind)
}

#[test]
fn nodes_repair_any_deleted_or_damaged_file() {
    let seed_count = std::env::var("LOST_FILES_SEEDS").map_or(45, |count| count.parse().unwrap());
    let harmed = Vec::from_iter((0..seed_count).filter_map(run_seed));
    for kind in FILE_KINDS {
        assert!(harmed.contains(&kind), "no run had a file of the kind {kind:?}");
    }
}

/// A single node with two snapshots, whose log starts after the older one.
fn compacted_node() -> Run {
    let (cluster, _) =
        Cluster::start_and_settle(ClusterSpec { node_count: 1, ..on_disk(frequent_snapshots()) });
    let mut run = Run { cluster, has_custom_machine: false, write_count: 0 };
    run.write(200, |_| false);
    request_snapshot(&mut run.cluster, 1);
    run.cluster.run_ms(100);
    run
}

fn delete_all(run: &Run, kind: (&str, &str)) {
    let disk = &run.cluster.disks[&1];
    find_files(disk, kind).iter().for_each(|path| disk.remove(path).unwrap());
}

#[test]
fn health_fails_until_the_lost_snapshots_can_be_replaced() {
    let mut run = compacted_node();
    run.cluster.no_space_for_snapshots.insert(1);
    delete_all(&run, ("snapshots", ".snap"));
    run.cluster.run_ms(1100);
    assert_eq!(health_codes(&mut run.cluster, 1), ["bad_read"]);
    assert_eq!(run.cluster.call(1, RequestBody::Snapshots), ReplyBody::Snapshots(Vec::new()));
    run.cluster.no_space_for_snapshots.clear();
    run.cluster.run_ms(10_100);
    run.assert_recoverable();
}

#[test]
fn shutdown_repairs_what_was_deleted_just_before() {
    for kind in [("snapshots", ".snap"), ("log", ".seg"), ("", "hardstate")] {
        let mut run = compacted_node();
        delete_all(&run, kind);
        let cluster = &mut run.cluster;
        let hash = cluster.node(1).driver.state_hash();
        cluster.stop(1, Duration::from_secs(5));
        cluster.run_until("the node stops", |cluster| cluster.stopped_nodes.contains(&1));
        cluster.kill(1);
        cluster.start(1);
        cluster.wait_for_leader();
        cluster.converge();
        assert_eq!(cluster.node(1).driver.state_hash(), hash);
    }
}

#[test]
fn shutdown_fails_if_its_time_ends_before_the_repair() {
    let mut run = compacted_node();
    run.cluster.no_space_for_snapshots.insert(1);
    delete_all(&run, ("snapshots", ".snap"));
    run.cluster.stop(1, Duration::from_secs(5));
    run.cluster.run_ms(4400);
    assert_eq!(run.cluster.fatal_errors, []);
    run.cluster.run_ms(200);
    assert!(matches!(run.cluster.fatal_errors[..], [(1, FatalError::Corrupt(_)), ..]));
    assert!(run.cluster.stopped_nodes.is_empty());
}

#[test]
fn intact_files_are_never_reported_or_replaced() {
    let (cluster, _) = Cluster::start_and_settle(on_disk(frequent_snapshots()));
    let mut run = Run { cluster, has_custom_machine: false, write_count: 0 };
    for _ in 0..3 {
        run.cluster.now = run.cluster.now + Duration::from_secs(60);
        run.write(600, |_| false);
    }
    let is_finding = |(_, event): &&(u16, NodeEvent)| {
        let text = format!("{event:?}");
        ["ReadFailed", "SnapshotLost", "FileRepaired"].iter().any(|name| text.contains(name))
    };
    assert_eq!(run.cluster.events.iter().filter(is_finding).count(), 0);
}
