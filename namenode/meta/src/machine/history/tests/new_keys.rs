//! The history of a subtree key begins with its creation.

use dfs_proto::msg::meta::Answer;

use super::*;
use crate::inspect::query::{self, Asker};

const NEW_KEY: NodeId = NodeId(KEY.0 + 1);

fn open_session(rig: &mut Rig, holder: NodeId) -> SessionId {
    let opened = rig.apply(Command::OpenSession { description: String::new(), holder });
    let Ok(Reply::Session(grant)) = opened else { panic!("{opened:?}") };
    grant.session
}

/// Makes a file, a snapshot of it, and an entry of the trash. The session's key indexes the file.
fn leave_history(rig: &mut Rig, ours: InodeId, text: &str) -> (InodeId, SnapshotId) {
    let file = rig.create(ours, text).inode;
    let snapshot = take(rig, KEY, ours, text).unwrap();
    rig.unlink(ours, text, None).unwrap();
    (file, snapshot)
}

#[test]
fn a_new_key_reaches_no_earlier_snapshot_trash_or_change() {
    for is_private in [false, true] {
        let (mut rig, ours, _) = tenants();
        rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
        set(&mut rig, Setting::ChangeFeedHours, 1);
        set(&mut rig, Setting::PrivateHistory, is_private.into());
        let mut cursor = None;
        follow(&rig, ours, &mut cursor).unwrap();
        rig.session = open_session(&mut rig, KEY);
        let (old_file, old) = leave_history(&mut rig, ours, "old");
        let key = KeyInfo { id: NEW_KEY, ..rows::key_info(&rig.state, KEY).unwrap().unwrap() };
        rig.apply(Command::RegisterKey(key)).unwrap();
        let (new_file, new) = leave_history(&mut rig, ours, "new");
        let expected = &["old", "new"].map(name)[usize::from(is_private)..];

        let reaches = |key, inode| scope::check_inode(&rig.state, key, inode).unwrap().is_ok();
        let inodes = [old_file, old_file.in_snapshot(old), new_file, new_file.in_snapshot(new)];
        assert_eq!(inodes.map(|inode| reaches(NEW_KEY, inode)), [!is_private, !is_private, true, true]);
        assert_eq!(inodes.map(|inode| reaches(KEY, inode)), [true; 4]);
        assert_eq!(list(&rig, NEW_KEY).into_iter().map(|it| it.name).collect::<Vec<_>>(), expected);
        let trash = ask(&rig, NEW_KEY, HistoryRequest::Trash { after: (0, 0) });
        assert!(matches!(trash, Ok(HistoryReply::Trash { list, .. }) if list.len() == expected.len()));

        let session = open_session(&mut rig, NEW_KEY);
        let asker = Asker { caller: &Caller::ROOT, session, holder: NEW_KEY, now: rig.now() };
        let answer =
            |query| query::answer(&rig.state, &asker, &query, &|_| dfs_proto::msg::admin::Liveness::Live).unwrap();
        let listed = answer(Query::ReadDir { inode: listing_of(ours), after: 0, limit: 9, attrs: true });
        assert!(matches!(listed, Ok(Answer::Page(page)) if page.entries.iter().map(|it| &it.name).eq(expected)));
        assert_eq!(answer(Query::Lookup { parent: listing_of(ours), name: name("old") }).is_err(), is_private);

        let changes = ask(&rig, NEW_KEY, HistoryRequest::Changes { directory: ours, cursor });
        assert!(matches!(changes, Ok(HistoryReply::Changes { list, .. }) if list.is_empty() == is_private));
        let removal = change(&mut rig, NEW_KEY, ours, SnapshotChange::Remove { snapshot: old });
        assert_eq!(kind_of(removal), DENIED.filter(|_| is_private));
    }
}
