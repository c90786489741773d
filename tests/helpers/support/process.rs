//! A child process that is killed on drop, and whose output is printed if the test fails.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

use crate::deadline;
use crate::wait::wait_for;

/// How much of a process's output is printed when a test fails.
const OUTPUT_TAIL_BYTES: usize = 16 << 10;

/// A child process of the test. Its standard output and standard error go to one file.
pub struct Process {
    name: String,
    child: Child,
    output_path: PathBuf,
    /// Set once the process has exited. Its pid may then be reused.
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts `command`, redirecting its output to `output_path`.
    #[track_caller]
    pub fn start(mut command: Command, name: &str, output_path: PathBuf) -> Process {
        deadline::start();
        let file = File::create(&output_path).expect("failed to create the output file");
        let stderr = file.try_clone().expect("failed to clone the file descriptor");
        command.stdin(Stdio::null()).stdout(file).stderr(stderr);
        let child = command.spawn().unwrap_or_else(|error| {
            panic!("this test needs {}: {error}", command.get_program().display())
        });
        Process { name: name.to_owned(), child, output_path, status: None }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Returns the output so far.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output_path).unwrap_or_default()).into_owned()
    }

    /// Whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        if self.status.is_none() {
            self.status = self.child.try_wait().expect("failed to poll the child process");
        }
        self.status.is_none()
    }

    /// Sends a signal.
    #[track_caller]
    pub fn signal(&mut self, signal: Signal) {
        assert!(self.is_running(), "{} has exited: {:?}", self.name, self.status);
        kill_process(self.pid(), signal).expect("failed to send the signal");
    }

    /// Sends SIGSTOP, and waits until all threads have stopped. Some may keep running briefly after
    /// the signal.
    #[track_caller]
    pub fn freeze(&mut self) {
        self.signal(Signal::STOP);
        let task_dir = format!("/proc/{}/task", self.pid().as_raw_nonzero());
        wait_for("all threads to stop", || {
            let mut threads = std::fs::read_dir(&task_dir).ok()?.flatten();
            let all_stopped = threads.all(|thread| {
                let status = std::fs::read_to_string(thread.path().join("status"));
                status.is_ok_and(|status| status.contains("State:\tT"))
            });
            all_stopped.then_some(())
        });
    }

    /// Sends SIGKILL, and waits for the process to exit.
    #[track_caller]
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait();
    }

    /// Repeats a signal until the process exits. One repetition isn't enough, since a signal right
    /// after the first counts as the same request.
    #[track_caller]
    pub fn signal_until_exit(&mut self, signal: Signal) {
        wait_for("the process to exit on a repeated signal", || {
            // The pid can't be reused until the process is reaped, even if it has just exited.
            let is_running = self.is_running() && kill_process(self.pid(), signal).is_ok();
            (!is_running).then_some(())
        });
    }

    /// Sends SIGTERM, and waits for a clean exit.
    #[track_caller]
    pub fn shut_down(&mut self) {
        self.signal(Signal::TERM);
        self.expect_exit(0, &[]);
    }

    /// Waits for the process to exit, and asserts its exit code and that its output contains all
    /// `texts`.
    #[track_caller]
    pub fn expect_exit(&mut self, code: i32, texts: &[&str]) {
        assert_eq!(self.wait(), code, "the exit code of {}", self.name);
        self.wait_for_outputs(texts);
    }

    /// Waits for the process to exit, and returns the exit code, or 128 + the signal number if it
    /// was killed.
    #[track_caller]
    pub fn wait(&mut self) -> i32 {
        let description = format!("{} to exit", self.name);
        wait_for(&description, || (!self.is_running()).then_some(()));
        let status = self.status.expect("the process has exited");
        status
            .code()
            .or(status.signal().map(|signal| 128 + signal))
            .expect("an exit status has a code or a signal")
    }

    /// Waits until the output contains all `texts`.
    #[track_caller]
    pub fn wait_for_outputs(&mut self, texts: &[&str]) {
        for text in texts {
            self.wait_for_output(text);
        }
    }

    /// Waits until the text log has a line for `event` that contains `text`.
    #[track_caller]
    pub fn wait_for_event(&mut self, event: &str, text: &str) {
        let tag = format!("[{event}]");
        wait_for(&format!("{} to log {event} with {text:?}", self.name), || {
            self.output()
                .lines()
                .any(|line| line.contains(&tag) && line.contains(text))
                .then_some(())
        });
    }

    /// Waits until the output contains `text`.
    #[track_caller]
    pub fn wait_for_output(&mut self, text: &str) {
        let description = format!("{} to write {text:?}", self.name);
        wait_for(&description, || {
            let (is_running, output) = (self.is_running(), self.output());
            assert!(
                is_running || output.contains(text),
                "{} exited without printing {text:?}",
                self.name
            );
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
