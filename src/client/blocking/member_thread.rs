//! Follows membership changes for idle blocking clients, whose dispatchers run only during a call.
//! The clients of one cluster share a thread and its connection.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;

use raft_wire::Consistency;

use crate::dispatcher::{MEMBERS_REFRESH_INTERVAL, MemberList};
use crate::{Client, ClientRequest, ClientSetup};

/// The groups in this process. Each lives as long as one of its clients.
static GROUPS: Mutex<Vec<Weak<ClientGroup>>> = Mutex::new(Vec::new());

/// Clients with the same cluster, initial endpoints and credentials.
#[derive(Debug)]
pub(super) struct ClientGroup {
    setup: ClientSetup,
    members: Arc<MemberList>,
    /// Dropping it ends the thread's sleep.
    _alive: Sender<()>,
}

impl Client {
    /// Joins a group if the client follows membership changes, and is bound to its cluster.
    pub(super) fn join_group(&mut self) {
        let auth = self.dispatcher.auth();
        let Some(members) = self.dispatcher.member_list() else { return };
        if self.group.is_some() || auth.known_cluster().is_none() {
            return;
        }
        let is_match = |group: &Arc<ClientGroup>| {
            group.members.initial == members.initial
                && group.setup.auth == *auth
                && group.setup.auth.known_cluster() == auth.known_cluster()
                && group.setup.auth.known_history_hash() == auth.known_history_hash()
        };
        let mut groups = GROUPS.lock().unwrap_or_else(PoisonError::into_inner);
        groups.retain(|group| group.strong_count() > 0);
        let group = groups.iter().filter_map(Weak::upgrade).find(is_match).unwrap_or_else(|| {
            let (setup, members, (_alive, alive)) = (self.setup(), Arc::clone(members), channel());
            let group = Arc::new(ClientGroup { setup, members, _alive });
            let weak = Arc::downgrade(&group);
            groups.push(weak.clone());
            // Without the thread, the clients still learn of new members during their calls.
            let _ = thread::Builder::new()
                .name("members".to_owned())
                .spawn(move || follow(&weak, &alive));
            group
        });
        group.members.merge(members);
        self.dispatcher.follow_members(&group.members);
        self.group = Some(group);
    }
}

fn follow(group: &Weak<ClientGroup>, alive: &Receiver<()>) {
    let mut client = None;
    while alive.recv_timeout(MEMBERS_REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let Some(group) = group.upgrade() else { return };
        let client = client.get_or_insert_with(|| {
            let mut client = Client::from_setup(group.setup.clone());
            client.dispatcher.follow_members(&group.members);
            client
        });
        // The application's own calls report an outage.
        let _ = client.execute_quietly(ClientRequest::probe_read(Consistency::Linearizable));
    }
}
