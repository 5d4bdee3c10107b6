//! Rename, with the semantics of Linux's rename(2) and renameat2(2): it can replace, refuse to replace, or exchange.

use dfs_proto::msg::meta::{Hold, OpReply, RenameMode};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};

use crate::machine::apply::Client;
use crate::machine::history::{snapshottable, tombstones};
use crate::machine::ops::{publish, rmdir, trash};
use crate::machine::permission::{self, EXECUTE, WRITE};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{reserved, rules, tree, version_times};
use crate::state::rows::{self, DentryRow, InodeRow};
use crate::state::view::Fault;

pub(crate) struct Rename<'a> {
    pub from_parent: InodeId,
    pub from_name: &'a Name,
    pub to_parent: InodeId,
    pub to_name: &'a Name,
    pub mode: RenameMode,
    pub hold: Option<Hold>,
}

impl Rename<'_> {
    pub fn apply(self, tx: &mut Tx<'_>, client: &Client<'_>) -> Result<OpReply, Failure> {
        let from_directory = trash::restricted::source_directory(tx, client, self.from_parent, self.from_name)?;
        let to_directory = tree::directory(tx.view(), self.to_parent)?;
        permission::require(tx.view(), self.from_parent, &from_directory, client.caller, EXECUTE)?;
        permission::require(tx.view(), self.to_parent, &to_directory, client.caller, EXECUTE)?;
        let from = tree::entry(tx.view(), self.from_parent, self.from_name)?;
        trash::require_other(tx, from.inode)?;
        trash::require_outside(tx, self.to_parent, &to_directory)?;
        let to = rows::dentry(tx.view(), self.to_parent, self.to_name)?;
        self.require_no_cycle(tx, &from, to.as_ref())?;

        let moved = tree::named_inode(tx.view(), &from)?;
        self.require_may_leave(tx, client, &from_directory, from.inode, &moved)?;
        reserved::require_may_rename(tx.view(), client.caller, [self.from_name, self.to_name], &moved)?;
        let Some(to) = to else {
            if self.mode == RenameMode::Exchange {
                return Err(refuse(
                    ErrorKind::NotFound,
                    format!("cannot exchange with `{}`: no such file or directory", self.to_name),
                ));
            }
            permission::require_add(tx.view(), self.to_parent, &to_directory, client.caller)?;
            self.shift(tx, client, &from)?;
            return Ok(OpReply::Removed { inode: None });
        };

        let other = tree::named_inode(tx.view(), &to)?;
        reserved::require_may_rename(tx.view(), client.caller, [self.from_name, self.to_name], &other)?;
        match self.mode {
            RenameMode::NoReplace => Err(refuse(ErrorKind::Exists, format!("`{}` already exists", self.to_name))),
            // For two names of one file, POSIX requires that nothing happens and both names stay.
            _ if from.inode == to.inode => Ok(OpReply::Removed { inode: None }),
            RenameMode::Exchange => {
                trash::require_other(tx, to.inode)?;
                trash::require_outside(tx, self.from_parent, &from_directory)?;
                permission::require_remove(tx.view(), self.to_parent, &to_directory, &other, client.caller)?;
                self.require_may_reparent(tx, client, to.inode, &other)?;
                self.exchange(tx, client, &from, &to)
            }
            RenameMode::Replace => {
                permission::require_remove(tx.view(), self.to_parent, &to_directory, &other, client.caller)?;
                if let Some(Qualifier::Replace { expected, .. }) = client.qualifier {
                    publish::require_permissions(tx, self.to_name, to.inode, &other, expected.as_ref())?;
                }
                self.replace(tx, client, &from, &to)
            }
        }
    }

    /// Refuses to move a directory below itself.
    fn require_no_cycle(&self, tx: &Tx<'_>, from: &DentryRow, to: Option<&DentryRow>) -> Result<(), Failure> {
        let below_itself = || refuse(ErrorKind::InvalidArgument, "cannot move a directory into itself");
        if from.kind == FileKind::Directory && lies_below(tx, self.to_parent, from.inode)? {
            return Err(below_itself());
        }
        let exchanged = to.filter(|to| self.mode == RenameMode::Exchange && to.kind == FileKind::Directory);
        if let Some(to) = exchanged
            && lies_below(tx, self.from_parent, to.inode)?
        {
            return Err(below_itself());
        }
        Ok(())
    }

    fn require_may_leave(
        &self,
        tx: &Tx<'_>,
        client: &Client<'_>,
        from_directory: &InodeRow,
        inode: InodeId,
        moved: &InodeRow,
    ) -> Result<(), Failure> {
        permission::require_remove(tx.view(), self.from_parent, from_directory, moved, client.caller)?;
        self.require_may_reparent(tx, client, inode, moved)
    }

    /// Moving a directory to another parent changes its `..`, which needs write permission on it. HDFS has no `..`.
    fn require_may_reparent(
        &self,
        tx: &Tx<'_>,
        client: &Client<'_>,
        inode: InodeId,
        moved: &InodeRow,
    ) -> Result<(), Failure> {
        if moved.is_directory() && self.from_parent != self.to_parent && !tx.for_hadoop {
            permission::require(tx.view(), inode, moved, client.caller, WRITE)?;
        }
        Ok(())
    }

    /// The new name is free at this point.
    fn shift(&self, tx: &mut Tx<'_>, client: &Client<'_>, from: &DentryRow) -> Result<(), Failure> {
        if self.from_parent == self.to_parent {
            tree::rename_within(tx, self.from_parent, self.from_name, self.to_name, from, client.now)?;
        } else {
            tree::remove(tx, self.from_parent, self.from_name, from, client.now)?;
            tree::insert(tx, self.to_parent, self.to_name, from.inode, from.kind, client.now)?;
        }
        moved_to(tx, client, from.inode, self.to_parent)
    }

    fn replace(
        &self,
        tx: &mut Tx<'_>,
        client: &Client<'_>,
        from: &DentryRow,
        to: &DentryRow,
    ) -> Result<OpReply, Failure> {
        match (from.kind == FileKind::Directory, to.kind == FileKind::Directory) {
            (true, false) => Err(refuse(ErrorKind::NotADirectory, format!("`{}` is not a directory", self.to_name))),
            (false, true) => Err(refuse(ErrorKind::IsADirectory, format!("`{}` is a directory", self.to_name))),
            (true, true) => {
                let mut gone = tree::existing(tx.view(), to.inode)?;
                rmdir::require_empty(tx, to.inode, &gone, self.to_name)?;
                snapshottable::require_removable(tx, to.inode, &gone)?;
                let lost = (self.to_parent, self.to_name);
                tombstones::record(tx, lost, to.inode)?;
                let is_kept = trash::has_kept_entries(tx, to.inode)?
                    && trash::keep(tx, lost, to.inode, &mut gone, trash::Keeping::AtAnyAge, client.now)?;
                gone.nlink = 0;
                if !is_kept {
                    rmdir::forget_directory(tx, to.inode, &gone)?;
                }
                self.take_over(tx, client, from, to)?;
                Ok(OpReply::Removed { inode: Some(gone.attr(to.inode)) })
            }
            (false, false) => {
                let take_over = |tx: &mut Tx<'_>| self.take_over(tx, client, from, to);
                let (lost, is_for_trash) = ((self.to_parent, self.to_name), self.is_for_trash(tx, client, to.inode)?);
                let gone = publish::replace(tx, client, lost, to.inode, self.hold, is_for_trash, take_over)?;
                Ok(OpReply::Removed { inode: Some(gone) })
            }
        }
    }

    /// Whether the trash gets the replaced file even without a qualifier. A session treats a file that it holds as
    /// unlinked. A young file is not recorded as having bypassed the trash, because its directory lacks no name
    /// afterwards.
    fn is_for_trash(&self, tx: &Tx<'_>, client: &Client<'_>, replaced: InodeId) -> Result<bool, Fault> {
        Ok(self.hold != Some(Hold::Inode(replaced))
            && self.hold != Some(Hold::SkipTrash)
            && trash::is_old_enough(tx, &tree::existing(tx.view(), replaced)?, client.now)
            && rules::hold(tx.view(), 9)?)
    }

    /// Points the new name at `from` instead of `to`. The entry keeps its cookie, so a concurrent listing sees the name
    /// once, with either inode.
    fn take_over(&self, tx: &mut Tx<'_>, client: &Client<'_>, from: &DentryRow, to: &DentryRow) -> Result<(), Failure> {
        if !rules::hold(tx.view(), 1)? {
            tree::remove(tx, self.to_parent, self.to_name, to, client.now)?;
            return self.shift(tx, client, from);
        }
        tree::remove(tx, self.from_parent, self.from_name, from, client.now)?;
        tree::redirect(tx, self.to_parent, self.to_name, to, from, client.now)?;
        moved_to(tx, client, from.inode, self.to_parent)
    }

    fn exchange(
        &self,
        tx: &mut Tx<'_>,
        client: &Client<'_>,
        from: &DentryRow,
        to: &DentryRow,
    ) -> Result<OpReply, Failure> {
        tree::redirect(tx, self.from_parent, self.from_name, from, to, client.now)?;
        tree::redirect(tx, self.to_parent, self.to_name, to, from, client.now)?;
        moved_to(tx, client, from.inode, self.to_parent)?;
        moved_to(tx, client, to.inode, self.from_parent)?;
        Ok(OpReply::Removed { inode: None })
    }
}

/// Whether `directory` is `ancestor` or lies below it. It walks up to the root. A walk with more steps than there are
/// directories has met a cycle, which is a fault.
fn lies_below(tx: &Tx<'_>, mut directory: InodeId, ancestor: InodeId) -> Result<bool, Fault> {
    let steps_max = tx.totals.counts.directories;
    for _ in 0..=steps_max.saturating_add(1) {
        if directory == ancestor {
            return Ok(true);
        }
        if directory == InodeId::ROOT {
            return Ok(false);
        }
        let parent = tree::existing(tx.view(), directory)?.parent();
        directory = parent.ok_or_else(|| Fault(format!("parent inode {directory} is not a directory")))?;
    }
    Err(Fault(format!("the parents of inode {directory} form a cycle")))
}

/// Updates the ctime of a renamed inode, and the `..` of a directory.
fn moved_to(tx: &mut Tx<'_>, client: &Client<'_>, inode: InodeId, to_parent: InodeId) -> Result<(), Failure> {
    let mut row = tree::existing(tx.view(), inode)?;
    version_times::named(tx, client, (inode, &mut row), to_parent)?;
    row.ctime = client.now;
    row.set_parent(to_parent);
    Ok(tx.put(InodeRow::key(inode), &row)?)
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::admin::Trash;
    use dfs_proto::msg::gateway::FilePermissions;
    use dfs_proto::msg::meta::Op;

    use super::*;
    use crate::machine::command::{Command, Outcome};
    use crate::state::rows::{Row, RulesRow};
    use crate::state::view::Change;
    use crate::testing::{Rig, kind_of, name};

    const ROOT: InodeId = InodeId::ROOT;

    fn rename(from: (InodeId, &str), to: (InodeId, &str), mode: RenameMode) -> Op {
        Op::Rename {
            from_parent: from.0,
            from_name: name(from.1),
            to_parent: to.0,
            to_name: name(to.1),
            mode,
            hold: None,
        }
    }

    fn replace(from: (InodeId, &str), to: (InodeId, &str)) -> Op {
        rename(from, to, RenameMode::Replace)
    }

    #[test]
    fn a_file_moves_between_directories_and_replaces_what_was_there() {
        let mut rig = Rig::new();
        let dir = rig.mkdir(ROOT, "d").inode;
        let moved = rig.write_new(ROOT, "a", 10);
        let replaced = rig.write_new(dir, "b", 20);
        let reply = rig.op(replace((ROOT, "a"), (dir, "b"))).unwrap();
        assert!(matches!(reply, OpReply::Removed { inode: Some(attr) } if attr.inode == replaced && attr.nlink == 0));
        assert_eq!(kind_of(rig.lookup(ROOT, "a")), Some(ErrorKind::NotFound));
        assert_eq!(rig.lookup(dir, "b").unwrap().inode, moved);
        assert_eq!(rig.totals().counts.mapped_bytes, 10);
    }

    /// A rename from `a` to `b` with the qualifier.
    fn rename_over(rig: &mut Rig, parent: InodeId, expected: Option<FilePermissions>, keeps_young: bool) -> Outcome {
        let command = Box::new(rig.client(replace((parent, "a"), (parent, "b")), Vec::new()));
        rig.apply(Command::Qualified { qualifier: Qualifier::Replace { expected, keeps_young }, command })
    }

    #[test]
    fn a_qualified_rename_compares_the_permissions_and_the_trash_keeps_the_old_file() {
        let mut rig = Rig::new();
        rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 100 })).unwrap();
        let dir = rig.mkdir(ROOT, "d").inode;
        let (new, old) = (rig.write_new(dir, "a", 10), rig.write_new(dir, "b", 20));
        rig.snapshot_root("before");
        let read = FilePermissions::new(&rig.attr(old), None);
        let changed = FilePermissions::new(&rig.chmod(old, 0o600).unwrap(), None);
        assert_eq!(kind_of(rename_over(&mut rig, dir, Some(read), true)), Some(ErrorKind::Exists));
        rename_over(&mut rig, dir, Some(changed), true).unwrap();
        assert_eq!((rig.lookup(dir, "b").unwrap().inode, rig.attr(old).nlink), (new, 1));
        rig.write_new(dir, "a", 30);
        rename_over(&mut rig, dir, None, false).unwrap();
        assert_eq!(kind_of(rig.try_attr(new)), Some(ErrorKind::Stale));
    }

    #[test]
    fn a_replaced_file_that_is_held_stays() {
        let mut rig = Rig::new();
        rig.create(ROOT, "a");
        let held = rig.write_new(ROOT, "b", 20);
        let mut op = replace((ROOT, "a"), (ROOT, "b"));
        if let Op::Rename { hold, .. } = &mut op {
            *hold = Some(Hold::Inode(held));
        }
        rig.op(op).unwrap();
        assert_eq!(rig.attr(held).nlink, 0);
        rig.release(held);
        assert_eq!(kind_of(rig.try_attr(held)), Some(ErrorKind::Stale));
    }

    #[test]
    fn a_moved_directory_has_its_new_parent_and_links_follow() {
        let mut rig = Rig::new();
        let (a, b) = (rig.mkdir(ROOT, "a").inode, rig.mkdir(ROOT, "b").inode);
        let sub = rig.mkdir(a, "sub").inode;
        rig.op(replace((a, "sub"), (b, "sub"))).unwrap();
        assert_eq!((rig.attr(a).nlink, rig.attr(b).nlink), (2, 3));
        assert_eq!(rig.parent_of(sub), b);
    }

    #[test]
    fn a_directory_replaces_an_empty_directory_only() {
        let mut rig = Rig::new();
        let (a, b) = (rig.mkdir(ROOT, "a").inode, rig.mkdir(ROOT, "b").inode);
        rig.create(b, "f");
        assert_eq!(kind_of(rig.op(replace((ROOT, "a"), (ROOT, "b")))), Some(ErrorKind::NotEmpty));
        rig.unlink(b, "f", None).unwrap();
        rig.op(replace((ROOT, "a"), (ROOT, "b"))).unwrap();
        assert_eq!(rig.lookup(ROOT, "b").unwrap().inode, a);
        assert_eq!(kind_of(rig.try_attr(b)), Some(ErrorKind::Stale));
        assert_eq!(rig.attr(ROOT).nlink, 3);
    }

    #[test]
    fn a_directory_never_comes_to_lie_below_itself() {
        let mut rig = Rig::new();
        let a = rig.mkdir(ROOT, "a").inode;
        let b = rig.mkdir(a, "b").inode;
        let c = rig.mkdir(b, "c").inode;
        for parent in [a, b, c] {
            assert_eq!(kind_of(rig.op(replace((ROOT, "a"), (parent, "x")))), Some(ErrorKind::InvalidArgument));
        }
        let exchange = rename((b, "c"), (ROOT, "a"), RenameMode::Exchange);
        assert_eq!(kind_of(rig.op(exchange)), Some(ErrorKind::InvalidArgument));
        // A directory cannot replace its own ancestor, which is not empty.
        assert_eq!(kind_of(rig.op(replace((b, "c"), (ROOT, "a")))), Some(ErrorKind::NotEmpty));
        // A rename within the same parent makes no cycle.
        rig.op(replace((ROOT, "a"), (ROOT, "z"))).unwrap();
    }

    #[test]
    fn names_exchange_files_and_directories() {
        let mut rig = Rig::new();
        let (a, b) = (rig.mkdir(ROOT, "a").inode, rig.mkdir(ROOT, "b").inode);
        let dir = rig.mkdir(a, "x").inode;
        let file = rig.create(b, "y").inode;
        rig.op(rename((a, "x"), (b, "y"), RenameMode::Exchange)).unwrap();
        assert_eq!(rig.lookup(a, "x").unwrap().inode, file);
        assert_eq!(rig.lookup(b, "y").unwrap().inode, dir);
        assert_eq!(rig.parent_of(dir), b);
        assert_eq!((rig.attr(a).nlink, rig.attr(b).nlink), (2, 3));
        let missing = rename((a, "x"), (b, "none"), RenameMode::Exchange);
        assert_eq!(kind_of(rig.op(missing)), Some(ErrorKind::NotFound));
    }

    #[test]
    fn two_names_of_one_file_both_stay() {
        let mut rig = Rig::new();
        let file = rig.create(ROOT, "a").inode;
        rig.op(Op::Link { inode: file, parent: ROOT, name: name("b") }).unwrap();
        let reply = rig.op(replace((ROOT, "a"), (ROOT, "b"))).unwrap();
        assert_eq!(reply, OpReply::Removed { inode: None });
        assert_eq!(rig.lookup(ROOT, "a").unwrap().nlink, 2);
        rig.op(replace((ROOT, "a"), (ROOT, "a"))).unwrap();
        assert_eq!(rig.lookup(ROOT, "a").unwrap().nlink, 2);
    }

    #[test]
    fn a_listing_under_way_sees_a_renamed_file_exactly_once() {
        let mut rig = Rig::new();
        for text in ["a", "b", "c", "d"] {
            rig.create(ROOT, text);
        }
        let first = rows::list_dir(&rig.state, ROOT, 0, 2).unwrap();
        rig.op(replace((ROOT, "a"), (ROOT, "z"))).unwrap();
        rig.op(replace((ROOT, "d"), (ROOT, "y"))).unwrap();
        let rest = rows::list_dir(&rig.state, ROOT, first[1].0, 9).unwrap();
        let names: Vec<_> = rest.iter().map(|(_, row)| row.name.to_string()).collect();
        assert_eq!(names, ["c", "y"]);
    }

    #[test]
    fn a_name_that_is_replaced_while_the_directory_is_listed_is_seen_exactly_once() {
        for (from, to, expected) in [("d", "a", &["c"][..]), ("a", "d", &["c", "d"]), ("elsewhere", "c", &["c", "d"])] {
            let mut rig = Rig::new();
            let other = rig.mkdir(ROOT, "other").inode;
            rig.create(other, "elsewhere");
            for text in ["a", "b", "c", "d"] {
                rig.create(ROOT, text);
            }
            let first = rows::list_dir(&rig.state, ROOT, 0, 3).unwrap();
            let parent = if from == "elsewhere" { other } else { ROOT };
            let moved = rig.lookup(parent, from).unwrap().inode;
            rig.op(replace((parent, from), (ROOT, to))).unwrap();
            let rest = rows::list_dir(&rig.state, ROOT, first[2].0, 9).unwrap();
            let names: Vec<_> = rest.iter().map(|(_, row)| row.name.to_string()).collect();
            assert_eq!(names, expected, "{from} to {to}");
            assert_eq!(rig.lookup(ROOT, to).unwrap().inode, moved);
        }
    }

    #[test]
    fn entries_of_before_the_rules_changed_are_applied_as_they_were() {
        let mut rig = Rig::new();
        let key = RulesRow::key().into_bytes();
        rig.state.write(vec![Change { table: RulesRow::TABLE, key, value: None }]);
        for text in ["a", "b"] {
            rig.create(ROOT, text);
        }
        let cookie = |rig: &Rig, text| rows::dentry(&rig.state, ROOT, &name(text)).unwrap().unwrap().cookie;
        let places = [cookie(&rig, "a"), cookie(&rig, "b")];
        rig.op(replace((ROOT, "b"), (ROOT, "a"))).unwrap();
        assert_eq!(cookie(&rig, "a"), places[1]);
        rig.apply(Command::SetRules(rules::NEWEST)).unwrap();
        rig.create(ROOT, "c");
        rig.op(replace((ROOT, "c"), (ROOT, "a"))).unwrap();
        assert_eq!(cookie(&rig, "a"), places[1]);
    }

    #[test]
    fn refusals_say_what_is_wrong() {
        let mut rig = Rig::new();
        let dir = rig.mkdir(ROOT, "d").inode;
        let file = rig.create(ROOT, "f").inode;
        rig.create(dir, "g");
        let refused = |rig: &mut Rig, op| kind_of(rig.op(op));
        assert_eq!(refused(&mut rig, replace((ROOT, "x"), (ROOT, "y"))), Some(ErrorKind::NotFound));
        assert_eq!(refused(&mut rig, replace((ROOT, "f"), (ROOT, "d"))), Some(ErrorKind::IsADirectory));
        assert_eq!(refused(&mut rig, replace((ROOT, "d"), (ROOT, "f"))), Some(ErrorKind::NotADirectory));
        assert_eq!(refused(&mut rig, replace((ROOT, "d"), (file, "x"))), Some(ErrorKind::NotADirectory));
        let keep = rename((ROOT, "f"), (dir, "g"), RenameMode::NoReplace);
        assert_eq!(refused(&mut rig, keep), Some(ErrorKind::Exists));
        rig.become_user(5, 5);
        assert_eq!(refused(&mut rig, replace((ROOT, "f"), (ROOT, "h"))), Some(ErrorKind::AccessDenied));
    }

    #[test]
    fn sticky_directories_guard_both_ends() {
        let mut rig = Rig::new();
        rig.chmod(ROOT, 0o1777).unwrap();
        rig.create(ROOT, "roots");
        rig.become_user(5, 5);
        rig.create(ROOT, "mine");
        let refused = |rig: &mut Rig, op| kind_of(rig.op(op));
        assert_eq!(refused(&mut rig, replace((ROOT, "roots"), (ROOT, "x"))), Some(ErrorKind::NotPermitted));
        assert_eq!(refused(&mut rig, replace((ROOT, "mine"), (ROOT, "roots"))), Some(ErrorKind::NotPermitted));
        assert_eq!(refused(&mut rig, replace((ROOT, "mine"), (ROOT, "x"))), None);
    }

    #[test]
    fn another_parent_for_a_directory_needs_write_permission_on_it() {
        let mut rig = Rig::new();
        rig.chmod(ROOT, 0o777).unwrap();
        let dir = rig.mkdir(ROOT, "d").inode;
        rig.chmod(dir, 0o777).unwrap();
        let roots = rig.mkdir(ROOT, "roots").inode;
        rig.become_user(5, 5);
        assert_eq!(kind_of(rig.op(replace((ROOT, "roots"), (dir, "x")))), Some(ErrorKind::AccessDenied));
        rig.op(replace((ROOT, "roots"), (ROOT, "same-parent"))).unwrap();
        assert_eq!(rig.parent_of(roots), ROOT);
    }
}
