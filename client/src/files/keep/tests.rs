use proptest::prelude::*;

use super::*;

/// Few IDs, so that owners, groups and entries often coincide.
const USERS: std::ops::Range<u32> = 1..5;
const GROUPS: std::ops::Range<u32> = 11..15;

/// Linux's decision for a user who is not root.
fn permits(access: &Access, user: &Caller, rights: u8) -> bool {
    let by_mode = PosixAcl::of_mode(access.mode());
    if is_ignored(&access.acl) { &by_mode } else { &access.acl }.permits((access.uid, access.gid), user, rights)
}

/// Every user, with every set of groups, and every request.
fn requests() -> impl Iterator<Item = (Caller, u8)> {
    let user =
        |uid, set: u32| Caller::new(uid, 99, GROUPS.filter(|gid| set >> (gid - GROUPS.start) & 1 == 1).collect());
    let users = (USERS.start..=USERS.end).flat_map(move |uid| (0..16).map(move |set| user(uid, set)));
    users.flat_map(|user| (1..8).map(move |rights| (user.clone(), rights)))
}

/// A request that `now` grants and none of `before` does, by a user who owns none of them.
fn gain(before: &[&Access], now: &Access) -> Option<(Caller, u8)> {
    requests().find(|(user, rights)| {
        permits(now, user, *rights) && before.iter().all(|old| old.uid != user.uid && !permits(old, user, *rights))
    })
}

fn acls() -> impl Strategy<Value = PosixAcl> {
    let named = |ids| prop::collection::vec((ids, 0..8_u8), 0..3);
    let extended = (named(USERS), named(GROUPS), any::<[u8; 4]>()).prop_map(|(users, groups, base)| {
        let mut entries = vec![(Who::Owner, base[0] & 7)];
        entries.extend(users.into_iter().map(|(uid, rights)| (Who::User(uid), rights)));
        entries.push((Who::OwningGroup, base[1] & 7));
        entries.extend(groups.into_iter().map(|(gid, rights)| (Who::Group(gid), rights)));
        entries.extend([(Who::Mask, base[2] & 7), (Who::Others, base[3] & 7)]);
        PosixAcl::from_entries(entries).unwrap()
    });
    prop_oneof![(0..0o1000_u16).prop_map(PosixAcl::of_mode), extended]
}

fn accesses() -> impl Strategy<Value = Access> {
    (USERS, GROUPS, 0..8_u16, acls()).prop_map(|(uid, gid, special, acl)| Access {
        acl,
        ..Access::of_mode(FileKind::File, (uid, gid), special << 9)
    })
}

fn powers() -> impl Strategy<Value = Powers> {
    any::<[bool; 4]>().prop_map(|[owner, group, acl, default_acl]| Powers { owner, group, acl, default_acl })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn no_prefix_of_a_plan_gives_a_bystander_a_new_right(
        source in accesses(),
        mut current in accesses(),
        may in powers(),
        [is_new, replaces, sets_attributes, is_directory] in any::<[bool; 4]>(),
        default in prop::option::of(acls()),
    ) {
        let kind = if is_directory { FileKind::Directory } else { FileKind::File };
        let source = Access { kind, default: default.filter(|_| is_directory), ..source };
        current.kind = kind;
        if is_new {
            current.apply(&Step::Mode(0o600));
        }
        let model = if replaces { Model::Replace(&source) } else { Model::Preserve(&source) };
        let (plan, mut now) = (plan(model, &current, may, sets_attributes), current.clone());
        for step in &plan.steps {
            let is_allowed = match step {
                Step::Owner { uid, gid } => (may.owner || uid.is_none()) && (may.group || gid.is_none()),
                Step::Attributes => now.mode() & OWNER_WRITE != 0,
                Step::DefaultAcl(_) => may.default_acl,
                Step::Acl(_) => may.acl,
                Step::Mode(_) => true,
            };
            prop_assert!(is_allowed, "{step:?}");
            now.apply(step);
            prop_assert_eq!(gain(&[&source, &current], &now), None, "after {:?} of {:?}", step, plan);
        }
        prop_assert_eq!(&now, &plan.result);
        // At the end, only the model counts.
        prop_assert_eq!(gain(&[&source, &Access::of_mode(kind, (now.uid, now.gid), 0)], &now), None);
        if may == Powers::ALL {
            prop_assert_eq!(now, Access { special: if replaces { 0 } else { source.special }, ..source });
        } else if !is_directory && (now.uid, now.gid) != (source.uid, source.gid) {
            prop_assert_eq!(now.special & SET_ID, 0);
        }
    }

    #[test]
    fn a_new_copy_gives_no_bystander_a_new_right(source in accesses(), mut copy in accesses(), umask in 0..0o100_u16) {
        let nothing = Access::of_mode(FileKind::File, (copy.uid, copy.gid), 0);
        let mode = mode_of_copy(&source, copy.gid, umask, None);
        prop_assert_eq!(gain(&[&source, &nothing], &Access::of_mode(FileKind::File, (copy.uid, copy.gid), mode)), None);
        if source.is_uniform() || !source.acl.is_extended() && source.gid == copy.gid {
            prop_assert_eq!(mode, source.acl.mode() & !umask);
        }
        copy.apply(&Step::Mode(copy.mode() & !excess(&source, &copy)));
        prop_assert_eq!(gain(&[&source, &nothing], &copy), None);
    }
}

#[test]
fn without_its_group_a_file_keeps_the_rights_that_group_and_others_share() {
    let (private, may) = (Access::of_mode(FileKind::File, (1, 11), 0o600), Powers { group: false, ..Powers::ALL });
    for (mode, expected) in [(0o640, 0o600), (0o664, 0o644), (0o604, 0o600), (0o2755, 0o755)] {
        let old = Access::of_mode(FileKind::File, (1, 12), mode);
        assert_eq!(plan(Model::Replace(&old), &private, may, false).result.mode(), expected, "{mode:o}");
    }
    let shared = Access { gid: 12, acl: PosixAcl::of_mode(0o640).with_user(2, 6), ..private.clone() };
    let kept = plan(Model::Replace(&shared), &private, may, false).result.acl;
    assert_eq!(kept, PosixAcl::of_mode(0o600).with_user(2, 6));
}
