//! Runs the `credential_process` of a profile. Errors quote its standard error, as botocore does,
//! but neither the command nor its standard output, since both may contain secrets.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::process::{ChildStderr, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use rustix::process::{Pid, Signal, kill_process_group};
use rusty_s3::Credentials;
use serde::Deserialize;

use super::settings::new_credentials;

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// How much of the end of standard error a message quotes.
const MAX_MESSAGE_BYTES: usize = 1024;

/// How long to wait for the end of standard error, which a background process may keep open.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ProcessOutput {
    version: u32,
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

/// Returns the credentials, and when they expire.
pub(super) fn run(command: &str) -> Result<(Credentials, Option<SystemTime>), String> {
    let output = capture_output(command, TIMEOUT)
        .map_err(|error| format!("credential_process has failed: {error}"))?;
    parse_output(&output).ok_or_else(|| {
        "credential_process must print JSON with Version 1, AccessKeyId and SecretAccessKey, and \
         any Expiration as in RFC 3339"
            .to_owned()
    })
}

fn parse_output(json: &str) -> Option<(Credentials, Option<SystemTime>)> {
    let output: ProcessOutput = serde_json::from_str(json).ok()?;
    let expiration = output.expiration.filter(|time| !time.is_empty());
    let expires_at = expiration.map(|time| time.parse::<Timestamp>()).transpose().ok()?;
    let token = output.session_token.filter(|token| !token.is_empty());
    let credentials = new_credentials(output.access_key_id, output.secret_access_key, token);
    (output.version == 1).then_some((credentials, expires_at.and_then(|time| time.try_into().ok())))
}

fn capture_output(command: &str, timeout: Duration) -> io::Result<String> {
    // As in the AWS CLI, no shell runs the command; an image may have none.
    let words = shlex::split(command)
        .ok_or_else(|| io::Error::other("a quote isn't closed, or it ends with a backslash"))?;
    let (program, args) = words.split_first().ok_or(io::ErrorKind::NotFound)?;
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(|error| io::Error::other(format!("its program can't be started: {error}")))?;
    let stderr = StderrTail::start(child.stderr.take().expect("standard error is piped"))?;
    let group = Pid::from_child(&child);
    let stdout = child.stdout.take().expect("the output is piped");
    let (result_tx, result_rx) = channel();
    thread::Builder::new().spawn(move || {
        let output = io::read_to_string(stdout.take(MAX_OUTPUT_BYTES));
        // The receiver is gone after a timeout.
        let _ = result_tx.send((output, child.wait()));
    })?;
    let Ok((output, status)) = result_rx.recv_timeout(timeout) else {
        // This fails only if the processes have just exited.
        let _ = kill_process_group(group, Signal::KILL);
        return Err(io::Error::new(io::ErrorKind::TimedOut, stderr.append_to("timed out")));
    };
    let status = status?;
    if status.success() {
        output
    } else {
        Err(io::Error::other(stderr.append_to(&status.to_string())))
    }
}

/// Keeps the end of a process's standard error, where programs state why they have failed.
struct StderrTail {
    bytes: Arc<Mutex<Vec<u8>>>,
    /// Disconnects at the end of the stream.
    end_rx: Receiver<()>,
}

impl StderrTail {
    fn start(mut stderr: ChildStderr) -> io::Result<StderrTail> {
        let (end_tx, end_rx) = channel();
        let tail = StderrTail { bytes: Arc::default(), end_rx };
        let bytes = Arc::clone(&tail.bytes);
        thread::Builder::new().spawn(move || {
            let mut buffer = [0; MAX_MESSAGE_BYTES];
            while let Ok(count @ 1..) = stderr.read(&mut buffer) {
                let mut bytes = bytes.lock().expect("no holder of the mutex panics");
                bytes.extend(&buffer[..count]);
                let excess = bytes.len().saturating_sub(MAX_MESSAGE_BYTES);
                bytes.drain(..excess);
            }
            drop(end_tx);
        })?;
        Ok(tail)
    }

    /// Appends the text, if there is any, as one line.
    fn append_to(self, failure: &str) -> String {
        // After a timeout, the text so far is used.
        let _ = self.end_rx.recv_timeout(MESSAGE_TIMEOUT);
        let bytes = self.bytes.lock().expect("no holder of the mutex panics");
        let text = String::from_utf8_lossy(&bytes);
        let words: Vec<&str> = text.split_whitespace().collect();
        if words.is_empty() {
            failure.to_owned()
        } else {
            format!("{failure}: {}", words.join(" "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_split_with_quotes_and_escapes() {
        let command = r#"printf [%s] "/a b/c"  '' d\ e "\"\n" '$F\' $G"#;
        assert_eq!(capture_output(command, TIMEOUT).unwrap(), r#"[/a b/c][][d e]["\n][$F\][$G]"#);
        assert!(run("a 'b").unwrap_err().contains("a quote isn't closed"));
    }

    #[test]
    fn failure_quotes_the_end_of_standard_error() {
        let error = run("sh -c 'echo hush; seq 100000 >&2; echo log in first >&2; exit 3'");
        let error = error.unwrap_err();
        assert!(error.starts_with("credential_process has failed: exit status: 3: "), "{error}");
        assert!(error.ends_with(" 100000 log in first") && !error.contains("hush"), "{error}");
        assert!(error.len() < 2 * MAX_MESSAGE_BYTES);
        assert!(run("/no/such/program").unwrap_err().contains("program can't be started"));
    }

    #[test]
    fn hanging_endless_or_invalid_output_is_an_error_without_secrets() {
        let error = capture_output("sleep 600", Duration::from_millis(10)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        let other_version = r#"echo '{"Version":2,"AccessKeyId":"a","SecretAccessKey":"hush"}'"#;
        assert!(run(&other_version.replace('2', "1")).is_ok());
        for command in ["yes hush", "echo hush", "false hush", other_version] {
            assert!(!run(command).unwrap_err().contains("hush"), "{command}");
        }
    }
}
