use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::ErrorKind;
use dfs_proto::msg::listing::KeyRange;
use dfs_proto::msg::meta::{NewNode, Op, Query};
use proptest::prelude::*;

use super::*;
use crate::inspect::query::delegated_in_answer;
use crate::testing::{Rig, name, xattr_name};

const ROOT: InodeId = InodeId::ROOT;

/// Creates the keys, and returns the directories by key.
fn fill(rig: &mut Rig, keys: &BTreeSet<String>) -> BTreeMap<String, InodeId> {
    let mut directories = BTreeMap::from([(String::new(), ROOT)]);
    for key in keys {
        let (mut parent, mut start) = (ROOT, 0);
        for (at, _) in key.match_indices('/') {
            parent = *directories.entry(key[..=at].into()).or_insert_with(|| rig.mkdir(parent, &key[start..at]).inode);
            start = at + 1;
        }
        match &key[start..] {
            "" => _ = rig.set_xattr(parent, "user.mark", b"listed").unwrap(),
            file => _ = rig.create(parent, file),
        }
    }
    directories
}

fn query(inode: InodeId, range: &KeyRange, cursor: Vec<u8>, limit: u32) -> Query {
    let (xattr, listed_mark, unlisted_mark) = (xattr_name("user.mark"), b"list".into(), b"unlisted".into());
    let listing = KeyListing { range: range.clone(), cursor, limit, xattr, listed_mark, unlisted_mark };
    Query::ListKeys { inode, listing: Box::new(listing) }
}

fn pages(rig: &Rig, inode: InodeId, range: &KeyRange, limit: u32) -> Vec<Vec<String>> {
    let (mut pages, mut next) = (Vec::new(), Some(Vec::new()));
    while let Some(cursor) = next {
        let Ok(Answer::Keys(page)) = rig.query(query(inode, range, cursor, limit)) else { panic!("no page") };
        assert!(page.items.len() <= limit as usize);
        pages.push(page.items.into_iter().map(|(key, _)| key).collect());
        next = page.next;
    }
    pages
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_listing_equals_the_sorted_keys_for_any_prefix_delimiter_and_marker(
        texts in prop::collection::vec("[a+0/é-]{1,6}", 50),
        bounds in prop::collection::vec(("[a+0/]{0,2}", "[a+0/é-]{0,4}"), 3),
    ) {
        let mut keys = BTreeSet::<String>::new();
        for key in texts {
            let conflicts =
                |other: &String| other.starts_with(&format!("{key}/")) || key.starts_with(&format!("{other}/"));
            if !key.starts_with('/') && !key.contains("//") && !keys.iter().any(conflicts) {
                keys.insert(key);
            }
        }
        let mut rig = Rig::new();
        let directories = fill(&mut rig, &keys);
        for (prefix, marker) in bounds {
            for (delimiter, limit) in [("", 1000), ("/", 1000), ("/", 1), ("+", 2), ("a/", 1000), ("/a", 3)] {
                let range = KeyRange { prefix: prefix.clone(), delimiter: delimiter.into(), marker: marker.clone() };
                let Some(start) = directories.get(range.directory()) else { continue };
                let matching = keys.iter().filter(|key| key.starts_with(&prefix));
                let rolled_up = matching.map(|key| range.common_prefix(key).unwrap_or(key).to_owned());
                let expected: BTreeSet<_> = rolled_up.filter(|key| *key > marker).collect();
                prop_assert_eq!(pages(&rig, *start, &range, limit).concat(), Vec::from_iter(expected), "{:?}", range);
            }
        }
    }
}

#[test]
fn a_page_does_not_read_the_names_before_its_marker() {
    let mut rig = Rig::new();
    fill(&mut rig, &(0..50).flat_map(|n| [format!("a-{n:02}"), format!("a/{n:02}")]).collect());
    assert_eq!(pages(&rig, ROOT, &KeyRange { marker: "a/40".into(), ..KeyRange::default() }, 1)[0], ["a/41"]);
}

#[test]
fn entries_that_are_not_listed_still_end_a_page() {
    let mut rig = Rig::new();
    for number in 0..20 {
        let (name, node) = (name(&number.to_string()), NewNode::Symlink(b"empty".to_vec()));
        rig.op(Op::Make { parent: ROOT, name, node, mode: 0, exclusive: true, open: None, replication: None }).unwrap();
    }
    rig.mkdir(ROOT, "empty");
    let hidden = rig.mkdir(ROOT, "hidden").inode;
    rig.set_xattr(hidden, "user.mark", b"unlisted").unwrap();
    for delimiter in ["", "/"] {
        let pages = pages(&rig, ROOT, &KeyRange { delimiter: delimiter.into(), ..KeyRange::default() }, 9);
        assert!(pages.len() >= 4);
        assert_eq!(pages.concat(), ["empty/"]);
    }
}

#[test]
fn a_common_prefix_needs_a_key_at_any_depth_unless_a_directory_is_closed() {
    let mut rig = Rig::new();
    let mut keys = BTreeSet::from(["full/z/file".to_owned(), "last".to_owned()]);
    keys.extend((0..9).flat_map(|n| ["closed", "full", "vacant"].map(|top| format!("{top}/{n}/leaf/"))));
    let directories = fill(&mut rig, &keys);
    for (_, directory) in directories.iter().filter(|(key, _)| key.ends_with("leaf/")) {
        rig.set_xattr(*directory, "user.mark", b"unlisted").unwrap();
    }
    rig.chmod(directories["closed/8/"], 0o700).unwrap();
    let range = KeyRange { delimiter: "/".into(), ..KeyRange::default() };
    assert_eq!(pages(&rig, ROOT, &range, 1).concat(), ["full/", "last"]);
    rig.become_user(7, 7);
    assert_eq!(pages(&rig, ROOT, &range, 9).concat(), ["closed/", "full/", "last"]);
}

#[test]
fn a_listing_reports_a_delegation_before_a_lack_of_permission() {
    let mut rig = Rig::new();
    let parent = rig.mkdir(ROOT, "parent").inode;
    let (delegated, mount) = (rig.mkdir_delegated(parent, "d"), rig.session);
    rig.chmod(delegated, 0o700).unwrap();
    rig.become_user(7, 7);
    let all = query(ROOT, &KeyRange::default(), Vec::new(), 9);
    assert_eq!(rig.query(all.clone()).unwrap_err().kind, ErrorKind::AccessDenied);
    rig.open_session();
    let found = delegated_in_answer(&rig.state, rig.session, &all, &rig.query(all.clone())).unwrap();
    assert_eq!(found, [(delegated, mount)]);
}
