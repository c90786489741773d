//! One process of a test. Dropping it kills the process.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

use crate::deadline;
use crate::wait::wait_for;

/// How much of a process's output is shown when a test fails.
const OUTPUT_TAIL_BYTES: usize = 16 << 10;

/// A child process of the test. Its standard output and standard error go to one file.
pub struct Process {
    name: String,
    child: Child,
    output_path: PathBuf,
    /// Once the process has ended, its id may belong to another one.
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts `command`, whose output goes to the file `output_path`.
    #[track_caller]
    pub fn start(mut command: Command, name: &str, output_path: PathBuf) -> Process {
        deadline::start();
        let file = File::create(&output_path).expect("the file of the output can be made");
        let stderr = file.try_clone().expect("a file descriptor");
        command.stdin(Stdio::null()).stdout(file).stderr(stderr);
        let child = command.spawn().unwrap_or_else(|error| {
            panic!("this test needs {}: {error}", command.get_program().display())
        });
        Process { name: name.to_owned(), child, output_path, status: None }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// What it has written so far.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output_path).unwrap_or_default()).into_owned()
    }

    /// Whether it is still running.
    pub fn is_running(&mut self) -> bool {
        if self.status.is_none() {
            self.status = self.child.try_wait().expect("a child of ours can be waited for");
        }
        self.status.is_none()
    }

    /// Sends a signal.
    #[track_caller]
    pub fn signal(&mut self, signal: Signal) {
        assert!(self.is_running(), "{} has ended: {:?}", self.name, self.status);
        kill_process(self.pid(), signal).expect("a child of ours takes signals");
    }

    /// Stops it, and waits until all its threads stand still. Some may run on for a while after the signal.
    #[track_caller]
    pub fn freeze(&mut self) {
        self.signal(Signal::STOP);
        let threads = format!("/proc/{}/task", self.pid().as_raw_nonzero());
        wait_for("all threads to stop", || {
            let mut threads = std::fs::read_dir(&threads).ok()?.flatten();
            let all_stopped = threads.all(|thread| {
                let status = std::fs::read_to_string(thread.path().join("status"));
                status.is_ok_and(|status| status.contains("State:\tT"))
            });
            all_stopped.then_some(())
        });
    }

    /// Kills it as `kill -9` does, and waits until it has ended.
    #[track_caller]
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait();
    }

    /// Repeats a signal until it has ended: one right after the first counts as the same request.
    #[track_caller]
    pub fn signal_until_exit(&mut self, signal: Signal) {
        wait_for("a second signal to end it", || {
            // Until it is waited for, the id is its own even if it has just ended.
            let is_running = self.is_running() && kill_process(self.pid(), signal).is_ok();
            (!is_running).then_some(())
        });
    }

    /// Tells it to stop, and waits until it has done so in good order.
    #[track_caller]
    pub fn shut_down(&mut self) {
        self.signal(Signal::TERM);
        self.expect_exit(0, &[]);
    }

    /// Waits until it has ended. It must have this exit code, and have written these texts.
    #[track_caller]
    pub fn expect_exit(&mut self, code: i32, texts: &[&str]) {
        assert_eq!(self.wait(), code, "the exit code of {}", self.name);
        self.wait_for_outputs(texts);
    }

    /// Waits until it has ended, and returns the exit code: 128 plus the signal if it was killed.
    #[track_caller]
    pub fn wait(&mut self) -> i32 {
        let description = format!("{} to end", self.name);
        wait_for(&description, || (!self.is_running()).then_some(()));
        let status = self.status.expect("it has ended");
        status.code().or(status.signal().map(|signal| 128 + signal)).expect("one of the two")
    }

    /// Waits until it has written all of these texts.
    #[track_caller]
    pub fn wait_for_outputs(&mut self, texts: &[&str]) {
        for text in texts {
            self.wait_for_output(text);
        }
    }

    /// Waits until it has written `text`.
    #[track_caller]
    pub fn wait_for_output(&mut self, text: &str) {
        let description = format!("{} to write {text:?}", self.name);
        wait_for(&description, || {
            let (is_running, output) = (self.is_running(), self.output());
            assert!(is_running || output.contains(text), "{} ended without {text:?}", self.name);
            output.contains(text).then_some(())
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.is_running() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        if thread::panicking() {
            let output = fs::read(&self.output_path).unwrap_or_default();
            let tail = &output[output.len().saturating_sub(OUTPUT_TAIL_BYTES)..];
            println!("---- output of {}\n{}", self.name, String::from_utf8_lossy(tail));
        }
    }
}
