//! Tests of how a node exits when it can't continue, and of what the tools report about its
//! directory afterwards. docs/guide/how-to/troubleshooting.md lists the exit codes.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::OwnedFd;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, data_files, find_in_file, flip_file_bit, make_leader,
    wait_until, wrapped_raft_command,
};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Action, tcflow};

#[test]
fn node_with_corrupt_log_exits_and_reports_file_and_offset() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut client = cluster.client();
    client.put_until_acked("first", "what is damaged later");
    for number in 0..10 {
        client.put_until_acked("next", &number.to_string());
    }
    cluster.node(1).shut_down();
    let segment = data_files(&cluster, 1, "log", "seg").remove(0);
    flip_file_bit(&segment, find_in_file(&segment, "what is damaged later"));

    cluster.start_node(1);
    let file_name =
        segment.file_name().expect("the path should have a file name").to_string_lossy();
    cluster.node(1).expect_exit(65, &[&file_name, "offset"]);
    assert_contains(&cluster.try_ctl("log verify data/1").expect_code(7), &["BAD", "offset 0x"]);
}

/// A pseudo-terminal on which a node can be started.
struct Terminal {
    master: OwnedFd,
    path: String,
}

impl Terminal {
    fn open() -> Terminal {
        // Without `CLOEXEC`, the nodes would inherit the master side and the terminal would never
        // close.
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)
            .expect("openpt failed");
        grantpt(&master).expect("grantpt failed");
        unlockpt(&master).expect("unlockpt failed");
        let path = ptsname(&master, Vec::new()).expect("ptsname failed");
        Terminal { master, path: path.into_string().expect("ASCII") }
    }

    /// The shell command that runs another command with its standard error on this terminal.
    fn wrapper_command(&self) -> String {
        format!("exec \"$0\" \"$@\" 2>{}", self.path)
    }

    /// Suspends the output, as Ctrl-S does.
    fn suspend_output(&self) {
        let tty = File::options()
            .read(true)
            .write(true)
            .open(&self.path)
            .expect("failed to open the terminal");
        tcflow(&tty, Action::OOff).expect("tcflow failed");
    }
}

/// Starts a cluster whose leader logs to `terminal`. Also returns the leader's id.
fn start_with_leader_on(terminal: &Terminal) -> (Cluster, u16) {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    cluster.node(leader).shut_down();
    cluster.start_node_with_wrapper(leader, &["sh", "-c", &terminal.wrapper_command()]);
    cluster.wait_for_convergence();
    make_leader(&cluster, leader);
    (cluster, leader)
}

/// Counts the leadership transfers to nodes other than `leader`.
fn count_transfers(cluster: &mut Cluster, leader: u16) -> usize {
    let followers = cluster.ids().filter(|id| *id != leader);
    followers
        .map(|id| cluster.node(id).output().matches("the leader transfers leadership").count())
        .sum()
}

/// Shuts the leader down, and checks that it transfers leadership before it exits.
fn assert_graceful_shutdown(cluster: &mut Cluster, leader: u16) {
    let transfers_before = count_transfers(cluster, leader);
    cluster.node(leader).shut_down();
    wait_until("a leadership transfer", || count_transfers(cluster, leader) > transfers_before);
}

#[test]
fn leader_shuts_down_gracefully_with_closed_terminal() {
    let terminal = Terminal::open();
    let (mut cluster, leader) = start_with_leader_on(&terminal);
    drop(terminal.master);
    assert_graceful_shutdown(&mut cluster, leader);
}

#[test]
fn leader_shuts_down_gracefully_with_suspended_terminal() {
    let terminal = Terminal::open();
    let (mut cluster, leader) = start_with_leader_on(&terminal);
    terminal.suspend_output();
    assert_graceful_shutdown(&mut cluster, leader);
}

#[test]
fn supervisor_shuts_down_gracefully_with_closed_terminal() {
    let (cluster, terminal) = (Cluster::new(&ClusterSpec::default()), Terminal::open());
    let mut supervisor =
        cluster.supervise(wrapped_raft_command(&["sh", "-c", &terminal.wrapper_command()]), &[]);
    cluster.wait_for_leader();
    drop(terminal.master);
    supervisor.shut_down();
}

#[test]
fn sighup_while_reading_configuration_is_not_fatal() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let (path, saved_path) = (cluster.config_path(), cluster.directory().join("kept.ini"));
    fs::rename(&path, &saved_path).expect("failed to move the file");
    mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).expect("failed to create the FIFO");
    cluster.start_node(1);
    // This blocks until the node opens the FIFO for reading.
    let mut fifo = File::options().write(true).open(&path).expect("failed to open the FIFO");
    cluster.node(1).signal(Signal::HUP);
    // The node has opened the pipe by now. When it reloads the configuration, it finds a file.
    let text = fs::read(&saved_path).expect("failed to read the file");
    fs::rename(&saved_path, &path).expect("failed to restore the file");
    fifo.write_all(&text).expect("failed to write to the FIFO");
    drop(fifo);
    cluster.wait_for_leader();
    cluster.node(1).wait_for_output("[reloaded]");
}

#[test]
fn quoted_data_path_is_rejected_unless_it_contains_data() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let data_dir = cluster.directory().join("data").display().to_string();
    let original_config = cluster.config();
    cluster.replace_in_config(&data_dir, "\"data\"");
    cluster.start_node(1);
    let error = "error: DataDirectory = \"data\": remove the quotation marks";
    cluster.node(1).expect_exit(78, &[error]);
    assert!(!cluster.directory().join("\"data\"").exists());
    // Simulate a directory that an earlier version created before such paths were rejected.
    cluster.write_config(&original_config.replace(&data_dir, "data"));
    cluster.start_node(1);
    cluster.client().put_until_acked("greeting", "hello");
    cluster.node(1).kill();
    let [plain, quoted] = ["data", "\"data\""].map(|name| cluster.directory().join(name));
    fs::rename(plain, quoted).expect("failed to move the directory");
    cluster.write_config(&original_config.replace(&data_dir, "\"data\""));
    cluster.start_node(1);
    assert_eq!(cluster.client().get("greeting").as_deref(), Some("hello"));
    let warning = "warning: DataDirectory = \"data\": the value is taken literally as the path";
    cluster.node(1).wait_for_output(warning);
}
