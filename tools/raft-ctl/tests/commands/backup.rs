//! `snapshot save`: a saved file is complete or doesn't exist, whatever happens meanwhile.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Command as Process;
use std::time::Duration;
use std::{fs, thread};

use bytes::Bytes;
use raft_model::MAX_CHUNK_BYTES;
use raft_wire::{KeptSnapshot, RefusalCode};
use rustix::process::{Pid, Signal, kill_process};

use crate::snapshot_files::stored;
use crate::support::{FakeCluster, Giving, Mood, Ran, endpoints, interruptible, raft_ctl};

const CHUNK: u64 = MAX_CHUNK_BYTES as u64;

/// A directory for saved files.
struct Place {
    directory: tempfile::TempDir,
    file: PathBuf,
}

impl Place {
    fn new() -> Place {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("backup.snap");
        Place { directory, file }
    }

    /// Runs `snapshot save` of the file against the nodes.
    fn save(&self, nodes: &[&FakeCluster], more: &[&str]) -> Ran {
        let endpoints = endpoints(nodes);
        let file = self.file.display().to_string();
        let command = ["-e", &endpoints, "-t", "1s", "snapshot", "save", &file];
        raft_ctl(&[&command[..], more].concat(), b"")
    }

    /// The names of all files in the directory.
    fn names(&self) -> Vec<String> {
        let names = fs::read_dir(self.directory.path()).unwrap();
        names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Checks that the command fails with these codes, as JSON and as text, and leaves no file.
    #[track_caller]
    fn refuses(&self, nodes: &[&FakeCluster], more: &[&str], exit: i32, code: &str) -> Ran {
        let before = self.names();
        let ran = self.save(nodes, &[more, &["--json"]].concat());
        assert_eq!(ran.code, exit, "{ran:?}");
        assert!(ran.out.contains(&format!("\"code\":\"{code}\"")), "{}", ran.out);
        assert!(ran.err.contains("  hint: "), "{}", ran.err);
        assert_eq!(self.names(), before, "something is left");
        ran
    }
}

fn file() -> (KeptSnapshot, Bytes) {
    let stored = stored(200, &[b'v'; 1000]);
    (stored.kept, stored.bytes())
}

fn leader(file: &(KeptSnapshot, Bytes), giving: Giving) -> FakeCluster {
    FakeCluster::giving(1, Mood::Good, std::slice::from_ref(file), giving)
}

fn follower(file: &(KeptSnapshot, Bytes)) -> FakeCluster {
    FakeCluster::giving(2, Mood::Leaderless, std::slice::from_ref(file), Giving::Whole)
}

#[test]
fn the_newest_snapshot_is_saved_from_the_leader() {
    let (file, place) = (file(), Place::new());
    let older = stored(100, b"v");
    let files = [file.clone(), (older.kept, older.bytes())];
    let (leader, other) =
        (FakeCluster::giving(1, Mood::Good, &files, Giving::Whole), follower(&file));
    let ran = place.save(&[&other, &leader], &["--json"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(fs::read(&place.file).unwrap(), file.1);
    assert_eq!(place.names(), ["backup.snap"]);
    assert_eq!(other.offsets(), []);
    let head = format!(
        "{{\"v\":1,\"outcome\":\"ok\",\"dry_run\":false,\"file\":\"{}\",\"index\":200,\"term\":4,\
         \"time\":\"2026-11-23T11:08:37.000Z\",\"time_nanoseconds\":1795432117000000000,\
         \"bytes\":{},\"hash\":\"{:032x}\",\"nodes\":[1],\"seconds\":",
        place.file.display(),
        file.1.len(),
        file.0.id.hash
    );
    assert!(ran.out.starts_with(&head), "{}", ran.out);

    let place = Place::new();
    let ran = place.save(&[&other, &leader], &["--index", "100"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(fs::read(&place.file).unwrap(), older.bytes());
    assert!(ran.out.starts_with("saved 100@4 from node 1  "), "{}", ran.out);
    assert!(ran.out.ends_with(", verified\n"), "{}", ran.out);
    let name = place.file.display().to_string();
    assert_eq!(raft_ctl(&["snapshot", "verify", &name], b"").code, 0);
}

#[test]
fn without_a_leader_any_node_will_do() {
    let (file, place) = (file(), Place::new());
    let ran = place.save(&[&follower(&file)], &[]);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(fs::read(&place.file).unwrap(), file.1);
}

#[test]
fn a_broken_connection_is_gone_on_from_at_the_same_node() {
    let (file, place) = (file(), Place::new());
    let leader = leader(&file, Giving::CutAt(CHUNK * 3 / 2));
    let ran = place.save(&[&leader], &["--json"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(fs::read(&place.file).unwrap(), file.1);
    assert_eq!(leader.offsets(), [0, CHUNK, CHUNK, 2 * CHUNK, 3 * CHUNK]);
}

#[test]
fn where_a_node_goes_away_another_one_with_the_same_snapshot_gives_the_rest() {
    let file = file();
    for trouble in [Giving::DeadFrom, Giving::GoneFrom, Giving::SilentFrom] {
        let place = Place::new();
        let (leader, other) = (leader(&file, trouble(CHUNK * 3 / 2)), follower(&file));
        let ran = place.save(&[&leader, &other], &["--json", "-t", "3s"]);
        assert_eq!(ran.code, 0, "{ran:?}");
        assert_eq!(fs::read(&place.file).unwrap(), file.1);
        assert_eq!(other.offsets(), [CHUNK, 2 * CHUNK, 3 * CHUNK]);
        assert!(ran.out.contains("\"nodes\":[1,2],"), "{}", ran.out);
    }
}

#[test]
fn a_node_that_gets_the_snapshot_only_meanwhile_gives_the_rest() {
    let file = file();
    for trouble in [Giving::DeadFrom, Giving::GoneFrom] {
        let place = Place::new();
        let leader = leader(&file, trouble(CHUNK * 3 / 2));
        let late =
            FakeCluster::giving(2, Mood::Leaderless, std::slice::from_ref(&file), Giving::Late);
        let ran = place.save(&[&leader, &late], &["--trigger", "--json", "-t", "10s"]);
        assert_eq!(ran.code, 0, "{ran:?}");
        assert_eq!(fs::read(&place.file).unwrap(), file.1);
        assert_eq!(late.offsets(), [CHUNK, 2 * CHUNK, 3 * CHUNK]);
    }
}

#[test]
fn a_snapshot_that_goes_meanwhile_leaves_nothing() {
    let (file, place) = (file(), Place::new());
    let leader = leader(&file, Giving::GoneFrom(CHUNK * 3 / 2));
    // The other node keeps only another snapshot.
    let older = stored(100, b"v");
    let files = [(older.kept, older.bytes())];
    let other = FakeCluster::giving(2, Mood::Leaderless, &files, Giving::Whole);
    let ran = place.refuses(&[&leader, &other], &[], 4, "snapshot_gone");
    assert!(ran.err.contains("60.0 KiB of 206.3 KiB had been read"), "{}", ran.err);
    assert!(ran.out.contains("\"retry_safe\":true"), "{}", ran.out);
}

#[test]
fn nodes_that_stop_giving_leave_nothing() {
    let (file, place) = (file(), Place::new());
    let silent = leader(&file, Giving::SilentFrom(CHUNK));
    place.refuses(&[&silent], &[], 4, "timed_out");
    let dead = leader(&file, Giving::DeadFrom(CHUNK));
    let ran = place.refuses(&[&dead], &[], 4, "timed_out");
    assert!(ran.err.contains("60.0 KiB of 206.3 KiB had been read"), "{}", ran.err);
}

#[test]
fn a_save_that_is_interrupted_leaves_nothing() {
    let (file, place) = (file(), Place::new());
    let leader = leader(&file, Giving::SilentFrom(CHUNK));
    let endpoint = leader.endpoint();
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM] {
        let mut save = interruptible(env!("CARGO_BIN_EXE_raft-ctl"))
            .args(["-e", &endpoint, "snapshot", "save"])
            .arg(&place.file)
            .spawn()
            .unwrap();
        while place.names().is_empty() {
            thread::sleep(Duration::from_millis(5));
        }
        kill_process(Pid::from_child(&save), signal).unwrap();
        assert_eq!(save.wait().unwrap().signal(), Some(signal.as_raw()));
        assert!(place.names().is_empty(), "{:?}", place.names());
    }
}

#[test]
fn a_save_goes_on_after_a_signal_that_its_parent_ignores() {
    let (file, place) = (file(), Place::new());
    let leader = leader(&file, Giving::SilentFrom(CHUNK));
    let endpoint = leader.endpoint();
    let mut save = Process::new("sh")
        .args(["-c", "trap '' HUP; exec \"$0\" -e \"$2\" snapshot save \"$1\""])
        .arg(env!("CARGO_BIN_EXE_raft-ctl"))
        .arg(&place.file)
        .arg(&endpoint)
        .spawn()
        .unwrap();
    while place.names().is_empty() {
        thread::sleep(Duration::from_millis(5));
    }
    // Of two pending signals, the one with the lower number is delivered first.
    kill_process(Pid::from_child(&save), Signal::HUP).unwrap();
    kill_process(Pid::from_child(&save), Signal::TERM).unwrap();
    assert_eq!(save.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    assert!(place.names().is_empty(), "{:?}", place.names());
}

#[test]
fn what_a_killed_save_has_left_is_no_obstacle_to_one_with_its_number() {
    let (file, place) = (file(), Place::new());
    let leader = leader(&file, Giving::Whole);
    let endpoint = leader.endpoint();
    // The program replaces the shell, so it has the shell's process id.
    let saved = Process::new("sh")
        .args(["-c", "echo rest > \"$1.$$.tmp\" && exec \"$0\" -e \"$2\" snapshot save \"$1\""])
        .arg(env!("CARGO_BIN_EXE_raft-ctl"))
        .arg(&place.file)
        .arg(&endpoint)
        .output()
        .unwrap();
    assert!(saved.status.success(), "{saved:?}");
    assert_eq!(fs::read(&place.file).unwrap(), file.1);
    assert_eq!(place.names(), ["backup.snap"]);
}

#[test]
fn bytes_that_are_not_the_snapshots_are_refused() {
    let (file, place) = (file(), Place::new());
    for at in [20, CHUNK, file.1.len() as u64 - 1] {
        let ran = place.refuses(&[&leader(&file, Giving::WrongAt(at))], &[], 7, "corrupt");
        assert!(ran.err.contains("node 1 sent something else than snapshot 200@4"), "{}", ran.err);
    }
    place.refuses(&[&leader(&file, Giving::TooMuch)], &[], 7, "corrupt");
    // The file is valid, but it isn't the one that the node has named.
    let another = stored(200, &[b'w'; 1000]);
    let wrong = leader(&(file.0, another.bytes()), Giving::Whole);
    place.refuses(&[&wrong], &[], 7, "corrupt");
    fs::write(&place.file, "before").unwrap();
    place.refuses(&[&wrong], &["--force"], 7, "corrupt");
    assert_eq!(fs::read(&place.file).unwrap(), b"before");
}

#[test]
fn a_file_that_is_there_is_replaced_only_by_force() {
    let (file, place) = (file(), Place::new());
    let leader = leader(&file, Giving::Whole);
    fs::write(&place.file, "before").unwrap();
    place.refuses(&[&leader], &[], 6, "file_exists");
    place.refuses(&[&leader], &["--dry-run"], 6, "file_exists");
    assert_eq!(fs::read(&place.file).unwrap(), b"before");
    assert_eq!(leader.offsets(), []);
    assert_eq!(place.save(&[&leader], &["--force"]).code, 0);
    assert_eq!(fs::read(&place.file).unwrap(), file.1);
    assert_eq!(place.names(), ["backup.snap"]);
}

#[test]
fn what_is_no_place_for_a_file_is_refused() {
    let place = Place::new();
    let directory = place.directory.path().display().to_string();
    for (name, exit) in [("-", 2), (&directory, 2), ("..", 2), ("/nowhere/at/all", 8)] {
        let ran = raft_ctl(&["-e", "127.0.0.1:1", "snapshot", "save", name, "--json"], b"");
        assert_eq!(ran.code, exit, "{name}: {ran:?}");
    }
}

#[test]
fn where_nothing_is_kept_nothing_is_saved() {
    let (file, place) = (file(), Place::new());
    let none = FakeCluster::start(Mood::Good);
    let ran = place.refuses(&[&none], &[], 1, "no_snapshot");
    assert!(ran.err.contains("take one first with --trigger"), "{}", ran.err);
    let ran = place.refuses(&[&leader(&file, Giving::Whole)], &["--index", "7"], 1, "no_snapshot");
    assert!(ran.err.contains("doesn't keep a snapshot of entry 7"), "{}", ran.err);
}

#[test]
fn different_snapshots_of_one_entry_are_not_chosen_from() {
    let (file, place) = (file(), Place::new());
    let another = stored(200, &[b'w'; 1000]);
    let leader = leader(&file, Giving::Whole);
    let other = follower(&(another.kept, another.bytes()));
    let ran = place.refuses(&[&leader, &other], &[], 6, "snapshots_differ");
    assert!(ran.err.contains("node 2  200@4  206.3 KiB  hash "), "{}", ran.err);
    // With --node, the user has chosen a snapshot.
    assert_eq!(place.save(&[&other], &["--node", "2"]).code, 0);
    assert_eq!(fs::read(&place.file).unwrap(), another.bytes());
}

#[test]
fn a_snapshot_is_taken_first_where_that_is_wanted() {
    let (file, place) = (file(), Place::new());
    let leader = leader(&file, Giving::Whole);
    let ran = place.save(&[&leader], &["--trigger", "--dry-run", "--json"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(ran.out.contains("\"dry_run\":true,") && ran.out.contains("\"index\":null,"));
    assert_eq!(place.save(&[&leader], &["--trigger"]).code, 0);
    assert_eq!(fs::read(&place.file).unwrap(), file.1);
    let place = Place::new();
    place.refuses(&[&follower(&file)], &["--trigger"], 4, "no_leader");
    let leaderless = FakeCluster::start(Mood::Refusing(RefusalCode::NoLeader));
    place.refuses(&[&leaderless], &["--trigger", "--dry-run"], 4, "no_leader");
}

#[test]
fn a_dry_run_says_what_would_be_saved() {
    let (file, place) = (file(), Place::new());
    let leader = leader(&file, Giving::Whole);
    let ran = place.save(&[&leader], &["--dry-run"]);
    assert_eq!((ran.code, ran.out.as_str()), (0, "would save 200@4 from node 1  206.3 KiB\n"));
    let ran = place.save(&[&leader], &["--dry-run", "--json"]);
    assert!(ran.out.ends_with("\"nodes\":[1],\"seconds\":null}\n"), "{}", ran.out);
    assert_eq!((place.names(), leader.offsets()), (Vec::new(), Vec::new()));
}
