//! Closes the gate's client sessions, which deduplicate its writes, at shutdown. The cluster would
//! otherwise keep them until they expire.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Instant;

use raft_client::{Client, ClientAuth, Options};

/// The credentials of a session's user, and the session's name.
type UserSession = (ClientAuth, Vec<u8>);

/// Closes these sessions on a background thread. The returned channel disconnects when the thread
/// has finished.
pub(crate) fn close_sessions(options: Options, sessions: Vec<UserSession>) -> Receiver<()> {
    let (done_tx, done_rx) = channel();
    let close = move || {
        close_within_timeout(&options, &sessions);
        drop(done_tx);
    };
    // If the thread can't be spawned, the sessions expire by themselves.
    let _ = thread::Builder::new().name("sessions".to_owned()).spawn(close);
    done_rx
}

fn close_within_timeout(options: &Options, sessions: &[UserSession]) {
    let deadline = Instant::now() + options.timeout;
    for user_sessions in sessions.chunk_by(|(left, _), (right, _)| left == right) {
        let (auth, _) = &user_sessions[0];
        let timeout = deadline.saturating_duration_since(Instant::now());
        let options = Options { timeout, ..options.clone() };
        // The gate speaks for itself here, even if it is an admin.
        let auth = auth.clone().anonymous_clients(None);
        let mut client = Client::from_setup(options.with_auth(&auth));
        let mut names = user_sessions.iter().map(|(_, name)| name);
        if let Err(error) = names.try_for_each(|name| client.end_session(name).map(drop)) {
            let detail = "the cluster closes the sessions after their idle timeout";
            gate_event!(SessionsLeft; reason:% = error, detail);
            if Instant::now() >= deadline {
                return;
            }
        }
    }
}
