//! The check behind the fuzz target `acl`.

use dfs_proto::Caller;

use crate::state::acl::Acl;

/// Parses an access control list, after two bytes of mode. A list that parses must stay valid when it is stored,
/// changed by `chmod` or inherited, and must grant nothing that its mode denies.
pub fn acl(input: &[u8]) {
    let Some((mode, bytes)) = input.split_first_chunk() else { return };
    let mode = u16::from_le_bytes(*mode) & 0o777;
    let Ok(Some(parsed)) = Acl::parse(bytes) else { return };
    let changed = parsed.with_mode(mode);
    assert_eq!(changed.mode(), mode);
    let (inherited_mode, inherited) = parsed.inherited(mode);
    assert_eq!(inherited_mode & !mode, 0, "inheriting adds no rights");
    for acl in [parsed, changed].into_iter().chain(inherited) {
        let stored = acl.encode().expect("a valid list can be stored");
        assert_eq!(Acl::parse(stored.as_bytes()).ok().flatten().as_ref(), Some(&acl));
        let group_or_others = ((acl.mode() >> 3 | acl.mode()) & 7) as u8;
        for wanted in (1..8).filter(|wanted| acl.permits(0, &Caller::new(1, 1, vec![2]), *wanted)) {
            assert_eq!(wanted & !group_or_others, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn valid_lists_stay_valid(mode: [u8; 2], rights in any::<[u8; 6]>(), id in 0..3u8) {
            let tags = [0x01, 0x02, 0x04, 0x08, 0x10, 0x20].into_iter().zip(rights);
            let entries: Vec<u8> = tags.flat_map(|(tag, rights)| [tag, 0, rights % 8, 0, id, 0, 0, 0]).collect();
            super::acl(&[&mode[..], &[2, 0, 0, 0], &entries].concat());
        }
    }
}
