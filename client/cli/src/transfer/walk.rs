//! Compares source and target directories, and queues the entries that need work.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_proto::{ErrorKind, FileKind};

use super::decide::{self, Existing, Keep, Step};
use super::dir::{self, DEPTH_MAX, Dir};
use super::engine::Engine;
use super::index::{Index, Part};
use super::links::{GROUPS_MAX, Links, Role};
use super::plan::{Plan, Source};
use super::progress::{Action, add};
use super::queue::{Queue, Stack};
use super::tree::{Access, Meta, Node};
use super::work::{Entry, Item, Job, exists};
use super::{attrs, delete, temporary};
use crate::error::{Failure, Result};

/// With more operands than this, listing the destination is cheaper than one lookup for each.
const LOOKUPS_MAX: usize = 256;

pub struct Walk<'a, 'r> {
    pub engine: &'a Engine,
    pub queue: &'r Queue<Job<'a>>,
    pub dirs: Stack<Arc<Dir<'a>>>,
    pub links: &'r Links<Item<'a>>,
    /// Later rounds do not write through symbolic links, which an earlier round may have created.
    pub is_first: bool,
}

impl<'a> Walk<'a, '_> {
    /// Handles the operands of one round.
    pub fn start(&self, plan: &Plan, sources: &[Source]) {
        let engine = self.engine;
        if let [Source { node, name: None, .. }] = sources {
            if engine.ok(self.require_distinct(&node.meta, &node.path, plan.dir.as_ref())).is_some() {
                self.enter(Dir::top(engine, Some(node.clone()), plan.path.clone(), plan.dir.clone()));
            }
            return;
        }
        let top = Dir::top(engine, None, plan.path.clone(), plan.dir.clone());
        let mut next = Some(Part::ALL);
        while let Some(mut part) = next {
            let listed = plan.dir.as_ref().filter(|_| sources.len() > LOOKUPS_MAX || part != Part::ALL);
            let mut narrowed = part;
            let listed = listed.and_then(|dir| Index::read(&*engine.target, dir, &mut narrowed).ok());
            let is_listed = listed.is_some();
            let mut index = listed.unwrap_or_default();
            if is_listed {
                part = narrowed;
            } else {
                plan.dir.iter().flat_map(|dir| engine.target.first_names(dir)).for_each(|name| {
                    index.add_temporary(&name);
                });
            }
            for Source { node, name, named } in sources {
                let Some(name) = name.as_ref().filter(|name| part.holds(name)) else { continue };
                let found = engine.bridge.check().and_then(|()| match &plan.dir {
                    Some(dir) if !is_listed => engine.target.child(dir, name),
                    _ => Ok(index.entries.remove(name).map(|meta| Node { path: plan.path.join(name), meta })),
                });
                let (source, rename) = (node.path.clone().into(), Some(name.clone()));
                let entry = Entry { source, rename, meta: node.meta.clone(), named: *named };
                engine.ok(found.and_then(|found| {
                    self.require_distinct(&node.meta, &node.path, found.as_ref())?;
                    self.entry(&top, entry, found.map(|found| found.meta), index.take_temporaries(name))
                }));
            }
            next = part.next();
        }
    }

    pub fn drain(&self) {
        self.dirs.drain(|dir| self.visit(&dir));
    }

    /// Refuses a copy within the cluster that would overwrite or delete its own source.
    fn require_distinct(&self, source: &Meta, path: &Path, target: Option<&Node>) -> Result {
        let Engine { source: from, target: to, options, .. } = self.engine;
        let Some(target) = target.filter(|_| from.is_cluster() && to.is_cluster()) else { return Ok(()) };
        if source.id == target.meta.id {
            return Err(Failure::usage(format!("{} cannot be copied onto itself", path.display())));
        }
        if !options.delete || !target.meta.is_dir() {
            return Ok(());
        }
        let inner = match source.is_dir() {
            true => Some(Node { path: path.to_owned(), meta: source.clone() }),
            false => from.resolve(path.parent().unwrap_or(path))?,
        };
        match inner {
            Some(inner) if to.contains(target, &inner)? => {
                let (source, target) = (path.display(), target.path.display());
                Err(Failure::usage(format!("--delete would remove {source}, because it is inside {target}")))
            }
            _ => Ok(()),
        }
    }

    fn enter(&self, dir: Arc<Dir<'a>>) {
        add(&self.engine.counts.directories, 1);
        if dir.existing.is_none() {
            self.queue.push(Job::Directory(Arc::clone(&dir)), 0);
        }
        if let Some(dir) = self.dirs.offer(dir) {
            self.visit(&dir);
        }
    }

    fn visit(&self, dir: &Arc<Dir<'a>>) {
        let (engine, Some(source)) = (self.engine, &dir.source) else { return };
        if engine.bridge.check().is_err() {
            return;
        }
        if let Some(existing) = &dir.existing
            && engine.ok(attrs::differ(engine, source, existing)) == Some(true)
        {
            // The attributes are set when the directory is finished.
            dir.target();
            engine.did(Action::Update, &dir.path);
        }
        let mut next = Some(Part::ALL);
        while let Some(mut part) = next {
            let index = dir.existing.as_ref().map(|existing| Index::read(&*engine.target, existing, &mut part));
            let Some(index) = engine.ok(index.transpose()) else { return };
            self.compare(dir, source, part, index.unwrap_or_default());
            next = part.next().filter(|_| engine.bridge.check().is_ok());
        }
    }

    fn compare(&self, dir: &Arc<Dir<'a>>, source: &Node, part: Part, mut index: Index) {
        let engine = self.engine;
        let mut is_complete = true;
        for listed in engine.source.list(source, &|name| part.holds(name)) {
            if engine.bridge.check().is_err() || dir.has_failed() {
                return;
            }
            let Some((name, meta)) = engine.ok(listed) else {
                is_complete = false;
                continue;
            };
            if !meta.is_dir() && temporary::parse(&name).is_some() {
                engine.warn(format!("{}: skipped an unfinished copy", source.path.join(name).display()));
                continue;
            }
            let (there, leftovers) = (index.entries.remove(&name), index.take_temporaries(&name));
            engine.ok(self.entry(dir, Entry { source: name, rename: None, meta, named: false }, there, leftovers));
        }
        self.clean(dir, &index.temporaries.into_values().flatten().collect::<Vec<_>>());
        if !engine.options.delete || index.entries.is_empty() {
            return;
        }
        if is_complete {
            delete::extraneous(engine, dir, index.entries);
        } else {
            engine.warn(format!("{}: nothing was deleted, because the source could not be read", dir.path.display()));
        }
    }

    fn clean(&self, dir: &Dir<'_>, temporaries: &[OsString]) {
        if !temporaries.is_empty()
            && let Some(target) = dir.target()
        {
            self.engine.remove_abandoned(target, temporaries);
        }
    }

    fn entry(&self, dir: &Arc<Dir<'a>>, entry: Entry, there: Option<Meta>, leftovers: Vec<OsString>) -> Result {
        let filter = &self.engine.options.filter;
        let own_name = || Path::new(&entry.source).file_name().unwrap_or(entry.name());
        if !filter.is_empty() && filter.excludes(&dir.relative.join(own_name()), entry.meta.is_dir()) {
            self.clean(dir, &leftovers);
            return Ok(());
        }
        if entry.meta.is_dir() {
            self.clean(dir, &leftovers);
            return self.directory(dir, &entry, there);
        }
        let there = there.map(Box::new);
        let mut item = Item { dir: Arc::clone(dir), entry, there, step: Step::Copy, leftovers, role: None, left: 0 };
        let needs_work = self.choose(&mut item);
        if !matches!(needs_work, Ok(true)) {
            self.clean(dir, &item.leftovers);
            return needs_work.map(drop);
        }
        let meta = &item.entry.meta;
        let moves_data = meta.kind == FileKind::File
            && matches!(item.step, Step::Copy | Step::Compare)
            && !matches!(item.role, Some(Role::Other(_)));
        let bytes = if moves_data { meta.data_bytes } else { 0 };
        if matches!(meta.access, Access::Stream | Access::Stdin) {
            self.engine.counts.has_stream.store(true, Ordering::Relaxed);
        }
        item.left = bytes;
        add(&self.engine.counts.total_bytes, bytes);
        add(&self.engine.counts.total_items, 1);
        self.queue.push(Job::Entry(item), bytes);
        Ok(())
    }

    fn directory(&self, dir: &Arc<Dir<'a>>, entry: &Entry, mut there: Option<Meta>) -> Result {
        let (options, name) = (&self.engine.options, entry.name());
        let source = Node { path: dir.source_path(&entry.source), meta: entry.meta.clone() };
        if dir.depth >= DEPTH_MAX {
            return Err(Failure::failed(format!("is more than {DEPTH_MAX} levels deep")).at(source.path.display()));
        }
        if let Some(other) = there.take_if(|there| !there.is_dir()) {
            if !options.sync {
                return Err(dir::in_the_way().at(dir.path.join(name).display()));
            }
            if options.existing == Existing::Skip {
                add(&self.engine.counts.skipped, 1);
                return Ok(());
            }
            delete::obstacle(self.engine, dir, name, other)?;
        }
        self.enter(dir.child(source, name, there));
        Ok(())
    }

    /// Sets the step and the hard-link role of an entry that is not a directory. Returns whether a worker is needed.
    fn choose(&self, item: &mut Item<'a>) -> Result<bool> {
        let (engine, options) = (self.engine, &self.engine.options);
        if item.entry.meta.is_special() && options.keep < Keep::Everything {
            let problem = format!("{}: not copied: not a regular file", item.source().path.display());
            if !options.sync {
                return Err(Failure::failed(problem).hint("-a copies devices, FIFOs and sockets"));
            }
            engine.not_kept(format!("{problem}; -a copies it"));
            return Ok(false);
        }
        if options.existing != Existing::Skip {
            self.clear_the_way(item)?;
        }
        let (source, there) = (&item.entry.meta, item.there.as_deref());
        item.step = decide::step(options, source, there);
        if item.is_streamed(engine) {
            // Writing into a pipe or a character device that the user named destroys nothing.
            let harmless = item.entry.named && there.is_some_and(|there| there.kind != FileKind::BlockDevice);
            match item.step {
                Step::Refuse if !harmless => {
                    return Err(exists(&item.target_path()).hint("-f writes into it"));
                }
                Step::Skip if !harmless || options.existing == Existing::Skip => {}
                _ => item.step = Step::Copy,
            }
        }
        if item.step == Step::Refuse {
            return Err(exists(&item.target_path()));
        }
        if item.step == Step::Unchanged && attrs::may_have_other_xattrs(engine, item) {
            item.step = Step::Update;
        }
        let needs_link = self.assign_role(item);
        let is_idle = matches!(item.step, Step::Unchanged | Step::Skip);
        if is_idle && !needs_link {
            add(&engine.counts.skipped, 1);
        }
        Ok(!is_idle || needs_link)
    }

    /// Follows a symbolic link at the target as cp does, or removes a directory there as rsync does.
    fn clear_the_way(&self, item: &mut Item<'a>) -> Result {
        let (engine, options) = (self.engine, &self.engine.options);
        let follows = item.entry.meta.kind == FileKind::File && (item.entry.named || !options.sync && self.is_first);
        if follows && item.there.as_ref().is_some_and(|there| there.kind == FileKind::Symlink) {
            let path = item.target_path();
            let dangling = || Failure::failed("is a dangling symbolic link, and was not replaced").at(path.display());
            let real = engine.target.resolve(&path)?.ok_or_else(dangling)?;
            item.there = Some(Box::new(Meta { access: Access::Followed, ..real.meta }));
        }
        match item.there.take_if(|there| there.is_dir()) {
            Some(there) if options.sync => delete::obstacle(engine, &item.dir, item.entry.name(), *there),
            Some(_) => Err(Failure::of(ErrorKind::IsADirectory, "is a directory").at(item.target_path().display())),
            None => Ok(()),
        }
    }

    /// Returns whether the entry has to become a link to the copy of another name.
    fn assign_role(&self, item: &mut Item<'a>) -> bool {
        let (engine, source, there) = (self.engine, &item.entry.meta, item.there.as_deref());
        let is_foreign = item.step == Step::Skip && !there.is_some_and(|there| decide::looks_same(source, there));
        let is_indirect = there.is_some_and(|there| there.access == Access::Followed) || item.is_streamed(engine);
        if source.nlink < 2 || engine.options.keep < Keep::Everything || is_foreign || is_indirect {
            return false;
        }
        match (self.links.register(source), there) {
            (None, _) => {
                let path = item.source().path;
                engine.not_kept(format!("{}: hard links not kept: the limit is {GROUPS_MAX} files", path.display()));
            }
            (Some(Role::First(group)), Some(there)) if matches!(item.step, Step::Unchanged | Step::Skip) => {
                // Another walker may have queued a second name already.
                for waiting in group.finish(Some((item.target_path().into(), there.id))) {
                    let role = Some(Role::Other(Arc::clone(&group)));
                    self.queue.push(Job::Entry(Item { role, ..waiting }), 0);
                }
            }
            (Some(Role::Other(group)), Some(there))
                if engine.options.existing == Existing::Skip || group.is_copied_to(there.id) =>
            {
                item.step = Step::Unchanged;
            }
            (role, _) => item.role = role,
        }
        matches!(item.role, Some(Role::Other(_)))
    }
}
