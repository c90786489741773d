//! Measures how long a node takes to start from a directory, and compares it with plainly reading
//! the same files.

use std::fs::{self, File, OpenOptions, read_dir};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::OFlags;
use rustix::process::Pid;

use crate::node::Node;
use crate::processes;
use crate::turns::mixed;

/// How much a start reads at a time.
const READ_BYTES: usize = 1 << 20;

/// The alignment that `O_DIRECT` requires of addresses and lengths.
const ALIGNMENT: usize = 4096;

/// How often the output of a starting node is read. This is the resolution of the start's time.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The results for a start and for plain reading.
pub(crate) struct Figures {
    pub(crate) log_bytes: u64,
    pub(crate) snapshot_bytes: u64,
    pub(crate) read: Duration,
    pub(crate) start: Duration,
    /// The processor time of the start.
    pub(crate) processor: Duration,
}

/// Leaves two snapshots in the directory, and this many bytes of log after the older one.
pub(crate) fn prepare(node: &mut Node, data: &Path, keys: u64, log_bytes: u64) {
    for _ in 0..2 {
        node.take_snapshot();
    }
    let length = |path: &PathBuf| fs::metadata(path).map_or(0, |found| found.len());
    let log = data.join("1/log");
    node.write(
        |place| mixed(place + 1) % keys,
        |now| {
            let is_time = now.turns.len() % 256 == 0;
            is_time && files(&log, "seg").iter().map(length).sum::<u64>() >= log_bytes
        },
    );
}

/// Measures both. They read from the disk, not from the page cache.
pub(crate) fn measure(data: &Path) -> Figures {
    let log = files(&data.join("1/log"), "seg");
    let snapshots = files(&data.join("1/snapshots"), "snap");
    // A start loads the newest snapshot. Of the other one it reads only the head and the foot.
    let snapshots = &snapshots[snapshots.len().saturating_sub(1)..];
    let begun = Instant::now();
    let mut buffer = vec![0; READ_BYTES + ALIGNMENT];
    let mut read = |paths: &[PathBuf]| paths.iter().map(|path| read(path, &mut buffer)).sum();
    let (log_bytes, snapshot_bytes) = (read(&log), read(snapshots));
    let read = begun.elapsed();
    let (start, processor) = start(data);
    Figures { log_bytes, snapshot_bytes, read, start, processor }
}

/// The files with this extension, in the order of their names.
fn files(directory: &Path, ending: &str) -> Vec<PathBuf> {
    let entries = read_dir(directory).expect("the node made it");
    let paths = entries.map(|entry| entry.expect("it can be listed").path());
    let mut paths: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|found| found == ending)).collect();
    paths.sort();
    paths
}

/// Reads the file past the page cache. Returns its length.
fn read(path: &Path, buffer: &mut [u8]) -> u64 {
    let flags = OFlags::DIRECT.bits().cast_signed();
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(path);
    let mut file: File = opened.expect("the file system has O_DIRECT");
    let shift = buffer.as_ptr().align_offset(ALIGNMENT);
    let room = &mut buffer[shift..shift + READ_BYTES];
    let mut bytes = 0;
    loop {
        match file.read(room).expect("the disk is good") {
            0 => return bytes,
            count => bytes += count as u64,
        }
    }
}

/// Starts a node in a process of its own, waits until it reports that it listens, and stops it.
/// Returns how long the start took, and how much processor time.
fn start(data: &Path) -> (Duration, Duration) {
    let mut cluster = processes::cluster(1, "");
    let directory = data.join("1").display().to_string();
    let begun = Instant::now();
    cluster.start_node_with(1, &["--data", &directory]);
    let node = cluster.node(1);
    // `wait_for_output` polls too seldom, and gives up before a very large state is loaded.
    while !node.output().contains("listening on") {
        assert!(node.runs(), "the node didn't start");
        thread::sleep(POLL_INTERVAL);
    }
    let took = begun.elapsed();
    let processor = processor_time_of(node.pid());
    node.shut_down();
    (took, processor)
}

/// The processor time of all threads of a process, with a resolution of 10 ms.
fn processor_time_of(process: Pid) -> Duration {
    let text = fs::read_to_string(format!("/proc/{process}/stat")).expect("Linux has it");
    let (_, fields) = text.rsplit_once(')').expect("the name stands in brackets");
    let ticks = fields.split(' ').skip(12).take(2).map(|field| field.parse::<u64>());
    let ticks: u64 = ticks.map(|ticks| ticks.expect("times are numbers")).sum();
    Duration::from_millis(ticks * 10)
}
