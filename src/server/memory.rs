//! How much memory the node may take, and how much it takes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use raft_model::Time;
use raft_ops::daemon::size_in_proc;

/// One of so many parts of the memory is left to the kernel, to buffers, and to what is there twice
/// while a snapshot is written.
const RESERVED_PART: u64 = 5;

/// The process may exceed its limit by one of so many parts, and always by so many bytes: after a start,
/// it still has freed memory from reading the log.
const EXCESS_PART: u64 = 16;
const LEAST_EXCESS: u64 = 24 << 20;

/// The most memory that the node may take, in bytes: `given`, or else what this process may have, less
/// a reserve. `nodes` of this machine share that. `None` if the system doesn't say it.
pub(super) fn limit(given: Option<u64>, nodes: u64) -> Option<u64> {
    given.or_else(|| {
        let whole = whole_memory(Path::new("/"))?;
        Some((whole - whole / RESERVED_PART) / nodes.max(1))
    })
}

/// How often the node looks at the memory of its process, if it has anything to do.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Looks at the memory of the process.
#[derive(Debug, Default)]
pub(super) struct MemoryWatch {
    next_sample_at: Time,
}

impl MemoryWatch {
    /// How much memory the process takes, unless the last look was moments ago.
    ///
    /// Pages of files don't count, since the kernel can drop them. Memory that was moved to swap does.
    pub(super) fn sample(&mut self, now: Time) -> Option<u64> {
        if now < self.next_sample_at {
            return None;
        }
        self.next_sample_at = now + SAMPLE_INTERVAL;
        let status = fs::read_to_string("/proc/self/status").ok()?;
        Some(size_in_proc(&status, "RssAnon:")? + size_in_proc(&status, "VmSwap:").unwrap_or(0))
    }
}

/// The limit, and whether the process takes more all the same. That happens if freed memory doesn't
/// fit new values because they have other lengths.
#[derive(Debug, Default)]
pub(super) struct MemoryLimit {
    pub(super) limit: Option<u64>,
    /// How much the process takes, if that is too much.
    pub(super) excess: Option<u64>,
}

impl MemoryLimit {
    /// Sets the limit. Returns whether that changes anything.
    pub(super) fn set(&mut self, limit: Option<u64>) -> bool {
        let has_changed = self.limit != limit;
        if has_changed {
            *self = MemoryLimit { limit, excess: None };
        }
        has_changed
    }

    /// Takes in how much the process takes. It may exceed the limit a little. Returns whether it takes
    /// too much now and didn't before, or the other way round.
    pub(super) fn note(&mut self, taken: u64) -> bool {
        let Some(limit) = self.limit else { return false };
        let most = (limit / EXCESS_PART).max(LEAST_EXCESS);
        let most = limit + if self.excess.is_some() { most / 2 } else { most };
        let excess = (taken > most).then_some(taken);
        let has_changed = excess.is_some() != self.excess.is_some();
        if has_changed {
            self.excess = excess;
        }
        has_changed
    }

    /// What the other nodes are told: 0 if this one can take no more data.
    pub(super) fn advertised_limit(&self) -> Option<u64> {
        self.limit.map(|limit| if self.excess.is_some() { 0 } else { limit })
    }
}

/// The memory of the machine, or the lowest limit of a cgroup that the process is in.
fn whole_memory(root: &Path) -> Option<u64> {
    let machine = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().flat_map(|line| group_limits(root, line));
    limits.chain(size_in_proc(&machine, "MemTotal:")).min()
}

/// The limits of a cgroup and of all above it. `line` is one of `/proc/self/cgroup`: the number of
/// the hierarchy, its controllers (none in version 2), and the path.
///
/// Programs expect the hierarchies at these places, since systemd mounts them there. In a container
/// the path may be that of the host. Then only the top directory exists, and is that of the container.
fn group_limits(root: &Path, line: &str) -> Vec<u64> {
    let mut parts = line.splitn(3, ':').skip(1);
    let (controllers, path) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let (top, names): (_, &[&str]) = match controllers {
        // Above `memory.high`, the kernel slows the process down until it hardly runs.
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|one| one == "memory") => {
            ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        _ => return Vec::new(),
    };
    let top = root.join(top);
    let own = top.join(path.trim_start_matches('/'));
    let groups = own.ancestors().take_while(|group| group.starts_with(&top));
    let files = groups.flat_map(|group| names.iter().map(|name| group.join(name)));
    // A group without a limit has a word there.
    files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a machine with 8 GiB tells a process in these cgroups.
    fn whole(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let own = [("proc/meminfo", "MemTotal:  8388608 kB\nMemFree: 7 kB\n")];
        let groups = [("proc/self/cgroup", groups)];
        for (path, text) in own.iter().chain(&groups).chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        whole_memory(root.path())
    }

    #[test]
    fn the_lowest_limit_of_all_cgroups_above_the_process_counts() {
        let groups = "0::/system.slice/raft.service\n";
        let own = ("sys/fs/cgroup/system.slice/raft.service/memory.max", "max\n");
        let slow = ("sys/fs/cgroup/system.slice/raft.service/memory.high", "3000000\n");
        let slice = ("sys/fs/cgroup/system.slice/memory.max", "4000000\n");
        let other = ("sys/fs/cgroup/user.slice/memory.max", "1000000\n");
        assert_eq!(whole(groups, &[own, other]), Some(8 << 30));
        assert_eq!(whole(groups, &[own, slice, other]), Some(4_000_000));
        assert_eq!(whole(groups, &[own, slice, slow, other]), Some(3_000_000));
        assert_eq!(whole("", &[slice]), Some(8 << 30), "it is in no cgroup");
    }

    #[test]
    fn version_1_and_containers_with_the_path_of_their_host_are_understood() {
        let groups = "5:cpu,cpuacct:/a\n4:hugetlb,memory:/docker/0123\n0::/\n";
        let unlimited =
            ("sys/fs/cgroup/memory/docker/0123/memory.limit_in_bytes", "9223372036854771712");
        let inside = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "5000000\n");
        assert_eq!(whole(groups, &[unlimited]), Some(8 << 30));
        assert_eq!(whole(groups, &[inside]), Some(5_000_000));
    }

    #[test]
    fn a_process_that_takes_too_much_must_come_back_near_its_limit() {
        let mut memory = MemoryLimit::default();
        assert!(!memory.note(1 << 40), "there is no limit");
        let limit = 1600 << 20;
        assert!(memory.set(Some(limit)) && !memory.set(Some(limit)));
        let mut advertised_limit =
            |mebibytes: u64| (memory.note(mebibytes << 20), memory.advertised_limit());
        assert_eq!(advertised_limit(1700), (false, Some(limit)));
        assert_eq!(advertised_limit(1701), (true, Some(0)));
        assert_eq!(advertised_limit(1651), (false, Some(0)));
        assert_eq!(advertised_limit(1650), (true, Some(limit)));
        assert_eq!(advertised_limit(1701), (true, Some(0)));
        assert!(!memory.set(Some(limit)), "a reload with the same limit");
        assert!(memory.note(limit), "the others have heard 0, and must hear that it is over");
        memory.set(Some(64 << 20));
        assert!(!memory.note(88 << 20) && memory.note(89 << 20), "a small limit leaves some, too");
        let taken = MemoryWatch::default().sample(Time::ZERO).expect("Linux has it");
        assert!((100 << 10..1 << 40).contains(&taken), "{taken}");
    }

    #[test]
    fn a_part_is_reserved_and_nodes_share_the_rest_unless_a_limit_is_given() {
        assert_eq!(limit(Some(5 << 30), 3), Some(5 << 30));
        let alone = limit(None, 1).expect("Linux has it");
        assert!((1 << 20..1 << 50).contains(&alone), "{alone}");
        assert_eq!(limit(None, 3), Some(alone / 3));
    }
}
