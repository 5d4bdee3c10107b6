//! Resolves whole paths from the metadata cache. The caller's permission to search each directory is checked here,
//! because a gateway has no kernel that does it. See CONSISTENCY.md, section 6.1.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_proto::msg::gateway::Resolved;
use dfs_proto::{Caller, FileKind, InodeId, Name, SnapshotId};
use dfs_rpc::Moment;

use super::memory::{Asked, Memory};
use crate::engine::client::Client;

impl Client {
    /// Does nothing for a client whose view differs from the leader's: one that writes behind, or has a restricted key.
    pub fn cache_paths(self: &Arc<Self>) {
        if self.delegated.is_wanted() || self.key.is_restricted() {
            return;
        }
        if !self.cache.paths.swap(true, Ordering::SeqCst) && !self.options.cache_metadata {
            self.spawn_cache_stream();
        }
    }

    /// Snapshots appear and disappear without an invalidation of any cached inode, so their paths are not cached.
    pub fn may_cache_path(&self, names: &[Name]) -> bool {
        let is_snapshot = names.first().is_some_and(|name| name.as_bytes() == SnapshotId::DIRECTORY.as_bytes());
        self.cache.caches_paths() && !is_snapshot
    }

    /// The leader's answer for a path from the root, if the cache can give it.
    pub fn cached_path(&self, caller: &Caller, names: &[Name]) -> Option<Resolved> {
        if !self.may_cache_path(names) {
            return None;
        }
        resolve(&self.cache.memory.lock(), caller, names, Moment::now())
    }
}

/// Never refuses: only the leader does, which evaluates ACLs and writes the audit log.
fn resolve(memory: &Memory, caller: &Caller, names: &[Name], now: Moment) -> Option<Resolved> {
    let mut attrs = Vec::with_capacity(names.len() + 1);
    let mut at = memory.attr(InodeId::ROOT, now)?;
    attrs.push(at.clone());
    for name in names {
        if at.kind != FileKind::Directory {
            break;
        }
        if !dfs_meta::mode_allows_search(at, caller) {
            return None;
        }
        let Some(next) = memory.name(at.inode, name, now)? else { break };
        attrs.push(next.clone());
        at = next;
    }
    Some(Resolved { complete: attrs.len() > names.len(), attrs, xattr: None })
}

/// Caches an answer that the leader has not refused, including the name at which it found nothing.
pub(super) fn learn(memory: &mut Memory, asked: Asked, names: &[Name], resolved: &Resolved, until: Moment) {
    let Some(start) = resolved.attrs.first() else { return };
    memory.learn_attr(asked, start, until);
    for (depth, (directory, name)) in resolved.attrs.iter().zip(names).enumerate() {
        if directory.kind == FileKind::Directory {
            memory.learn_name(asked, directory.inode, name, resolved.attrs.get(depth + 1), until);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dfs_proto::{Attr, XattrKinds};

    use super::super::memory::Concerned;
    use super::*;
    use crate::inode::test_attr;

    const DIR: InodeId = InodeId(7);
    const FILE: InodeId = InodeId(8);

    fn at(ms: u64) -> Moment {
        Moment::from_boot(Duration::from_millis(ms))
    }

    fn names(path: &str) -> Vec<Name> {
        path.split('/').map(|name| Name::new(name).unwrap()).collect()
    }

    fn user(uid: u32, gid: u32) -> Caller {
        Caller::new(uid, gid, Vec::new())
    }

    fn directory(inode: InodeId, mode: u16) -> Attr {
        Attr { kind: FileKind::Directory, mode, uid: 10, gid: 20, ..test_attr(inode) }
    }

    /// The answer for `/dir/file`.
    fn answer(dir: Attr) -> Resolved {
        Resolved { attrs: vec![directory(InodeId::ROOT, 0o755), dir, test_attr(FILE)], complete: true, xattr: None }
    }

    fn learn_at(memory: &mut Memory, ms: u64, path: &str, resolved: &Resolved) {
        let asked = memory.ask(at(ms));
        learn(memory, asked, &names(path), resolved, at(ms + 300));
    }

    fn cache_of(dir: Attr) -> Memory {
        let mut memory = Memory::default();
        learn_at(&mut memory, 0, "dir/file", &answer(dir));
        memory
    }

    fn is_cached(memory: &Memory, caller: &Caller, ms: u64) -> bool {
        resolve(memory, caller, &names("dir/file"), at(ms)).is_some()
    }

    #[test]
    fn the_cache_answers_as_the_leader_did_for_found_missing_and_blocked_paths() {
        let found = answer(directory(DIR, 0o755));
        let missing = Resolved { attrs: found.attrs[..2].to_vec(), complete: false, xattr: None };
        let mut memory = cache_of(directory(DIR, 0o755));
        learn_at(&mut memory, 0, "dir/gone/deeper", &missing);
        let cached = |path| resolve(&memory, &Caller::ROOT, &names(path), at(1));
        assert_eq!(cached("dir/file"), Some(found.clone()));
        assert_eq!(cached("dir/gone"), Some(missing));
        assert_eq!(cached("dir/file/below"), Some(Resolved { complete: false, ..found }));
        assert_eq!(cached("dir/other"), None);
    }

    #[test]
    fn a_caller_whom_the_mode_does_not_let_search_gets_no_cached_answer() {
        let callers = [Caller::ROOT, user(10, 1), user(11, 20), user(11, 21)];
        let served = |dir: Attr| callers.each_ref().map(|caller| is_cached(&cache_of(dir.clone()), caller, 1));
        assert_eq!(served(directory(DIR, 0o710)), [true, true, true, false]);
        assert_eq!(served(directory(DIR, 0o661)), [true, false, false, true]);
        let with_acl = Attr { xattrs: XattrKinds::ACCESS_ACL, ..directory(DIR, 0o755) };
        assert_eq!(served(with_acl), [true, true, false, false]);
    }

    #[test]
    fn an_invalidation_an_own_change_or_the_end_of_the_lease_hides_the_path() {
        for inode in [InodeId::ROOT, DIR, FILE] {
            let mut memory = cache_of(directory(DIR, 0o755));
            assert!(is_cached(&memory, &Caller::ROOT, 299) && !is_cached(&memory, &Caller::ROOT, 300));
            memory.forget(&[inode]);
            assert!(!is_cached(&memory, &Caller::ROOT, 1));

            let mut memory = cache_of(directory(DIR, 0o755));
            memory.change_begins(&mut Concerned { inodes: vec![inode], names: Vec::new() });
            assert!(!is_cached(&memory, &Caller::ROOT, 1));
        }
    }

    #[test]
    fn a_suspended_cache_learns_nothing_until_its_latest_change_is_settled() {
        let mut memory = cache_of(directory(DIR, 0o755));
        let request = |number| dfs_proto::RequestId { session: dfs_proto::SessionId(1), number };
        memory.suspend(request(5));
        memory.suspend(request(4));
        for (ms, below, is_learned) in [(3_600_000, 5, false), (3_600_001, 6, true)] {
            memory.settled_below(request(below));
            learn_at(&mut memory, ms, "dir/file", &answer(directory(DIR, 0o755)));
            assert_eq!(is_cached(&memory, &Caller::ROOT, ms), is_learned);
        }
    }
}
