use dfs_proto::msg::gateway::Summary;
use dfs_proto::msg::meta::{NewNode, Op};

use super::*;
use crate::inspect::query::delegated_in_answer;
use crate::testing::{Rig, kind_of, name, xattr_name};

const ROOT: InodeId = InodeId::ROOT;

fn path(text: &str) -> Query {
    Query::Resolve { start: ROOT, names: text.split('/').map(name).collect(), xattr: Some(xattr_name("user.tag")) }
}

fn resolve(rig: &Rig, text: &str) -> (Resolved, bool) {
    let Ok(Answer::Resolved { resolved, denied }) = rig.query(path(text)) else { panic!("{text}") };
    (resolved, denied)
}

fn listing(inode: InodeId, after: &str, prefix: &str, limit: u32) -> Query {
    Query::ListNames { inode, after: after.into(), prefix: prefix.into(), limit, xattr: Some(xattr_name("user.tag")) }
}

fn page(rig: &Rig, query: Query) -> NamePage {
    let Ok(Answer::Names(page)) = rig.query(query) else { panic!("the listing failed") };
    page
}

fn summarize(rig: &Rig, inode: InodeId, removal: bool) -> Result<Summary, ErrorKind> {
    let (mut summary, mut rest) = (Summary::default(), Vec::new());
    loop {
        let answer = rig.query(Query::Summarize { inode, rest, removal }).map_err(|error| error.kind)?;
        let Answer::Summary(part) = answer else { panic!("{answer:?}") };
        assert!(part.summary.entries() <= 4);
        summary.include(&part.summary);
        rest = part.rest;
        if rest.is_empty() {
            return Ok(summary);
        }
    }
}

#[test]
fn a_path_is_resolved_as_far_as_it_exists_and_never_through_a_symlink() {
    let mut rig = Rig::new();
    let directory = rig.mkdir(ROOT, "d").inode;
    let file = rig.create(directory, "f").inode;
    rig.set_xattr(file, "user.tag", b"v").unwrap();
    let (node, exclusive) = (NewNode::Symlink(b"d".to_vec()), true);
    rig.op(Op::Make { parent: ROOT, name: name("l"), node, mode: 0, exclusive, open: None, replication: None })
        .unwrap();
    rig.snapshot_root("s");
    for (text, found, complete) in
        [("d/f", 2, true), ("d/x/y", 1, false), ("d/f/x", 2, false), ("l/f", 1, false), (".snapshots/s/d/f", 4, true)]
    {
        let (resolved, denied) = resolve(&rig, text);
        assert_eq!((resolved.found(), resolved.complete, denied), (found, complete, false), "{text}");
        assert_eq!(resolved.xattr.is_some(), complete, "{text}");
    }
    rig.chmod(directory, 0o744).unwrap();
    rig.become_user(7, 7);
    assert!(resolve(&rig, "d/f").1);
    assert_eq!(kind_of(rig.query(listing(directory, "", "", 9))), Some(ErrorKind::AccessDenied));
}

#[test]
fn names_are_listed_in_byte_order_within_their_bounds_also_in_a_snapshot() {
    let mut rig = Rig::new();
    let present = rig.mkdir(ROOT, "d").inode;
    for text in ["b", "ab", "a", "c", "a+", "abc"] {
        rig.create(present, text);
    }
    let check = |rig: &Rig, directory: InodeId| {
        for (after, prefix, limit, expected, end) in [
            ("", "", 9, "a a+ ab abc b c", true),
            ("a", "", 2, "a+ ab", false),
            ("", "ab", 2, "ab abc", true),
            ("a/", "a", 9, "ab abc", true),
            ("ab\0z", "a", 9, "abc", true),
            ("b", "a", 9, "", true),
            ("", "a\0", 9, "", true),
        ] {
            let page = page(rig, listing(directory, after, prefix, limit));
            let names: Vec<_> = page.entries.iter().map(|entry| entry.name.to_string()).collect();
            assert_eq!((names.join(" ").as_str(), page.end), (expected, end), "{after:?} {prefix:?}");
            for entry in page.entries {
                assert_eq!(entry.attr, rig.lookup(directory, &entry.name.to_string()).unwrap());
            }
        }
    };
    check(&rig, present);
    let snapshot = rig.snapshot_root("s");
    rig.unlink(present, "ab", None).unwrap();
    rig.unlink(present, "a", None).unwrap();
    rig.create(present, "aa");
    check(&rig, rig.lookup(snapshot, "d").unwrap().inode);
}

#[test]
fn a_page_omits_unreadable_attributes_and_ends_early_when_they_are_large() {
    let mut rig = Rig::new();
    for number in 0..6 {
        let file = rig.create(ROOT, &number.to_string()).inode;
        rig.set_xattr(file, "user.tag", &[0; 60_000]).unwrap();
        rig.chmod(file, 0o600).unwrap();
    }
    let shape = |page: NamePage| (page.entries.iter().flat_map(|entry| &entry.xattr).count(), page.end);
    assert_eq!(shape(page(&rig, listing(ROOT, "", "", 9))), (5, false));
    rig.become_user(7, 7);
    assert_eq!(shape(page(&rig, listing(ROOT, "", "", 9))), (0, true));
}

#[test]
fn every_query_over_several_names_reports_the_delegations_that_it_meets() {
    let mut rig = Rig::new();
    let parent = rig.mkdir(ROOT, "parent").inode;
    let (delegated, mount) = (rig.mkdir_delegated(parent, "d"), rig.session);
    // The mount may have changed this mode since.
    rig.chmod(delegated, 0o700).unwrap();
    rig.open_session();
    rig.become_user(7, 7);
    let summary = Query::Summarize { inode: ROOT, rest: Vec::new(), removal: false };
    for query in [path("parent/d/f"), listing(parent, "", "", 9), listing(delegated, "", "", 9), summary] {
        let found = delegated_in_answer(&rig.state, rig.session, &query, &rig.query(query.clone())).unwrap();
        assert_eq!(found, [(delegated, mount)], "{query:?}");
    }
}

#[test]
fn a_summary_adds_up_over_bounded_queries_and_checks_removal() {
    let mut rig = Rig::new();
    let top = rig.mkdir(ROOT, "top").inode;
    let sub = rig.mkdir(top, "sub").inode;
    rig.mkdir(sub, "empty");
    let files = [top, top, sub, sub, sub, sub].into_iter().zip(1..);
    let files: Vec<_> = files.map(|(directory, len)| rig.write_new(directory, &len.to_string(), len)).collect();
    rig.op(Op::Link { inode: files[0], parent: ROOT, name: name("link") }).unwrap();
    let expected = Summary { files: 6, directories: 3, others: 0, size_bytes: 21, stored_bytes: 63, hard_links: 1 };
    assert_eq!(summarize(&rig, top, true), Ok(expected));
    assert_eq!(summarize(&rig, files[5], false).unwrap().size_bytes, 6);
    let snapshot = rig.snapshot_root("s");
    rig.unlink(sub, "6", None).unwrap();
    assert_eq!(summarize(&rig, rig.lookup(snapshot, "top").unwrap().inode, false), Ok(expected));

    rig.chmod(top, 0o777).unwrap();
    rig.chmod(sub, 0o1777).unwrap();
    rig.become_user(7, 7);
    assert_eq!(summarize(&rig, top, false).unwrap().files, 5);
    assert_eq!(summarize(&rig, top, true), Err(ErrorKind::NotPermitted));
}

#[test]
fn locations_are_clipped_to_the_range_and_paged() {
    let mut rig = Rig::new();
    let inode = rig.write_scattered(ROOT, "f", 300);
    let ask = |offset, len| match rig.query(Query::Locations { inode, offset, len }) {
        Ok(Answer::Locations { ranges, next }) => {
            assert!(ranges.iter().all(|range| range.replicas.len() == 3));
            (ranges.iter().map(|range| (range.offset, range.len)).collect::<Vec<_>>(), next)
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(ask(15, 10), (vec![(15, 5), (20, 5)], None));
    assert_eq!((ask(0, u64::MAX).1, ask(2560, u64::MAX).0.len()), (Some(2560), 44));
    assert_eq!(ask(3000, u64::MAX), (Vec::new(), None));
}
