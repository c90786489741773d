//! Why a gate serves a client only after a login.

/// Why a client must log in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoginReason {
    /// The operator has asked for it.
    Configured,
    /// The client is on another host than the gate.
    OtherHost,
    /// The client would act as the gate's own user, who is an admin.
    GateIsAdmin,
}

impl LoginReason {
    /// How a client gets in, if the operator hasn't asked for the login and so may not expect it.
    #[must_use]
    pub const fn advice(self) -> Option<&'static str> {
        match self {
            LoginReason::Configured => None,
            LoginReason::OtherHost => Some(
                "Clients on other hosts must log in at this gate, with a token from `raft-ctl user \
                 token NAME` as the password. To let in anyone who can reach it, write \
                 RequireLogin = False in [Gate] of its raft.ini, and restart it.",
            ),
            LoginReason::GateIsAdmin => Some(
                "This gate's own user is an admin, so clients must log in, with a token from \
                 `raft-ctl user token NAME` as the password. To serve them without a login, start \
                 the gate with the --token-file of another user, or with RequireLogin = False.",
            ),
        }
    }
}
