//! Adds, removes and lists junctions: the directories that are assigned to another metadata group.

mod paths;
mod policies;
mod removal;
mod renames;
mod sources;

use std::time::Duration;

use dfs_proto::msg::backup::BackupManifest;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::listed_directory;
use dfs_proto::msg::junctions::{self as wire, JunctionId, JunctionReply, JunctionRequest};
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, Name};

pub use self::paths::Paths;
pub(super) use self::sources::Sources;
use crate::api::admin::Admin;
pub use crate::api::crossing::closed_directory;
use crate::api::dfs::Dfs;
use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::error::{Error, Result, all_pages, expect_reply, unexpected_answer};

/// Longer than the coordinator of a transaction waits for votes.
const TRANSACTION: Duration = Duration::from_secs(45);

/// A directory in a group other than group 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Junction {
    /// Absolute from [`Dfs::list_junctions`], and relative from [`Dfs::list_junctions_below`].
    pub path: Vec<u8>,
    /// The group that has the directory.
    pub group: GroupId,
    /// The directory.
    pub target: InodeId,
}

impl Admin<'_> {
    /// Creates a directory in `group`. Needs an administrator's certificate.
    pub async fn add_junction(
        self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
        group: GroupId,
        mode: u16,
        umask: u16,
    ) -> Result<Attr> {
        let (caller, name, group, mark) = (caller.clone(), name.clone(), group.index() as u8, rand::random());
        self.create_junction(parent, JunctionRequest::Add { caller, parent, name, group, mode, umask, mark }).await
    }

    /// Gives a name to a target that has no stub. Needs an administrator's certificate.
    pub async fn attach_junction(self, caller: &Caller, parent: InodeId, name: &Name, target: InodeId) -> Result<Attr> {
        let junction = JunctionId::of_target(target).ok_or_else(not_a_junction)?;
        self.dfs.access(caller, parent, removal::WRITE | removal::SEARCH).await?;
        self.create_junction(parent, JunctionRequest::Attach { parent, name: name.clone(), junction }).await
    }

    async fn create_junction(self, parent: InodeId, request: JunctionRequest) -> Result<Attr> {
        let group = self.dfs.at(parent).await?.group_id();
        if !group.is_first() {
            let text = format!("junctions cannot be nested: the parent directory is in metadata group {group}");
            return Err(Error::new(ErrorKind::InvalidArgument, text));
        }
        let JunctionReply::Added(id) = self.dfs.ask_about_junctions(request).await? else {
            return Err(unexpected_answer("a new junction"));
        };
        self.dfs.getattr(&Caller::ROOT, id.target()).await
    }

    /// Removes an empty junction, or one whose target is missing.
    pub async fn remove_junction(self, caller: &Caller, parent: InodeId, name: &Name) -> Result<()> {
        let junction = self.dfs.junction_at(caller, parent, name).await?.ok_or_else(not_a_junction)?;
        self.dfs.remove_junction(caller, junction).await
    }

    /// [`Admin::begin_backup`] in all groups at one instant, with a location for each. After an error, pins may remain.
    pub async fn begin_backup_of_groups(self, name: &str, locations: Vec<String>) -> Result<Vec<BackupManifest>> {
        let groups = locations.len();
        let reply =
            self.dfs.ask_about_junctions(JunctionRequest::BeginBackup { name: name.to_owned(), locations }).await?;
        expect_reply!(reply, JunctionReply::Begun(manifests) if manifests.len() == groups => manifests, "BeginBackup")
    }
}

/// The target in the same snapshot as the directory.
pub fn target_below(directory: InodeId, junction: JunctionId) -> InodeId {
    directory.snapshot().map_or(junction.target(), |(snapshot, _)| junction.target().in_snapshot(snapshot))
}

impl Dfs {
    /// The junctions in the tree of `below`.
    pub async fn junctions_below(&self, caller: &Caller, below: InodeId) -> Result<Vec<wire::Junction>> {
        let may_have_any =
            self.is_routing() && GroupId::of_inode(below).is_first() && listed_directory(below).is_none();
        if !may_have_any || !self.has_groups().await? {
            return Ok(Vec::new());
        }
        let page = |from| async move {
            let request = JunctionRequest::List { caller: caller.clone(), below, from };
            let reply = Box::pin(self.ask_about_junctions(request)).await?;
            expect_reply!(reply, JunctionReply::List { list, next } => (list, next), "the list of junctions")
        };
        all_pages(JunctionId(0), "the list of junctions", page).await
    }

    async fn has_groups(&self) -> Result<bool> {
        Ok(self.knows_groups() || !Box::pin(self.list_groups(None)).await?.is_empty())
    }

    /// The time for one attempt at a request that needs a transaction if its tree has a junction.
    pub(super) async fn spanning_attempt(&self, usual: Duration) -> Result<Duration> {
        Ok(if self.has_groups().await? { TRANSACTION } else { usual })
    }

    async fn junction_at(&self, caller: &Caller, parent: InodeId, name: &Name) -> Result<Option<JunctionId>> {
        let stored = self.at(parent).await?.client.lookup(caller, parent, name).await?.inode;
        Ok(self
            .target_behind(stored)
            .await?
            .filter(|target| target.snapshot().is_none())
            .and_then(JunctionId::of_target))
    }

    /// Whether an inode that this client has returned is a junction.
    pub fn is_junction(&self, inode: InodeId) -> bool {
        self.stub_before(inode).is_some()
    }

    /// Lists the junctions that the key reaches as root, by path. It asks only group 0.
    pub async fn list_junctions(&self) -> Result<Vec<Junction>> {
        let mut all = Vec::new();
        for wire::Junction { id, path, .. } in self.junctions_below(&Caller::ROOT, self.root().await?).await? {
            all.extend(path.map(|path| Junction {
                path: [b"/", &path[..]].concat(),
                group: id.group(),
                target: id.target(),
            }));
        }
        all.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(all)
    }

    /// Lists the junctions below a directory, which can be in a snapshot.
    ///
    /// # Errors
    /// `AccessDenied` if the caller cannot reach one of them.
    pub async fn list_junctions_below(&self, caller: &Caller, directory: InodeId) -> Result<Vec<Junction>> {
        let mut all = Vec::new();
        for wire::Junction { id, path, .. } in self.junctions_below(caller, directory).await? {
            let path =
                path.ok_or_else(|| Error::new(ErrorKind::AccessDenied, "permission denied on the way to a junction"))?;
            all.push(Junction { path, group: id.group(), target: target_below(directory, id) });
        }
        all.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(all)
    }

    /// The junction in which each directory of this handle's group is, or was.
    pub(super) async fn junctions_containing(&self, directories: &[InodeId]) -> Result<Vec<Option<JunctionId>>> {
        let mut found = Vec::new();
        for page in directories.chunks(wire::CONTAINING_MAX) {
            match self.ask_about_junctions(JunctionRequest::Containing(page.to_vec())).await? {
                JunctionReply::Containing(ids) if ids.len() == page.len() => found.extend(ids),
                _ => return Err(unexpected_answer("Containing")),
            }
        }
        Ok(found)
    }

    async fn ask_about_junctions(&self, request: JunctionRequest) -> Result<JunctionReply> {
        let (attempt, deadline) = match request {
            JunctionRequest::Add { .. }
            | JunctionRequest::Attach { .. }
            | JunctionRequest::Remove { .. }
            | JunctionRequest::BeginBackup { .. } => {
                (TRANSACTION, Deadline::after(TRANSACTION.max(self.client.options.op_deadline)))
            }
            _ => (ATTEMPT, self.client.deadline()),
        };
        self.client.send_queued().await?;
        Ok(self.client.group.call(&request, attempt, deadline).await?)
    }
}

fn not_a_junction() -> Error {
    Error::new(ErrorKind::InvalidArgument, "not a junction")
}
