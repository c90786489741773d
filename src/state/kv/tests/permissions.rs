//! Tests of users and roles: permission changes, and their effect on the state hash and on
//! snapshots.

use std::collections::BTreeSet;

use proptest::prelude::*;
use raft_model::{CertificateId, NodeId};

use super::*;
use crate::machine::users::{Holder, MAX_REVOCATIONS, REVOCATIONS_FEATURE_LEVEL, Revocation};

const TOKEN: &[u8] = b"a token";

fn apply_change(
    replica: &mut TestReplica,
    change: &PermissionChange<'_>,
) -> Result<(), PermissionRejection> {
    let command = encode_to_vec(|out| change.encode(out));
    assert_eq!(PermissionChange::decode(&command).as_ref(), Ok(change));
    let (apply_result, response) = replica.apply_entry(EntryKind::PERMISSIONS, &command).unwrap();
    assert!(
        matches!(apply_result, ApplyResult::Answered { id } if id == replica.machine.applied())
    );
    PermissionChange::decode_response(&response).unwrap()
}

#[test]
fn only_an_entry_can_name_the_author_of_a_change() {
    for change in [PermissionChange::Disable, set_user("bob", &["admin"])] {
        let command = encode_to_vec(|out| change.encode(out));
        let payload = PermissionChange::encode_entry(&command, "ann");
        assert_eq!(PermissionChange::decode_entry(&command), Ok((change.clone(), None)));
        assert_eq!(PermissionChange::decode_entry(&payload), Ok((change, Some("ann"))));
        assert!(PermissionChange::decode(&payload).is_err());
        for invalid in [&payload, &command].map(|it| PermissionChange::encode_entry(it, "\x1b")) {
            assert!(PermissionChange::decode_entry(&invalid).is_err());
        }
    }
}

fn revoke(series: impl Iterator<Item = u16>, renewal: u16) -> PermissionChange<'static> {
    let holders = [Holder::Unknown, Holder::Node(NodeId::new(3).unwrap()), Holder::User("ann")];
    let revocations = series.zip(holders.into_iter().cycle()).map(|(series, holder)| Revocation {
        certificate: CertificateId { series: series.into(), renewal },
        holder,
    });
    PermissionChange::RevokeCertificates(revocations.collect())
}

#[test]
fn revocations_only_grow_and_survive_a_snapshot_without_any_user() {
    let mut replica = TestReplica::default();
    replica.raise_feature_level(REVOCATIONS_FEATURE_LEVEL);
    let hash_before = replica.machine.state_hash();
    for change in [revoke(1..4, 5), revoke(1..2, 2), revoke(2..3, 6)] {
        assert_eq!(apply_change(&mut replica, &change), Ok(()));
    }
    assert_ne!(replica.machine.state_hash(), hash_before);
    let content = super::snapshots::snapshot_bytes(&replica.machine);
    let loaded = super::snapshots::load_snapshot(&content, 7).unwrap();
    assert_eq!(loaded.state_hash(), replica.machine.state_hash());
    let is_revoked = |(series, renewal)| {
        loaded.permissions().revocations().contains(CertificateId { series, renewal })
    };
    assert_eq!([(1, 0), (1, 5), (2, 6)].map(is_revoked), [true; 3]);
    assert_eq!([(1, 6), (2, 7), (4, 0)].map(is_revoked), [false; 3]);
    let for_old_client = loaded.permissions().for_feature_level(REVOCATIONS_FEATURE_LEVEL - 1);
    assert_eq!(for_old_client, Permissions::default());
}

#[test]
fn snapshot_with_revocations_needs_their_feature_level() {
    let mut replica = TestReplica::default();
    replica.raise_feature_level(REVOCATIONS_FEATURE_LEVEL - 1);
    assert_eq!(apply_change(&mut replica, &revoke(0..1, 0)), Ok(()));
    let content = super::snapshots::snapshot_bytes(&replica.machine);
    assert!(super::snapshots::load_snapshot(&content, 7).is_err());
}

#[test]
fn revocations_beyond_the_limit_are_rejected_together() {
    let mut replica = TestReplica::default();
    for start in (0..MAX_REVOCATIONS).step_by(250) {
        assert_eq!(apply_change(&mut replica, &revoke(start..start + 250, 0)), Ok(()));
    }
    let hash = replica.machine.state_hash();
    let beyond = revoke(MAX_REVOCATIONS - 1..MAX_REVOCATIONS + 1, 1);
    assert_eq!(apply_change(&mut replica, &beyond), Err(PermissionRejection::TooManyRevocations));
    assert_eq!(replica.machine.state_hash(), hash);
    assert_eq!(apply_change(&mut replica, &revoke(0..1, 1)), Ok(()));
}

fn set_user<'a>(name: &'a str, roles: &[&'a str]) -> PermissionChange<'a> {
    PermissionChange::SetUser { name, roles: roles.iter().copied().collect() }
}

const fn add_token(user: &str, token: TokenHash) -> PermissionChange<'_> {
    PermissionChange::AddToken { user, token }
}

/// Returns a replica at feature level 4 with the role `admin`, and a user `root` who has that role
/// and a token.
fn replica_with_root_user() -> TestReplica {
    let mut replica = TestReplica::default();
    replica.raise_feature_level(PERMISSIONS_LEVEL);
    let role = PermissionChange::SetRole { name: "admin", role: Role::admin() };
    for change in
        [role, set_user("root", &["admin"]), add_token("root", TokenHash::from_token(TOKEN))]
    {
        assert_eq!(apply_change(&mut replica, &change), Ok(()));
    }
    replica
}

#[test]
fn token_identifies_its_user() {
    let mut replica = replica_with_root_user();
    let tokens = vec![TokenHash::from_token(b"another"), TokenHash::from_token(TOKEN)];
    let query = UserQuery { tokens };
    let encoded = encode_to_vec(|out| query.encode(out));
    assert_eq!(UserQuery::decode(&encoded).as_ref(), Ok(&query));
    let query_as = |replica: &TestReplica, client| {
        let response =
            encode_to_vec(|out| query.execute(client, replica.machine.permissions(), out));
        UserQueryResponse::decode(&response).unwrap()
    };
    let root = Some("root".to_owned());
    let users = query_as(&replica, Some("root"));
    assert_eq!((users.is_enabled, users.client), (false, root.clone()));
    assert_eq!(users.owners, [None, root]);
    assert_eq!(apply_change(&mut replica, &PermissionChange::Enable { by: "root" }), Ok(()));
    assert_eq!(
        (query_as(&replica, None).is_enabled, query_as(&replica, None).client),
        (true, None)
    );
}

#[test]
fn last_admin_cannot_be_locked_out() {
    let mut replica = replica_with_root_user();
    assert_eq!(apply_change(&mut replica, &set_user("guest", &[])), Ok(()));
    let enable = |by| PermissionChange::Enable { by };
    assert_eq!(apply_change(&mut replica, &enable("guest")), Err(PermissionRejection::NotAdmin));
    assert_eq!(apply_change(&mut replica, &enable("nobody")), Err(PermissionRejection::NoSuchUser));
    assert!(!replica.machine.permissions().is_enabled());
    assert_eq!(apply_change(&mut replica, &enable("root")), Ok(()));
    let token = TokenHash::from_token(TOKEN);
    let lockouts = [
        PermissionChange::RemoveUser { name: "root" },
        PermissionChange::RemoveToken { user: "root", token },
        PermissionChange::SetRole { name: "admin", role: Role::default() },
        set_user("root", &[]),
    ];
    let permissions_before = replica.machine.permissions().clone();
    for lockout in &lockouts {
        assert_eq!(
            apply_change(&mut replica, lockout),
            Err(PermissionRejection::LastAdmin),
            "{lockout:?}"
        );
    }
    assert_eq!(replica.machine.permissions(), &permissions_before);
    assert_eq!(apply_change(&mut replica, &PermissionChange::Disable), Ok(()));
    for allowed in &lockouts[..2] {
        apply_change(&mut replica, allowed).unwrap_or_else(|rejection| {
            assert_eq!(
                rejection,
                PermissionRejection::NoSuchUser,
                "the first change removed the user"
            );
        });
    }
}

#[test]
fn step_count_of_change_equals_items_copied() {
    let mut replica = replica_with_root_user();
    assert_eq!(apply_change(&mut replica, &set_user("guest", &[])), Ok(()));
    assert_eq!(replica.machine.steps(), 1 + 3, "a role, a user and a token");
    assert!(apply_change(&mut replica, &add_token("nobody", TokenHash::from_token(b"t"))).is_err());
    assert_eq!(replica.machine.steps(), 1 + 4);
}

#[test]
fn invalid_changes_are_rejected() {
    let mut replica = replica_with_root_user();
    let token = TokenHash::from_token(TOKEN);
    let set_admin = |name| set_user(name, &["admin"]);
    assert_eq!(
        apply_change(&mut replica, &set_user("ann", &["none"])),
        Err(PermissionRejection::NoSuchRole)
    );
    assert_eq!(apply_change(&mut replica, &set_admin("ann")), Ok(()));
    for (invalid, rejection) in [
        (PermissionChange::RemoveRole { name: "none" }, PermissionRejection::NoSuchRole),
        (PermissionChange::RemoveRole { name: "admin" }, PermissionRejection::RoleInUse),
        (PermissionChange::RemoveUser { name: "none" }, PermissionRejection::NoSuchUser),
        (add_token("none", token), PermissionRejection::NoSuchUser),
        (add_token("ann", token), PermissionRejection::TokenInUse),
    ] {
        assert_eq!(apply_change(&mut replica, &invalid), Err(rejection), "{invalid:?}");
    }
    for number in 0..MAX_TOKENS {
        assert_eq!(
            apply_change(&mut replica, &add_token("ann", TokenHash::from_token(&[number]))),
            Ok(())
        );
    }
    let duplicate = add_token("ann", TokenHash::from_token(&[0]));
    assert_eq!(apply_change(&mut replica, &duplicate), Ok(()), "adding a token is idempotent");
    let over_limit = add_token("ann", TokenHash::from_token(&[MAX_TOKENS]));
    assert_eq!(apply_change(&mut replica, &over_limit), Err(PermissionRejection::TooMany));
    assert_eq!(replica.machine.permissions().owner(&TokenHash::from_token(&[MAX_TOKENS])), None);
}

#[test]
fn removed_token_or_user_is_unknown() {
    let mut replica = replica_with_root_user();
    let owner = |replica: &TestReplica, token: &[u8]| {
        replica.machine.permissions().owner(&TokenHash::from_token(token)).map(str::to_owned)
    };
    assert_eq!(apply_change(&mut replica, &set_user("ann", &[])), Ok(()));
    for token in [b"one", b"two"] {
        assert_eq!(
            apply_change(&mut replica, &add_token("ann", TokenHash::from_token(token))),
            Ok(())
        );
    }
    let remove =
        PermissionChange::RemoveToken { user: "ann", token: TokenHash::from_token(b"one") };
    assert_eq!(apply_change(&mut replica, &remove), Ok(()));
    assert_eq!((owner(&replica, b"one"), owner(&replica, b"two")), (None, Some("ann".to_owned())));
    assert_eq!(apply_change(&mut replica, &PermissionChange::RemoveUser { name: "ann" }), Ok(()));
    assert_eq!((owner(&replica, b"two"), owner(&replica, TOKEN)), (None, Some("root".to_owned())));
}

#[test]
fn user_and_role_counts_are_limited() {
    let mut replica = replica_with_root_user();
    let name = |number: u16| format!("n-{number}");
    for number in 1..MAX_USERS {
        assert_eq!(apply_change(&mut replica, &set_user(&name(number), &[])), Ok(()));
    }
    assert_eq!(
        apply_change(&mut replica, &set_user("one-more", &[])),
        Err(PermissionRejection::TooMany)
    );
    for number in 1..MAX_ROLES {
        let (name, role) = (name(number), Role::default());
        assert_eq!(
            apply_change(&mut replica, &PermissionChange::SetRole { name: &name, role }),
            Ok(())
        );
    }
    let over_limit = PermissionChange::SetRole { name: "one-more", role: Role::default() };
    assert_eq!(apply_change(&mut replica, &over_limit), Err(PermissionRejection::TooMany));
}

#[test]
fn empty_permissions_do_not_affect_snapshot_or_hash() {
    let mut replica = replica_with_root_user();
    let mut baseline = TestReplica::default();
    baseline.raise_feature_level(PERMISSIONS_LEVEL);
    assert_ne!(replica.machine.state_hash(), baseline.machine.state_hash());
    assert_eq!(apply_change(&mut replica, &PermissionChange::RemoveUser { name: "root" }), Ok(()));
    assert_eq!(apply_change(&mut replica, &PermissionChange::RemoveRole { name: "admin" }), Ok(()));
    assert_eq!(replica.machine.state_hash(), baseline.machine.state_hash());
    while baseline.machine.applied() != replica.machine.applied() {
        baseline.apply_entry(EntryKind::NOOP, b"").unwrap();
    }
    assert_eq!(
        super::snapshots::snapshot_bytes(&replica.machine),
        super::snapshots::snapshot_bytes(&baseline.machine)
    );
}

#[test]
fn invalid_names_and_oversized_lists_fail_to_decode() {
    let is_decodable = |change: &PermissionChange<'_>| {
        PermissionChange::decode(&encode_to_vec(|out| change.encode(out))).is_ok()
    };
    let longest = "n".repeat(MAX_NAME_BYTES.into());
    for (name, is_valid) in [
        ("ann", true),
        ("7-of_9", true),
        (longest.as_str(), true),
        ("", false),
        ("-ann", false),
        ("ann-", false),
        ("Ann", false),
        ("a.b", false),
        (&format!("{longest}n"), false),
    ] {
        assert_eq!(is_decodable(&PermissionChange::RemoveUser { name }), is_valid, "{name:?}");
    }
    let names: Vec<String> = (0..=MAX_ROLES_PER_USER).map(|number| format!("r{number}")).collect();
    let roles: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    assert!(!is_decodable(&PermissionChange::SetUser { name: "ann", roles }));
    let mut role = Role::default();
    for number in 0..=MAX_PREFIXES {
        role.permit(&[number], AccessRight::Read);
    }
    assert!(!is_decodable(&PermissionChange::SetRole { name: "many", role }));
}

fn arb_role() -> impl Strategy<Value = Role> {
    // Each prefix comes with a non-empty bit mask of access rights.
    let prefixes = prop::collection::vec((prop::collection::vec(any::<u8>(), 0..4), 1..4), 0..4);
    (any::<bool>(), prefixes).prop_map(|(is_admin, prefixes)| {
        let mut role = if is_admin { Role::admin() } else { Role::default() };
        for (prefix, rights) in prefixes {
            for right in [AccessRight::Read, AccessRight::Write] {
                if rights & right as i32 != 0 {
                    role.permit(&prefix, right);
                }
            }
        }
        role
    })
}

/// Generates the arguments for `build_change`: name index, change kind, token and role.
fn arb_change() -> impl Strategy<Value = (usize, usize, u8, Role)> {
    (0..4_usize, 0..8_usize, 0..4_u8, arb_role())
}

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn build_change((name, kind, token, role): (usize, usize, u8, Role)) -> PermissionChange<'static> {
    let (name, token) = (NAMES[name], TokenHash::from_token(&[token]));
    match kind {
        0 => PermissionChange::SetRole { name, role },
        1 => PermissionChange::RemoveRole { name },
        2 => set_user(name, &NAMES[..usize::from(role.is_admin())]),
        3 => PermissionChange::RemoveUser { name },
        4 => add_token(name, token),
        5 => PermissionChange::RemoveToken { user: name, token },
        6 => PermissionChange::Enable { by: name },
        _ => PermissionChange::Disable,
    }
}

proptest! {
    #[test]
    fn snapshot_preserves_permissions_after_arbitrary_changes(
        changes in prop::collection::vec(arb_change(), 0..30),
    ) {
        let mut replica = replica_with_root_user();
        for params in changes {
            let _ = apply_change(&mut replica, &build_change(params));
            let permissions = replica.machine.permissions();
            let is_admin = |user: &str| {
                permissions.user_roles(user).unwrap().iter().any(|role| role.is_admin())
            };
            let has_admin = permissions.users().any(|(name, _)| is_admin(name));
            prop_assert!(!permissions.is_enabled() || has_admin);
        }
        let content = super::snapshots::snapshot_bytes(&replica.machine);
        let loaded = super::snapshots::load_snapshot(&content, 7).unwrap();
        prop_assert_eq!(loaded.permissions(), replica.machine.permissions());
        prop_assert_eq!(loaded.state_hash(), replica.machine.state_hash());
        let response = replica.query_raw(&Permissions::query());
        prop_assert_eq!(&Permissions::decode_response(&response).unwrap(), &**loaded.permissions());
    }

    #[test]
    fn user_query_round_trips(
        query in prop::collection::vec(any::<u8>(), 0..120),
        response in prop::collection::vec(prop_oneof![Just(0), Just(1), Just(b'a')], 0..20),
    ) {
        // 15 and 47 are the tags of a user query and of its response.
        if let Ok(decoded) = UserQuery::decode(&[&[15], &query[..]].concat()) {
            let reencoded = encode_to_vec(|out| decoded.encode(out));
            prop_assert_eq!(&reencoded[1..], &query[..]);
        }
        let _ = UserQueryResponse::decode(&[&[47], &response[..]].concat());
    }

    #[test]
    fn decoders_never_panic(bytes in prop::collection::vec(0..12_u8, 0..60)) {
        // 9 is the tag of a permission change, and 39 that of the response to a permissions query.
        let _ = PermissionChange::decode(&[&[9], &bytes[..]].concat());
        if let Ok(decoded) = Permissions::decode_response(&[&[39], &bytes[..]].concat()) {
            let mut reencoded = vec![39];
            decoded.encode(&mut reencoded);
            prop_assert_eq!(&reencoded[1..], &bytes[..]);
        }
    }
}
