//! The reasons in log events that a program acts on. Recorded events contain only a reason's text,
//! from which `raft-ctl explain` parses it again.

text_enum! {
    /// Why a node changes its role or term, gives up on its leader, or transfers leadership.
    RoleChangeReason {
        // Why a node campaigns, or stops waiting for its leader.
        LeaderSilent = "no message from a leader",
        LeaderPortClosed = "the leader's port is closed",
        LeaderRestarted = "the leader was restarted",
        TimeoutNow = "the leader transfers leadership",
        CampaignRequested = "asked to campaign",
        // How an election ends.
        WonPreVote = "won the pre-vote",
        WonVote = "won the vote",
        LostVote = "lost the vote",
        VotedForOther = "voted for another node",
        BetterCandidate = "another node is the better candidate",
        HeardLeader = "heard a leader",
        HigherTerm = "heard of a higher term",
        // Why a node gives up leadership, or declines it.
        QuorumLost = "no quorum was heard for an election timeout",
        ClientRequest = "a client asked for it",
        HigherPriority = "the other node has a higher priority",
        ShuttingDown = "the node shuts down",
        Removed = "this node is no longer a voter",
        RemovedWithoutSuccessor = "this node is no longer a voter and no other node took over",
        DiskStalled = "the local disk is stalled",
        DiskStalledWithoutSuccessor = "the local disk is stalled and no other node took over",
        VolumeFull = "the node's volume has no room for more data",
        ReadFailed = "the node can't read all of its data",
        FatalError = "the node can't go on",
        MachineStalled = "the node's state machine is stalled",
        ApplyBacklog = "the node has too much of its log left to apply",
        Abstaining = "the node's directory may be an old copy",
    }
}

text_enum! {
    /// Why a node rejects a vote or pre-vote request.
    VoteRejectionReason {
        StaleTerm = "this node is in that term already",
        OlderLog = "the candidate's log is older",
        Leading = "this node leads",
        Outranked = "this node stands too, and has the lower number",
        ActiveLeader = "this node hears a leader",
        VotedForOther = "this node has voted for another one",
    }
}

text_enum! {
    /// The stage that a leadership transfer has reached.
    TransferStatus {
        CatchingUp = "waits for the node to catch up",
        Started = "begins",
        Retargeted = "goes to another node",
        Done = "done",
        Failed = "failed",
    }
}

text_enum! {
    /// Why a node closes a connection. Other reasons, such as I/O errors, are free text.
    CloseReason {
        ClosedByPeer = "the other side has closed the connection",
        HandshakeTimeout = "the other side didn't send its hello or answer within 2 s",
        Replaced = "a newer connection to the same node replaces it",
        CertificatesReloaded = "the certificates were loaded again",
    }
}

text_enum! {
    /// What a node tells its peers and clients when it exits: `Stopped` after a requested shutdown,
    /// and `Failing` otherwise.
    GoodbyeReason {
        Stopped = "the node has stopped",
        Failing = "the node is stopping",
    }
}

text_enum! {
    /// What limits the throughput of an overloaded leader.
    OverloadedResource {
        Network = "network",
        Disk = "disk",
        StateMachine = "state_machine",
    }
}

impl OverloadedResource {
    /// What is too slow, and what an operator can do about it.
    #[must_use]
    pub const fn diagnosis(self) -> &'static str {
        match self {
            OverloadedResource::Network => {
                "the network from the leader to its followers is full; if the leader's link is \
                 slower than the others, run `raft-ctl transfer-leader`"
            }
            OverloadedResource::Disk => "the disks can't store the writes any faster",
            OverloadedResource::StateMachine => {
                "the state machine can't execute the commands or scripts any faster"
            }
        }
    }
}
