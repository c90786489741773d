//! What happens to the bucket, the cluster and the archivers. Each of these runs as a process until it is
//! killed, and then leaves no fault behind.

use std::mem;
use std::time::Duration;

use raft_archive::Error;
use raft_archive::archiver::Settings;

use super::bucket::{Request, Trouble};
use super::process::Process;

/// One round of a fault: a pause, the fault, and its end.
pub(super) type Fault = fn(&Process) -> Result<(), Error>;

pub(super) const FAULTS: [Fault; 6] = [trouble, lose_files, unmount, fill, restart, roll_back];

const TROUBLES: [Trouble; 8] = [
    Trouble::Slow,
    Trouble::Flaky,
    Trouble::DropsMergedFiles,
    Trouble::Refuses(Request::List),
    Trouble::Refuses(Request::Read),
    Trouble::Refuses(Request::WriteLog),
    Trouble::Refuses(Request::WriteBase),
    Trouble::Refuses(Request::Delete),
];

/// Entries of this size fill more than one file after an outage.
const LARGE_COMMAND_BYTES: usize = 300 << 10;

impl Process {
    fn pause_seconds(&self, low: u64, high: u64) -> Result<(), Error> {
        let milliseconds = self.world().random.spread(low * 1000, high * 1000);
        self.pause(Duration::from_millis(milliseconds))
    }
}

/// Clients write in bursts, and the nodes take snapshots.
pub(super) fn write(process: &Process) -> Result<(), Error> {
    let is_large = process.world().random.permille(10);
    let writes = process.world().random.spread(1, 30);
    for _ in 0..writes {
        let pause = process.world().random.spread(100_000_000, 2_000_000_000);
        process.pause(Duration::from_nanos(pause))?;
        let mut world = process.world();
        let now = process.scheduler.now();
        let mut command = world.random.next().to_le_bytes().to_vec();
        command.resize(if is_large { LARGE_COMMAND_BYTES } else { command.len() }, 0);
        match world.random.permille(50) {
            _ if !world.cluster.is_up() => {}
            true => _ = world.cluster.take_snapshot(now),
            false => world.cluster.write(&command, now),
        }
    }
    process.pause_seconds(1, 40)
}

/// Runs an archiver for a while, and kills it.
pub(super) fn crash(process: &Process, settings: Settings) -> Result<(), Error> {
    let id = process.world().random.next() as u32;
    let archiver = process.spawn(move |own| own.run_archiver(Settings { id, ..settings }));
    let result = process.pause_seconds(10, 300);
    archiver.kill();
    process.world().note(|| "an archiver is killed".to_owned());
    result?;
    process.pause_seconds(1, 80)
}

fn trouble(process: &Process) -> Result<(), Error> {
    process.pause_seconds(5, 100)?;
    let trouble = process.world().random.pick(&TROUBLES).copied();
    process.world().note(|| format!("the bucket has {trouble:?}"));
    process.world().bucket.trouble = trouble;
    let result = process.pause_seconds(3, 120);
    process.world().bucket.trouble = None;
    result
}

fn lose_files(process: &Process) -> Result<(), Error> {
    process.pause_seconds(50, 250)?;
    let world = &mut *process.world();
    let permille = world.random.spread(20, 1000);
    world.bucket.files.retain(|_, _| !world.random.permille(permille));
    world.bucket.lost_at = Some(process.scheduler.now());
    world.note(|| format!("the bucket loses {permille} of 1000 files"));
    Ok(())
}

/// What is written meanwhile goes to the empty directory below the mount.
fn unmount(process: &Process) -> Result<(), Error> {
    let mount = |files| {
        let mut world = process.world();
        world.note(|| "the mount changes".to_owned());
        world.bucket.lost_at = Some(process.scheduler.now());
        mem::replace(&mut world.bucket.files, files)
    };
    process.pause_seconds(100, 300)?;
    let hidden = mount(Default::default());
    let result = process.pause_seconds(1, 60);
    mount(hidden);
    result
}

fn fill(process: &Process) -> Result<(), Error> {
    process.pause_seconds(100, 300)?;
    let files = process.world().bucket.files.len();
    process.world().bucket.max_files = Some(files);
    let result = process.pause_seconds(10, 200);
    process.world().bucket.max_files = None;
    result
}

fn restart(process: &Process) -> Result<(), Error> {
    process.pause_seconds(20, 200)?;
    outage(process, 0)
}

/// The nodes are stopped for a copy, run for a while, and begin from the copy again, with the same term.
fn roll_back(process: &Process) -> Result<(), Error> {
    process.pause_seconds(50, 300)?;
    let copied = process.world().cluster.last().index;
    outage(process, 0)?;
    process.pause_seconds(1, 40)?;
    let last = process.world().cluster.last().index;
    outage(process, last.0 - copied.0)
}

fn outage(process: &Process, lost_entries: u64) -> Result<(), Error> {
    let mut world = process.world();
    if !world.cluster.is_up() {
        return Ok(());
    }
    world.cluster.stop();
    let last = world.cluster.last();
    world.note(|| format!("the nodes stop at {last}, and lose {lost_entries} entries"));
    drop(world);
    let result = process.pause_seconds(1, 30);
    let mut world = process.world();
    let now = process.scheduler.now();
    if lost_entries > 0 {
        world.cluster.roll_back(lost_entries, now);
        world.rollbacks += 1;
    }
    world.cluster.start(now);
    world.note(|| "the nodes start".to_owned());
    result
}
