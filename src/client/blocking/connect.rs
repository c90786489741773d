//! The blocking client's `connect`, and the [managed session](crate::session::managed) of its writes.

use std::path::Path;

use raft_wire::ReplyBody;

use crate::dispatcher::MemberList;
use crate::session::managed::{self, SessionFreshness};
use crate::session::reopen::is_orphaned_write;
use crate::setup::load_setup;
use crate::{Client, ClientError, ClientRequest, ClientSetup, IntoClientSetup, Sequencer};

#[derive(Default, Debug)]
pub(crate) struct ManagedSession {
    sequencer: Sequencer,
    pub(crate) freshness: SessionFreshness,
}

impl Client {
    /// Connects to a cluster, given as `"a:3111,b:3111,c:3111"` or as [`Options`](crate::Options).
    ///
    /// Each write of data takes effect exactly once, even if the leader fails: the client opens a
    /// session at its first write, and resends writes in it until the timeout. It also learns the
    /// addresses of new members, through a background thread that the clients of a cluster share.
    ///
    /// The client replaces that session whenever it likes. To tie keys or other state to a session,
    /// call [`Client::open_session`], whose session then takes the writes.
    ///
    /// # Errors
    ///
    /// If an address is malformed, or the cluster serves no read within the timeout.
    pub fn connect(nodes: impl IntoClientSetup) -> Result<Client, ClientError> {
        let mut client = Client::managed(nodes.into_client_setup()?);
        client.with_shared_deadline(|client| {
            let requests = ClientRequest::first_contact(client.options().consistency);
            requests.into_iter().try_for_each(|request| client.execute(request).map(drop))
        })?;
        Ok(client)
    }

    /// Like [`Client::connect`], but connects only for the first request.
    #[doc(hidden)]
    #[must_use]
    pub fn managed(setup: ClientSetup) -> Client {
        let mut client = Client::from_setup(setup);
        client.managed_session = Some(ManagedSession::default());
        client.dispatcher.follow_members(&MemberList::new(client.options().endpoints.clone()));
        client
    }

    /// Like [`Client::connect`], with the nodes, the `ClusterId` and the TLS settings of a raft.ini.
    /// The environment overrides the file as it does for `raft`.
    ///
    /// # Errors
    ///
    /// As for [`Client::connect`], or if the file or its certificates can't be used.
    pub fn connect_with_config(path: impl AsRef<Path>) -> Result<Client, ClientError> {
        Client::connect(load_setup(path.as_ref())?)
    }

    /// Executes a write in the managed session. It moves to a new session only if it certainly had
    /// no effect in the old one.
    pub(super) fn write_managed(
        &mut self,
        make_request: impl Fn(&mut Sequencer) -> Result<ClientRequest, ClientError>,
    ) -> Result<ReplyBody, ClientError> {
        self.with_shared_deadline(|client| match client.try_write_managed(&make_request) {
            Err(error) if is_orphaned_write(&error) => client.try_write_managed(&make_request),
            result => result,
        })
    }

    fn try_write_managed(
        &mut self,
        make_request: impl Fn(&mut Sequencer) -> Result<ClientRequest, ClientError>,
    ) -> Result<ReplyBody, ClientError> {
        let now = self.clock.now();
        if !self.managed_mut().freshness.is_usable(now) {
            let session = self
                .open_new_session(managed::random_name().as_bytes(), Some(managed::TIMEOUT))
                .map_err(|error| managed::unsent_write_error(error, self.options().timeout))?;
            self.managed_mut().sequencer.set_session(session);
            self.managed_mut().freshness = SessionFreshness::opened_at(now);
        }
        let request = make_request(&mut self.managed_mut().sequencer)?;
        let result = self.execute_with_own_seq(request);
        self.managed_mut().freshness.record(now, &result);
        result
    }

    const fn managed_mut(&mut self) -> &mut ManagedSession {
        self.managed_session.as_mut().expect("the client was made by `connect`")
    }
}
