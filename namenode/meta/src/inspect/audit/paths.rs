//! A bounded cache from inodes to their names, which follows the changes that the leader makes.

use std::collections::{BTreeSet, HashMap};

use dfs_proto::{FileKind, InodeId, Name, SessionId};

use super::{Act, Action};
use crate::state::rows;
use crate::state::view::{Fault, View};

/// Inodes in each of the cache's two generations: about 30 MiB in all with names of ordinary length.
const GENERATION: usize = 100_000;

/// Ends a walk through outdated entries that form a cycle, and bounds the length of a path.
const DEPTH_MAX: usize = 256;

/// Entries that are searched for the names of one directory and its ancestors, and how many at a time.
const SEARCH_MAX: usize = 65_536;
const PAGE: usize = 1024;

/// A session's further writes to a file are not logged for this long.
const WRITE_QUIET_S: i64 = 60;

/// An inode with its directory and name, or `None` if they cannot be found.
pub type Link = (InodeId, Option<(InodeId, Name)>);

#[derive(Default)]
struct Entry {
    name: Option<(InodeId, Name)>,
    /// The session and user that opened it for writing last.
    writer: Option<(SessionId, u32)>,
    /// The last write that was logged, in seconds since 1970.
    logged: Option<(SessionId, i64)>,
}

#[derive(Default)]
pub struct Paths {
    recent: HashMap<InodeId, Entry>,
    older: HashMap<InodeId, Entry>,
}

impl Paths {
    pub fn learn(&mut self, inode: InodeId, parent: InodeId, name: &Name) {
        let entry = self.entry(inode);
        if entry.name.as_ref().is_none_or(|known| (known.0, &known.1) != (parent, name)) {
            entry.name = Some((parent, name.clone()));
        }
    }

    /// Adds what [`links_above`] has found. What requests have revealed since then is newer.
    pub fn complete(&mut self, links: Vec<Link>) {
        for (inode, name) in links {
            let entry = self.entry(inode);
            entry.name = entry.name.take().or(name);
        }
    }

    /// The inodes that [`links_above`] must resolve before the paths of these acts are known.
    pub fn missing(&self, acts: &[Act]) -> BTreeSet<InodeId> {
        let (mut seen, mut missing) = (BTreeSet::from([InodeId::ROOT]), BTreeSet::new());
        for act in acts {
            let first = act.name.as_ref().map(|(parent, _)| *parent).or(act.inode);
            for start in first.into_iter().chain(act.to.as_ref().map(|(parent, _)| *parent)) {
                let mut next = Some(start);
                while let Some(inode) = next.filter(|inode| seen.insert(*inode)) {
                    let entry = self.get(inode);
                    missing.extend(entry.is_none().then_some(inode));
                    next = entry.and_then(|entry| entry.name.as_ref()).map(|(parent, _)| *parent);
                }
            }
            seen.extend(act.inode.filter(|_| act.action.adds_name()));
        }
        missing
    }

    /// The path of an inode. If its start is not known, it begins with `<inode N>`.
    pub fn of_inode(&self, mut inode: InodeId) -> Vec<u8> {
        let mut names = Vec::new();
        while inode != InodeId::ROOT && names.len() < DEPTH_MAX {
            let Some((parent, name)) = self.get(inode).and_then(|entry| entry.name.as_ref()) else { break };
            names.push(name);
            inode = *parent;
        }
        let mut path = match (inode, names.is_empty()) {
            (InodeId::ROOT, true) => b"/".to_vec(),
            (InodeId::ROOT, false) => Vec::with_capacity(128),
            _ => format!("<inode {inode}>").into_bytes(),
        };
        for name in names.iter().rev() {
            path.push(b'/');
            path.extend_from_slice(name.as_bytes());
        }
        path
    }

    pub fn of_name(&self, (parent, name): &(InodeId, Name)) -> Vec<u8> {
        let mut path = if *parent == InodeId::ROOT { Vec::new() } else { self.of_inode(*parent) };
        path.push(b'/');
        path.extend_from_slice(name.as_bytes());
        path
    }

    /// The path that an act is about.
    pub fn of_act(&self, act: &Act) -> Option<Vec<u8>> {
        act.name.as_ref().map(|name| self.of_name(name)).or_else(|| act.inode.map(|inode| self.of_inode(inode)))
    }

    /// The user behind an act.
    pub fn user(&self, act: &Act, session: SessionId) -> Option<u32> {
        let writer = || self.get(act.inode?)?.writer.filter(|(by, _)| *by == session).map(|(_, uid)| uid);
        act.uid.or_else(writer)
    }

    /// Follows an act that has succeeded, and returns whether it is to be logged.
    pub fn follow(&mut self, act: &Act, session: SessionId, now_s: i64) -> bool {
        let Some(inode) = act.inode else { return true };
        if let Some((parent, name)) = act.to.as_ref().or(act.name.as_ref()) {
            self.learn(inode, *parent, name);
        }
        if let (Some(other), Some((parent, name))) = (act.other, &act.name) {
            self.learn(other, *parent, name);
        }
        match act.action {
            Action::Create | Action::OpenForWriting => {
                let entry = self.entry(inode);
                let writer = act.uid.map(|uid| (session, uid));
                if std::mem::replace(&mut entry.writer, writer) != writer {
                    // The line for a new file stands for its first writes too.
                    entry.logged = (act.action == Action::Create).then_some((session, now_s));
                }
                act.action == Action::Create
            }
            Action::Write => {
                let entry = self.entry(inode);
                let is_news = entry.logged.is_none_or(|(by, at_s)| by != session || now_s - at_s >= WRITE_QUIET_S);
                if is_news {
                    entry.logged = Some((session, now_s));
                }
                is_news
            }
            _ => true,
        }
    }

    fn get(&self, inode: InodeId) -> Option<&Entry> {
        self.recent.get(&inode).or_else(|| self.older.get(&inode))
    }

    fn entry(&mut self, inode: InodeId) -> &mut Entry {
        if self.recent.len() >= GENERATION {
            std::mem::swap(&mut self.recent, &mut self.older);
            self.recent.clear();
        }
        self.recent.entry(inode).or_insert_with(|| self.older.remove(&inode).unwrap_or_default())
    }
}

/// Finds the names of inodes and their ancestors. For a directory that the link index lacks, it searches the parent and also
/// returns the other directories that it passes, so that the same listing is not searched again.
pub fn links_above(view: &dyn View, inodes: BTreeSet<InodeId>) -> Result<Vec<Link>, Fault> {
    let (mut links, mut seen, mut budget) = (Vec::new(), BTreeSet::from([InodeId::ROOT]), SEARCH_MAX);
    for mut inode in inodes {
        while seen.insert(inode) {
            if let Some((parent, name)) = crate::machine::links::first_name(view, inode)? {
                links.push((inode, Some((parent, name))));
                inode = parent;
                continue;
            }
            links.push((inode, None));
            let Some(parent) = rows::parent_of(view, inode)? else { break };
            let mut after = Some(0);
            while let Some(cookie) = after.filter(|_| budget > 0) {
                let page = rows::list_dir(view, parent, cookie, PAGE)?;
                budget = budget.saturating_sub(page.len());
                let is_found = page.iter().any(|(_, entry)| entry.inode == inode);
                after = page.get(PAGE - 1).map(|(cookie, _)| *cookie).filter(|_| !is_found);
                let directories = page.into_iter().filter(|(_, entry)| entry.kind == FileKind::Directory);
                links.extend(directories.map(|(_, entry)| (entry.inode, Some((parent, entry.name)))));
            }
            inode = parent;
        }
    }
    Ok(links)
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::{Op, RenameMode};

    use super::*;
    use crate::inspect::audit::{acts, find_moved};
    use crate::testing::{Rig, name};

    /// What the leader does around an operation. Returns the lines as action, user and paths.
    fn logged(paths: &mut Paths, rig: &mut Rig, op: Op) -> Vec<String> {
        let mut acts = acts(&op, 7);
        find_moved(&rig.state, &mut acts).unwrap();
        paths.complete(links_above(&rig.state, paths.missing(&acts)).unwrap());
        rig.op(op).unwrap();
        let mut lines = Vec::new();
        for act in &acts {
            let path = String::from_utf8(paths.of_act(act).unwrap()).unwrap();
            if paths.follow(act, rig.session, rig.now().secs) {
                lines.push(format!("{} {:?} {path}", act.action.name(), paths.user(act, rig.session)));
            }
        }
        lines
    }

    #[test]
    fn paths_are_found_in_the_rows_and_follow_renames() {
        let (mut rig, mut paths) = (Rig::new(), Paths::default());
        let a = rig.mkdir(InodeId::ROOT, "a").inode;
        let b = rig.mkdir(a, "b").inode;
        rig.create(b, "one");
        rig.create(b, "two");
        let unlink = |text| Op::Unlink { parent: b, name: name(text), hold: None };
        assert_eq!(logged(&mut paths, &mut rig, unlink("one")), ["unlink Some(7) /a/b/one"]);
        let (root, mode) = (InodeId::ROOT, RenameMode::Replace);
        let rename = Op::Rename {
            from_parent: root,
            from_name: name("a"),
            to_parent: root,
            to_name: name("c"),
            mode,
            hold: None,
        };
        assert_eq!(logged(&mut paths, &mut rig, rename), ["rename Some(7) /a"]);
        assert_eq!(logged(&mut paths, &mut rig, unlink("two")), ["unlink Some(7) /c/b/two"]);
    }

    #[test]
    fn writes_belong_to_the_user_that_opened_the_file_and_are_logged_once_a_minute() {
        let (mut rig, mut paths) = (Rig::new(), Paths::default());
        let inode = rig.create(InodeId::ROOT, "file").inode;
        let commit = |rig: &Rig| Op::Commit {
            chunks: Vec::new(),
            files: vec![rig.file_commit(inode, Vec::new())],
            hashes: None,
        };
        let op = commit(&rig);
        assert_eq!(logged(&mut paths, &mut rig, op), ["write None /file"]);
        assert!(logged(&mut paths, &mut rig, Op::Open { inode, read: false, write: true }).is_empty());
        let mut lines = Vec::new();
        for _ in 0..=WRITE_QUIET_S {
            let op = commit(&rig);
            lines.extend(logged(&mut paths, &mut rig, op));
        }
        assert_eq!(lines, ["write Some(7) /file"; 2]);
    }
}
