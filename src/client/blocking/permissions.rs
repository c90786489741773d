//! Requests about users, roles and permissions.

use raft_state::kv::{
    PermissionChange, PermissionRejection, Permissions, TokenHash, UserQuery, UserQueryResponse,
};
use raft_wire::{AdminRequest, IntendedAction, RejectionCause, RejectionCode};

use crate::request::ClientRequest;
use crate::request::outcome::UNEXPECTED_RESPONSE;
use crate::{Client, ClientError, ReadResponse, RejectionReason, WriteResponse};

impl Client {
    /// Reads the users and roles. If permissions are enabled, this requires a user with `admin`.
    pub fn permissions(&mut self) -> Result<ReadResponse<Permissions>, ClientError> {
        self.read(
            ClientRequest::permissions(self.options().consistency),
            Permissions::decode_response,
        )
    }

    /// Looks up the client's user and the owners of `tokens`. A service can use this to
    /// authenticate its own clients.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::Client;
    /// use raft_node::kv::TokenHash;
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
    /// let known = client.known_users(&[TokenHash::from_token(b"a guess")])?.answer;
    /// assert_eq!(known.owners, [None]);
    /// // The client has presented neither a token nor a certificate.
    /// assert_eq!(known.client, None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn known_users(
        &mut self,
        tokens: &[TokenHash],
    ) -> Result<ReadResponse<UserQueryResponse>, ClientError> {
        let query = UserQuery { tokens: tokens.to_vec() };
        let request = ClientRequest::known_users(&query, self.options().consistency);
        self.read(request, |response| {
            let users = UserQueryResponse::decode(response)?;
            if users.owners.len() == tokens.len() { Ok(users) } else { Err(UNEXPECTED_RESPONSE) }
        })
    }

    /// A dry run of the permission checks for `intents`. Fails as the first denied request would,
    /// but has no effect and logs no event.
    #[doc(hidden)]
    pub fn check_permissions(&mut self, intents: Vec<IntendedAction>) -> Result<(), ClientError> {
        let is_enabling = |intent: &IntendedAction| {
            matches!(intent, IntendedAction::Write(command)
                if matches!(PermissionChange::decode(command), Ok(PermissionChange::Enable { .. })))
        };
        // This read shows whether permissions are enabled. It also ensures that the node has
        // applied all user and role changes.
        if !self.known_users(&[])?.answer.is_enabled && !intents.iter().any(is_enabling) {
            return Ok(());
        }
        intents.into_iter().try_for_each(|intent| self.check_intent(intent))
    }

    fn check_intent(&mut self, intent: IntendedAction) -> Result<(), ClientError> {
        // The response is the rejection message, or empty if the action is permitted.
        let rejection = self.admin_request(&AdminRequest::CheckPermission(intent))?;
        if rejection.is_empty() {
            return Ok(());
        }
        let (code, text) = (
            RejectionCode::Unsupported,
            String::from_utf8_lossy(&rejection).replace(char::is_control, "?"),
        );
        Err(ClientError::rejected(RejectionReason::Node { code, text }, Vec::new()))
    }

    /// Modifies the users and roles. The response reports whether the cluster rejected the change.
    /// It is safe to retry after an unknown outcome.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::Client;
    /// use raft_node::kv::{PermissionChange, PermissionRejection, AccessRight, Role};
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
    /// let mut role = Role::default();
    /// role.permit(b"billing/", AccessRight::Write);
    /// let done = client.change_permissions(&PermissionChange::SetRole { name: "billing", role })?;
    /// assert_eq!(done.answer, Ok(()));
    /// let remove = PermissionChange::RemoveUser { name: "ann" };
    /// let done = client.change_permissions(&remove)?;
    /// assert_eq!(done.answer, Err(PermissionRejection::NoSuchUser));
    /// assert_eq!(client.permissions()?.answer.roles().count(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn change_permissions(
        &mut self,
        change: &PermissionChange<'_>,
    ) -> Result<WriteResponse<Result<(), PermissionRejection>>, ClientError> {
        self.write(ClientRequest::permission_change(change), PermissionChange::decode_response)
    }
}

impl ClientError {
    /// Whether the client lacks a permission. The error message names it.
    #[must_use]
    pub fn is_permission_denied(&self) -> bool {
        self.cause().is_some_and(RejectionCause::is_permission_denied)
    }

    /// Whether permission was denied because the client isn't a known user: it presented neither a
    /// user's token nor a user's certificate, or the token or user was removed.
    #[must_use]
    pub fn is_unknown_user(&self) -> bool {
        self.cause() == Some(RejectionCause::UnknownUser)
    }
}
