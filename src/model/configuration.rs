//! The cluster configuration: its members and their roles. Membership changes use joint consensus.
//!
//! A member is identified by its node id and its *incarnation*, the random id of its data
//! directory.

use super::{ByteReader, DecodeError, Incarnation, Member, NodeId, PutBytes};

/// The maximum number of members in a configuration.
pub const MAX_MEMBERS: u32 = 64;

/// The maximum length of an address in bytes: a host name of 253 bytes and a port.
pub const MAX_ADDRESS_BYTES: u8 = 255;

/// The maximum number of recently removed members that a configuration remembers.
pub const MAX_REMOVED: u32 = 64;

/// Whether a member votes, and what it becomes when the membership change completes.
///
/// A change of voters is first *prepared* (`Joining`, `Leaving`, `Retiring`): it waits until the
/// joining members have caught up. Then it is *joint* (paper, section 6; `Incoming`, `Outgoing`,
/// `Demoted`): there is an outgoing and an incoming set of voters, and a decision needs a majority
/// of each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum MemberRole {
    /// Receives the log without a vote.
    Learner = 0,
    /// Votes, and remains a voter.
    Voter = 1,
    /// Votes in the incoming set only. It becomes a voter.
    Incoming = 2,
    /// Votes in the outgoing set only. It is removed with that set.
    Outgoing = 3,
    /// Votes in the outgoing set only. It becomes a learner.
    Demoted = 4,
    /// Receives the log without a vote. It becomes a voter once it has caught up.
    Joining = 5,
    /// Votes. It is removed once the joining members have caught up.
    Leaving = 6,
    /// Votes. It becomes a learner once the joining members have caught up.
    Retiring = 7,
}

impl MemberRole {
    /// All roles, ordered by their encoded value.
    pub const ALL: [MemberRole; 8] = [
        MemberRole::Learner,
        MemberRole::Voter,
        MemberRole::Incoming,
        MemberRole::Outgoing,
        MemberRole::Demoted,
        MemberRole::Joining,
        MemberRole::Leaving,
        MemberRole::Retiring,
    ];

    /// Whether the member votes in the outgoing set (`C_old`), which is the only set unless the
    /// configuration is joint.
    #[must_use]
    pub const fn votes_in_outgoing(self) -> bool {
        !matches!(self, MemberRole::Learner | MemberRole::Joining | MemberRole::Incoming)
    }

    /// Whether the member votes in the incoming set (`C_new`), which is the only set unless the
    /// configuration is joint.
    #[must_use]
    pub const fn votes_in_incoming(self) -> bool {
        self.votes_in_all_sets() || matches!(self, MemberRole::Incoming)
    }

    /// Whether the member votes in at least one set.
    #[must_use]
    pub const fn votes(self) -> bool {
        !matches!(self, MemberRole::Learner | MemberRole::Joining)
    }

    /// Whether the member votes in both sets, or in the only one.
    const fn votes_in_all_sets(self) -> bool {
        matches!(self, MemberRole::Voter | MemberRole::Leaving | MemberRole::Retiring)
    }

    /// The role after the membership change: `Voter`, `Learner`, or `None` if the member is
    /// removed.
    #[must_use]
    pub const fn target_role(self) -> Option<MemberRole> {
        match self {
            MemberRole::Voter | MemberRole::Joining | MemberRole::Incoming => {
                Some(MemberRole::Voter)
            }
            MemberRole::Learner | MemberRole::Retiring | MemberRole::Demoted => {
                Some(MemberRole::Learner)
            }
            MemberRole::Leaving | MemberRole::Outgoing => None,
        }
    }

    fn from_u8(discriminant: u8) -> Option<MemberRole> {
        MemberRole::ALL.into_iter().find(|role| *role as u8 == discriminant)
    }
}

/// One member of a configuration: its identity, role and address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberInfo {
    /// The node id.
    pub id: NodeId,
    /// The node's incarnation. `None` for a *vacancy*: an initial member that was absent at the
    /// bootstrap. It counts towards the size of the quorum, but has no vote until a leader has
    /// recorded its incarnation.
    pub incarnation: Option<Incarnation>,
    /// The member's role.
    #[doc(alias = "role")]
    pub standing: MemberRole,
    /// The node's address, as `host:port`. This is a hint and doesn't identify the node.
    pub address: String,
}

impl MemberInfo {
    /// The member's id and incarnation. `None` for a vacancy.
    #[must_use]
    pub fn identity(&self) -> Option<Member> {
        self.incarnation.map(|incarnation| Member { id: self.id, incarnation })
    }

    /// The member as it will be after the current membership change, or `None` if it is removed.
    #[must_use]
    pub fn after_change(&self) -> Option<MemberInfo> {
        Some(MemberInfo { standing: self.standing.target_role()?, ..self.clone() })
    }
}

/// The members of the cluster. A node always uses the latest configuration in its log, whether or
/// not it is committed (dissertation, section 4.1).
///
/// Members are ordered by id, then by incarnation. One id can be listed twice, with different
/// incarnations. A configuration also remembers the [`MAX_REMOVED`] most recently removed members,
/// so that a pair of id and incarnation is never reused and a removed node can be notified of its
/// removal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Configuration {
    members: Vec<MemberInfo>,
    /// Recently removed members, oldest first.
    removed: Vec<Member>,
}

impl Configuration {
    /// A configuration with these members and no removed members.
    ///
    /// # Panics
    ///
    /// If a member occurs twice, an address is too long or there are too many members.
    #[must_use]
    pub fn new(mut members: Vec<MemberInfo>) -> Configuration {
        members.sort_by_key(|member| (member.id, member.incarnation));
        assert!(members.len() <= MAX_MEMBERS as usize, "{} members", members.len());
        for pair in members.windows(2) {
            let keys =
                pair.iter().map(|member| (member.id, member.incarnation)).collect::<Vec<_>>();
            assert!(keys[0] != keys[1], "node {} has the same member twice", pair[0].id);
        }
        assert!(
            members.iter().all(|member| member.address.len() <= usize::from(MAX_ADDRESS_BYTES))
        );
        Configuration { members, removed: Vec::new() }
    }

    /// Returns the next configuration, which consists of `new_members`. Current members that are
    /// not among them are recorded as removed.
    ///
    /// # Panics
    ///
    /// As [`Configuration::new`].
    #[must_use]
    pub fn transition_to(&self, new_members: Vec<MemberInfo>) -> Configuration {
        let mut next = Configuration::new(new_members);
        let members = self.members.iter().filter_map(MemberInfo::identity);
        let newly_removed = members.filter(|member| next.member(*member).is_none());
        let mut removed: Vec<Member> = self.removed.iter().copied().chain(newly_removed).collect();
        removed.drain(..removed.len().saturating_sub(MAX_REMOVED as usize));
        next.removed = removed;
        next
    }

    /// The members, ordered by id and incarnation.
    #[must_use]
    pub fn members(&self) -> &[MemberInfo] {
        &self.members
    }

    /// The role and address of `member`.
    #[must_use]
    pub fn member(&self, member: Member) -> Option<&MemberInfo> {
        self.members.iter().find(|info| info.identity() == Some(member))
    }

    /// Whether `member` is listed, or its node has a vacancy.
    #[must_use]
    pub fn has_slot_for(&self, member: Member) -> bool {
        let mut members = self.members.iter().filter(|info| info.id == member.id);
        members.any(|info| {
            info.incarnation.is_none_or(|incarnation| incarnation == member.incarnation)
        })
    }

    /// The recently removed members, oldest first.
    #[must_use]
    pub fn removed(&self) -> &[Member] {
        &self.removed
    }

    /// Whether `member` is one of the recently removed members.
    #[must_use]
    pub fn was_removed(&self, member: Member) -> bool {
        self.removed.contains(&member)
    }

    /// The members after the current membership change, or the current members if no change is in
    /// progress.
    #[must_use]
    pub fn target_members(&self) -> Vec<MemberInfo> {
        self.members.iter().filter_map(MemberInfo::after_change).collect()
    }

    /// Whether a change of voters is waiting for its joining members to catch up.
    #[must_use]
    pub fn is_prepared(&self) -> bool {
        self.members.iter().any(|member| {
            matches!(
                member.standing,
                MemberRole::Joining | MemberRole::Leaving | MemberRole::Retiring
            )
        })
    }

    /// Whether there are two sets of voters, so that a decision needs a majority of each.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        self.members.iter().any(|member| {
            matches!(
                member.standing,
                MemberRole::Incoming | MemberRole::Outgoing | MemberRole::Demoted
            )
        })
    }

    /// Whether `member` votes in at least one set.
    #[must_use]
    pub fn is_voter(&self, member: Member) -> bool {
        self.member(member).is_some_and(|info| info.standing.votes())
    }

    /// The number of members that vote in at least one set, including vacancies.
    #[doc(hidden)]
    #[must_use]
    pub fn voter_count(&self) -> usize {
        self.members.iter().filter(|member| member.standing.votes()).count()
    }

    /// Appends the encoding to `out`.
    ///
    /// The layout is: number of members (2 bytes) and of removed members (2). Then for each member:
    /// id (2), role (1), whether there is an incarnation (1), the incarnation or zero (16), address
    /// (1 + length). Then for each removed member: id (2), incarnation (16).
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u16_le(self.members.len() as u16);
        out.put_u16_le(self.removed.len() as u16);
        for info in &self.members {
            out.put_u16_le(info.id.number());
            out.put_u8(info.standing as u8);
            out.put_bool(info.incarnation.is_some());
            out.put_u128_le(info.incarnation.map_or(0, |incarnation| incarnation.0));
            out.put_short_bytes(info.address.as_bytes());
        }
        for member in &self.removed {
            out.put_u16_le(member.id.number());
            out.put_u128_le(member.incarnation.0);
        }
    }

    /// Decodes the output of [`Configuration::encode`].
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Configuration, DecodeError> {
        let member_count = decode_count(reader, "members", MAX_MEMBERS)?;
        let removed_count = decode_count(reader, "removed members", MAX_REMOVED)?;
        let mut members: Vec<MemberInfo> = Vec::with_capacity(member_count);
        for _ in 0..member_count {
            let member = decode_member(reader)?;
            if let Some(last) = members.last()
                && (last.id, last.incarnation) >= (member.id, member.incarnation)
            {
                return Err(reader.invalid("member order", 0, u64::from(member.id.number())));
            }
            members.push(member);
        }
        let mut removed_members: Vec<Member> = Vec::with_capacity(removed_count);
        for _ in 0..removed_count {
            let id = decode_id(reader, "removed id")?;
            let incarnation = Incarnation(reader.u128("removed incarnation")?);
            removed_members.push(Member { id, incarnation });
        }
        Ok(Configuration { members, removed: removed_members })
    }
}

/// Reads a count of at most `bound`, so it is safe to allocate memory for that many elements.
fn decode_count(
    reader: &mut ByteReader<'_>,
    field: &'static str,
    bound: u32,
) -> Result<usize, DecodeError> {
    let count = reader.u16(field)?;
    if u32::from(count) > bound {
        return Err(reader.invalid(field, 2, u64::from(count)));
    }
    Ok(usize::from(count))
}

fn decode_id(reader: &mut ByteReader<'_>, field: &'static str) -> Result<NodeId, DecodeError> {
    NodeId::new(reader.u16(field)?).ok_or_else(|| reader.invalid(field, 2, 0))
}

fn decode_member(reader: &mut ByteReader<'_>) -> Result<MemberInfo, DecodeError> {
    let id = decode_id(reader, "member id")?;
    let discriminant = reader.u8("role")?;
    let role = MemberRole::from_u8(discriminant)
        .ok_or_else(|| reader.invalid("role", 1, u64::from(discriminant)))?;
    let has_incarnation = reader.bool("incarnation present")?;
    let incarnation = reader.u128("incarnation")?;
    if !has_incarnation && incarnation != 0 {
        return Err(reader.invalid("incarnation", 16, incarnation as u64));
    }
    let incarnation = has_incarnation.then_some(Incarnation(incarnation));
    let address = reader.short_text("address", MAX_ADDRESS_BYTES)?.to_owned();
    Ok(MemberInfo { id, incarnation, standing: role, address })
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;

    fn member_info(id: u16, incarnation: Option<u128>, role: MemberRole) -> MemberInfo {
        MemberInfo {
            id: NodeId::new(id).unwrap(),
            incarnation: incarnation.map(Incarnation),
            standing: role,
            address: format!("host{id}:3111"),
        }
    }

    fn joint_configuration() -> Configuration {
        let previous = Configuration::new(vec![
            member_info(1, Some(5), MemberRole::Learner),
            member_info(5, Some(6), MemberRole::Learner),
        ]);
        previous.transition_to(vec![
            member_info(3, Some(9), MemberRole::Incoming),
            member_info(1, Some(7), MemberRole::Voter),
            member_info(3, Some(8), MemberRole::Outgoing),
            member_info(2, None, MemberRole::Voter),
            member_info(4, Some(1), MemberRole::Learner),
        ])
    }

    fn member(id: u16, incarnation: u128) -> Member {
        Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(incarnation) }
    }

    #[test]
    fn configuration_round_trips() {
        let mut bytes = Vec::new();
        joint_configuration().encode(&mut bytes);
        let mut reader = ByteReader::new(&bytes);
        assert_eq!(Configuration::decode(&mut reader).unwrap(), joint_configuration());
        reader.finish().unwrap();
        for length in 0..bytes.len() {
            assert!(Configuration::decode(&mut ByteReader::new(&bytes[..length])).is_err());
        }
    }

    #[test]
    fn one_id_can_be_listed_with_two_incarnations() {
        let joint = joint_configuration();
        assert!(joint.is_joint());
        assert_eq!(joint.member(member(3, 8)).unwrap().standing, MemberRole::Outgoing);
        assert_eq!(joint.member(member(3, 9)).unwrap().standing, MemberRole::Incoming);
        assert!(joint.member(member(3, 10)).is_none());
    }

    #[test]
    fn only_most_recently_removed_members_are_remembered() {
        assert_eq!(joint_configuration().removed(), [member(1, 5), member(5, 6)]);
        let mut configuration = joint_configuration();
        for incarnation in 0..=u128::from(MAX_REMOVED) {
            configuration = configuration.transition_to(vec![member_info(
                9,
                Some(incarnation),
                MemberRole::Voter,
            )]);
        }
        assert!(!configuration.was_removed(member(5, 6)));
        assert!(configuration.was_removed(member(9, 0)));
        assert!(!configuration.was_removed(member(9, u128::from(MAX_REMOVED))));
        let mut bytes = Vec::new();
        configuration.encode(&mut bytes);
        assert_eq!(Configuration::decode(&mut ByteReader::new(&bytes)).unwrap(), configuration);
    }

    #[test]
    fn every_role_round_trips_and_has_a_stable_target() {
        let roles: Vec<MemberRole> = (0..=u8::MAX).map_while(MemberRole::from_u8).collect();
        assert_eq!(roles.len(), 8);
        for (role, discriminant) in roles.iter().zip(0..) {
            assert_eq!(*role as u8, discriminant);
            let target = role.target_role();
            assert!(target.is_none_or(|target| target.target_role() == Some(target)), "{role:?}");
            let is_in_any_set = role.votes_in_outgoing() || role.votes_in_incoming();
            assert_eq!(role.votes(), is_in_any_set, "{role:?}");
        }
    }

    #[test]
    fn decode_rejects_excessive_member_counts() {
        for (member_count, removed_count, field) in [(65, 0, "members"), (0, 65, "removed members")]
        {
            let mut bytes = Vec::new();
            bytes.put_u16_le(member_count);
            bytes.put_u16_le(removed_count);
            let error = Configuration::decode(&mut ByteReader::new(&bytes)).unwrap_err();
            assert!(matches!(error, DecodeError::Invalid { field: actual, .. } if actual == field));
        }
    }

    #[test]
    fn decode_rejects_unordered_members() {
        let mut bytes = Vec::new();
        // Two members and no removed ones. Both members are the same vacant voter, node 1.
        bytes.put_u32_le(2);
        for _ in 0..2 {
            bytes.put_u16_le(1);
            bytes.put_u8(1);
            bytes.put_bool(false);
            bytes.put_u128_le(0);
            bytes.put_short_bytes(b"");
        }
        let error = Configuration::decode(&mut ByteReader::new(&bytes)).unwrap_err();
        assert!(matches!(error, DecodeError::Invalid { field: "member order", .. }));
    }
}
