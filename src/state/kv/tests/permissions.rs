//! Users and roles: their changes, and their place in the state, its hash and its snapshots.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const TOKEN: &[u8] = b"a token";

fn change(fed: &mut Fed, change: &PermissionChange<'_>) -> Result<(), PermissionRefusal> {
    let command = written(|out| change.encode(out));
    assert_eq!(PermissionChange::decode(&command).as_ref(), Ok(change));
    let (applied, answer) = fed.entry(EntryKind::PERMISSIONS, &command).unwrap();
    assert!(matches!(applied, Applied::Answered { id } if id == fed.machine.applied()));
    PermissionChange::decode_answer(&answer).unwrap()
}

fn set_user<'a>(name: &'a str, roles: &[&'a str]) -> PermissionChange<'a> {
    PermissionChange::SetUser { name, roles: roles.iter().copied().collect() }
}

const fn add_token(user: &str, token: TokenHash) -> PermissionChange<'_> {
    PermissionChange::AddToken { user, token }
}

/// A state at feature level 4 with a role `admin`, and a user `root` who has it and a token.
fn with_root() -> Fed {
    let mut fed = Fed::default();
    fed.raise(PERMISSIONS_LEVEL);
    let role = PermissionChange::SetRole { name: "admin", role: Role::admin() };
    for made in [role, set_user("root", &["admin"]), add_token("root", TokenHash::of(TOKEN))] {
        assert_eq!(change(&mut fed, &made), Ok(()));
    }
    fed
}

#[test]
fn a_token_tells_its_user() {
    let mut fed = with_root();
    let tokens = vec![TokenHash::of(b"another"), TokenHash::of(TOKEN)];
    let query = UserQuery { tokens };
    let encoded = written(|out| query.encode(out));
    assert_eq!(UserQuery::decode(&encoded).as_ref(), Ok(&query));
    let ask = |fed: &Fed, client| {
        let answer = written(|out| query.answer(client, fed.machine.permissions(), out));
        KnownUsers::decode_answer(&answer).unwrap()
    };
    let root = Some("root".to_owned());
    let known = ask(&fed, Some("root"));
    assert_eq!((known.is_enabled, known.client), (false, root.clone()));
    assert_eq!(known.owners, [None, root]);
    assert_eq!(change(&mut fed, &PermissionChange::Enable { by: "root" }), Ok(()));
    assert_eq!((ask(&fed, None).is_enabled, ask(&fed, None).client), (true, None));
}

#[test]
fn nobody_can_lock_everybody_out() {
    let mut fed = with_root();
    assert_eq!(change(&mut fed, &set_user("guest", &[])), Ok(()));
    let enable = |by| PermissionChange::Enable { by };
    assert_eq!(change(&mut fed, &enable("guest")), Err(PermissionRefusal::NotAdmin));
    assert_eq!(change(&mut fed, &enable("nobody")), Err(PermissionRefusal::NoSuchUser));
    assert!(!fed.machine.permissions().is_enabled());
    assert_eq!(change(&mut fed, &enable("root")), Ok(()));
    let token = TokenHash::of(TOKEN);
    let lockouts = [
        PermissionChange::RemoveUser { name: "root" },
        PermissionChange::RemoveToken { user: "root", token },
        PermissionChange::SetRole { name: "admin", role: Role::default() },
        set_user("root", &[]),
    ];
    let before = fed.machine.permissions().clone();
    for lockout in &lockouts {
        assert_eq!(change(&mut fed, lockout), Err(PermissionRefusal::LastAdmin), "{lockout:?}");
    }
    assert_eq!(fed.machine.permissions(), &before);
    assert_eq!(change(&mut fed, &PermissionChange::Disable), Ok(()));
    for allowed in &lockouts[..2] {
        change(&mut fed, allowed).unwrap_or_else(|refusal| {
            assert_eq!(refusal, PermissionRefusal::NoSuchUser, "the first one removed the user");
        });
    }
}

#[test]
fn a_change_counts_as_much_work_as_it_copies() {
    let mut fed = with_root();
    assert_eq!(change(&mut fed, &set_user("guest", &[])), Ok(()));
    assert_eq!(fed.machine.steps(), 1 + 3, "a role, a user and a token");
    assert!(change(&mut fed, &add_token("nobody", TokenHash::of(b"t"))).is_err());
    assert_eq!(fed.machine.steps(), 1 + 4);
}

#[test]
fn a_change_that_makes_no_sense_is_refused() {
    let mut fed = with_root();
    let token = TokenHash::of(TOKEN);
    let too_many = |name| set_user(name, &["admin"]);
    assert_eq!(change(&mut fed, &set_user("ann", &["none"])), Err(PermissionRefusal::NoSuchRole));
    assert_eq!(change(&mut fed, &too_many("ann")), Ok(()));
    for (wrong, refusal) in [
        (PermissionChange::RemoveRole { name: "none" }, PermissionRefusal::NoSuchRole),
        (PermissionChange::RemoveRole { name: "admin" }, PermissionRefusal::RoleInUse),
        (PermissionChange::RemoveUser { name: "none" }, PermissionRefusal::NoSuchUser),
        (add_token("none", token), PermissionRefusal::NoSuchUser),
        (add_token("ann", token), PermissionRefusal::TokenInUse),
    ] {
        assert_eq!(change(&mut fed, &wrong), Err(refusal), "{wrong:?}");
    }
    for number in 0..MAX_TOKENS {
        assert_eq!(change(&mut fed, &add_token("ann", TokenHash::of(&[number]))), Ok(()));
    }
    let again = add_token("ann", TokenHash::of(&[0]));
    assert_eq!(change(&mut fed, &again), Ok(()), "a repeated change does no harm");
    let more = add_token("ann", TokenHash::of(&[MAX_TOKENS]));
    assert_eq!(change(&mut fed, &more), Err(PermissionRefusal::TooMany));
    assert_eq!(fed.machine.permissions().owner(&TokenHash::of(&[MAX_TOKENS])), None);
}

#[test]
fn a_removed_token_or_user_is_unknown() {
    let mut fed = with_root();
    let owner = |fed: &Fed, token: &[u8]| {
        fed.machine.permissions().owner(&TokenHash::of(token)).map(str::to_owned)
    };
    assert_eq!(change(&mut fed, &set_user("ann", &[])), Ok(()));
    for token in [b"one", b"two"] {
        assert_eq!(change(&mut fed, &add_token("ann", TokenHash::of(token))), Ok(()));
    }
    let remove = PermissionChange::RemoveToken { user: "ann", token: TokenHash::of(b"one") };
    assert_eq!(change(&mut fed, &remove), Ok(()));
    assert_eq!((owner(&fed, b"one"), owner(&fed, b"two")), (None, Some("ann".to_owned())));
    assert_eq!(change(&mut fed, &PermissionChange::RemoveUser { name: "ann" }), Ok(()));
    assert_eq!((owner(&fed, b"two"), owner(&fed, TOKEN)), (None, Some("root".to_owned())));
}

#[test]
fn the_number_of_users_and_roles_is_limited() {
    let mut fed = with_root();
    let name = |number: u16| format!("n-{number}");
    for number in 1..MAX_USERS {
        assert_eq!(change(&mut fed, &set_user(&name(number), &[])), Ok(()));
    }
    assert_eq!(change(&mut fed, &set_user("one-more", &[])), Err(PermissionRefusal::TooMany));
    for number in 1..MAX_ROLES {
        let (name, role) = (name(number), Role::default());
        assert_eq!(change(&mut fed, &PermissionChange::SetRole { name: &name, role }), Ok(()));
    }
    let more = PermissionChange::SetRole { name: "one-more", role: Role::default() };
    assert_eq!(change(&mut fed, &more), Err(PermissionRefusal::TooMany));
}

#[test]
fn without_users_and_roles_the_state_has_the_bytes_and_hash_that_it_always_had() {
    let mut fed = with_root();
    let mut plain = Fed::default();
    plain.raise(PERMISSIONS_LEVEL);
    assert_ne!(fed.machine.state_hash(), plain.machine.state_hash());
    assert_eq!(change(&mut fed, &PermissionChange::RemoveUser { name: "root" }), Ok(()));
    assert_eq!(change(&mut fed, &PermissionChange::RemoveRole { name: "admin" }), Ok(()));
    assert_eq!(fed.machine.state_hash(), plain.machine.state_hash());
    while plain.machine.applied() != fed.machine.applied() {
        plain.entry(EntryKind::NOOP, b"").unwrap();
    }
    assert_eq!(super::snapshots::content(&fed.machine), super::snapshots::content(&plain.machine));
}

#[test]
fn wrong_names_and_long_lists_cannot_be_read() {
    let decode = |change: &PermissionChange<'_>| {
        PermissionChange::decode(&written(|out| change.encode(out))).is_ok()
    };
    let longest = "n".repeat(MAX_NAME_BYTES.into());
    for (name, is_right) in [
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
        assert_eq!(decode(&PermissionChange::RemoveUser { name }), is_right, "{name:?}");
    }
    let names: Vec<String> = (0..=MAX_ROLES_OF_USER).map(|number| format!("r{number}")).collect();
    let roles: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    assert!(!decode(&PermissionChange::SetUser { name: "ann", roles }));
    let mut role = Role::default();
    for number in 0..=MAX_PREFIXES {
        role.permit(&[number], Right::Read);
    }
    assert!(!decode(&PermissionChange::SetRole { name: "many", role }));
}

fn roles() -> impl Strategy<Value = Role> {
    let prefixes = prop::collection::vec((prop::collection::vec(any::<u8>(), 0..4), 1..4), 0..4);
    (any::<bool>(), prefixes).prop_map(|(is_admin, prefixes)| {
        let mut role = if is_admin { Role::admin() } else { Role::default() };
        for (prefix, rights) in prefixes {
            for right in [Right::Read, Right::Write] {
                if rights & right as i32 != 0 {
                    role.permit(&prefix, right);
                }
            }
        }
        role
    })
}

/// What happens to the user or role with one of four names.
fn changes() -> impl Strategy<Value = (usize, usize, u8, Role)> {
    (0..4_usize, 0..8_usize, 0..4_u8, roles())
}

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn made((name, kind, token, role): (usize, usize, u8, Role)) -> PermissionChange<'static> {
    let (name, token) = (NAMES[name], TokenHash::of(&[token]));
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
    fn after_any_changes_a_snapshot_has_the_same_users_and_roles(
        changes in prop::collection::vec(changes(), 0..30),
    ) {
        let mut fed = with_root();
        for one in changes {
            let _ = change(&mut fed, &made(one));
            let permissions = fed.machine.permissions();
            let is_admin = |user: &str| {
                permissions.roles_of(user).unwrap().iter().any(|role| role.is_admin())
            };
            let has_admin = permissions.users().any(|(name, _)| is_admin(name));
            prop_assert!(!permissions.is_enabled() || has_admin);
        }
        let content = super::snapshots::content(&fed.machine);
        let loaded = super::snapshots::load(&content, 7).unwrap();
        prop_assert_eq!(loaded.permissions(), fed.machine.permissions());
        prop_assert_eq!(loaded.state_hash(), fed.machine.state_hash());
        let answer = fed.ask(&Permissions::query());
        prop_assert_eq!(&Permissions::decode_answer(&answer).unwrap(), &**loaded.permissions());
    }

    #[test]
    fn the_query_for_users_is_read_as_it_was_written(
        query in prop::collection::vec(any::<u8>(), 0..120),
        answer in prop::collection::vec(prop_oneof![Just(0), Just(1), Just(b'a')], 0..20),
    ) {
        if let Ok(read) = UserQuery::decode(&[&[15], &query[..]].concat()) {
            let again = written(|out| read.encode(out));
            prop_assert_eq!(&again[1..], &query[..]);
        }
        let _ = KnownUsers::decode_answer(&[&[47], &answer[..]].concat());
    }

    #[test]
    fn no_bytes_make_the_decoders_panic(bytes in prop::collection::vec(0..12_u8, 0..60)) {
        let _ = PermissionChange::decode(&[&[9], &bytes[..]].concat());
        if let Ok(read) = Permissions::decode_answer(&[&[39], &bytes[..]].concat()) {
            let mut again = vec![39];
            read.encode(&mut again);
            prop_assert_eq!(&again[1..], &bytes[..]);
        }
    }
}
