//! How a node exits when it can't go on, and what the tools say about its directory afterwards.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::OwnedFd;

use raft_test_cluster::harness::{
    Cluster, Shape, assert_contains, files, flip, lead, offset_of, raft_under, wait_until,
};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Action, tcflow};

#[test]
fn a_node_whose_log_is_damaged_refuses_and_names_the_place() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    let mut client = cluster.client();
    client.put_until_done("first", "what is damaged later");
    for number in 0..10 {
        client.put_until_done("next", &number.to_string());
    }
    cluster.node(1).shut_down();
    let path = files(&cluster, 1, "log", "seg").remove(0);
    flip(&path, offset_of(&path, "what is damaged later"));

    cluster.start_node(1);
    let name = path.file_name().expect("a file").to_string_lossy();
    cluster.node(1).ends_with(65, &[&name, "offset"]);
    assert_contains(&cluster.try_ctl("log verify data/1").expect(7), &["BAD", "offset 0x"]);
}

/// A terminal of its own, on which a node can be started.
struct Terminal {
    master: OwnedFd,
    path: String,
}

impl Terminal {
    fn open() -> Terminal {
        // Otherwise the nodes would inherit this end, and the terminal would never close.
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)
            .expect("a terminal");
        grantpt(&master).expect("it is ours");
        unlockpt(&master).expect("it is ours");
        let path = ptsname(&master, Vec::new()).expect("it has a name");
        Terminal { master, path: path.into_string().expect("ASCII") }
    }

    /// The shell command that runs another command with its standard error on this terminal.
    fn command(&self) -> String {
        format!("exec \"$0\" \"$@\" 2>{}", self.path)
    }

    /// Stops the output, as Ctrl-S does.
    fn stop(&self) {
        let end = File::options().read(true).write(true).open(&self.path).expect("it is open");
        tcflow(&end, Action::OOff).expect("it can be stopped");
    }
}

/// A cluster whose leader was started on this terminal.
fn cluster_led_from(terminal: &Terminal) -> (Cluster, u16) {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    cluster.node(leader).shut_down();
    cluster.start_node_under(leader, &["sh", "-c", &terminal.command()]);
    cluster.wait_until_all_have_caught_up();
    lead(&cluster, leader);
    (cluster, leader)
}

/// How often leadership was transferred to the other nodes.
fn transfers(cluster: &mut Cluster, leader: u16) -> usize {
    let others = cluster.ids().filter(|id| *id != leader);
    others
        .map(|id| cluster.node(id).output().matches("the leader transfers leadership").count())
        .sum()
}

/// Tells the leader to stop, and checks that it transfers leadership before it exits.
fn check_stops_in_good_order(cluster: &mut Cluster, leader: u16) {
    let before = transfers(cluster, leader);
    cluster.node(leader).shut_down();
    wait_until("another node to be handed leadership", || transfers(cluster, leader) > before);
}

#[test]
fn a_leader_whose_terminal_is_gone_hands_over_and_stops_in_good_order() {
    let terminal = Terminal::open();
    let (mut cluster, leader) = cluster_led_from(&terminal);
    drop(terminal.master);
    check_stops_in_good_order(&mut cluster, leader);
}

#[test]
fn a_leader_whose_terminal_takes_no_output_hands_over_and_stops_in_good_order() {
    let terminal = Terminal::open();
    let (mut cluster, leader) = cluster_led_from(&terminal);
    terminal.stop();
    check_stops_in_good_order(&mut cluster, leader);
}

#[test]
fn all_nodes_stop_in_good_order_where_the_terminal_is_gone() {
    let (cluster, terminal) = (Cluster::new(&Shape::default()), Terminal::open());
    let mut supervisor = cluster.supervise(raft_under(&["sh", "-c", &terminal.command()]), &[]);
    cluster.wait_for_leader();
    drop(terminal.master);
    supervisor.shut_down();
}

#[test]
fn a_signal_that_comes_while_the_configuration_is_read_ends_nothing() {
    let mut cluster = Cluster::new(&Shape::LONE);
    let (path, kept) = (cluster.config_path(), cluster.directory().join("kept.ini"));
    fs::rename(&path, &kept).expect("the file can be moved");
    mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).expect("a pipe can be made");
    cluster.start_node(1);
    // This waits until the node reads it.
    let mut configuration = File::options().write(true).open(&path).expect("the pipe is there");
    cluster.node(1).signal(Signal::HUP);
    // The node has opened the pipe by now. When it reloads the configuration, it finds a file.
    let text = fs::read(&kept).expect("the file is there");
    fs::rename(&kept, &path).expect("the file can be put back");
    configuration.write_all(&text).expect("the node reads it");
    drop(configuration);
    cluster.wait_for_leader();
    cluster.node(1).wait_for_output(" reloaded ");
}

#[test]
fn a_path_with_quotation_marks_is_refused_until_data_lies_there() {
    let mut cluster = Cluster::new(&Shape::LONE);
    let data = cluster.directory().join("data").display().to_string();
    let usual = cluster.config();
    cluster.reconfigure(&data, "\"data\"");
    cluster.start_node(1);
    let refused = "error: DataDirectory = \"data\": remove the quotation marks";
    cluster.node(1).ends_with(78, &[refused]);
    assert!(!cluster.directory().join("\"data\"").exists());
    // An earlier version created this directory, before such paths were refused.
    cluster.write_config(&usual.replace(&data, "data"));
    cluster.start_node(1);
    cluster.client().put_until_done("greeting", "hello");
    cluster.node(1).kill();
    let [plain, literal] = ["data", "\"data\""].map(|name| cluster.directory().join(name));
    fs::rename(plain, literal).expect("the node has ended");
    cluster.write_config(&usual.replace(&data, "\"data\""));
    cluster.start_node(1);
    assert_eq!(cluster.client().get("greeting").as_deref(), Some("hello"));
    let warning = "warning: DataDirectory = \"data\": all of this is the path";
    cluster.node(1).wait_for_output(warning);
}
