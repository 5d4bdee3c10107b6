//! [`Admin`], and its basic requests to namenodes and datanodes.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::msg::admin::{
    AdminReply, AdminRequest, AdminStateChange, AdminStatePlan, Balance, ClientStatus, FileInfo, FsckReport, Member,
    NamenodeDisk, Snapshots, Status, Trash,
};
use dfs_proto::msg::data::{DataRequest, Manage, ManageReply};
use dfs_proto::msg::group::{GroupReply, GroupRequest, GroupStatus};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::pages::StatusCursor;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::settings::Setting;
use dfs_proto::{ErrorKind, InodeId, Name, NodeId};
use dfs_rpc::call;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::api::dfs::Dfs;
use crate::boxed::Boxed;
use crate::config::NodeAddr;
use crate::deadline::Deadline;
use crate::error::{Error, Result, expect_reply, next_cursor, unexpected_answer};

/// A namenode that does not report its status within this time counts as unreachable.
const STATUS: Duration = Duration::from_secs(5);

/// How long a namenode may take to report its disk space.
const DISK: Duration = Duration::from_secs(1);

/// How long the client waits for the leader's answer once another namenode has answered.
const LEADER_GRACE: Duration = Duration::from_secs(1);

/// The deadline of a management request, for which a datanode may have to open a directory, create its contents and
/// sync them.
const MANAGE: Duration = Duration::from_secs(30);

/// The deadline of a request that visits every row.
const THOROUGH: Duration = Duration::from_secs(600);

/// The deadline of a snapshot, which waits for clients to store their changes and for constantly synced files to be
/// committed.
const SNAPSHOT: Duration = Duration::from_secs(60);

/// The deadline of one attempt at a snapshot, which usually takes only a moment.
const SNAPSHOT_ATTEMPT: Duration = Duration::from_secs(2);

/// Within this time the leader replies that a change is still running, and the client asks again.
const CHANGE: Duration = Duration::from_secs(25);

const PAUSE: Duration = Duration::from_millis(200);

/// The methods that manage and inspect a cluster. Those without an inode or a chunk address the metadata group whose
/// namenodes the configuration lists.
#[derive(Clone, Copy)]
pub struct Admin<'a> {
    pub(super) dfs: &'a Dfs,
}

impl Dfs {
    /// Returns the handle for administrative methods. The cluster checks the client's key for each request.
    pub fn admin(&self) -> Admin<'_> {
        Admin { dfs: self }
    }
}

impl<'a> Admin<'a> {
    /// Returns the cluster's status from the leader or, without a leader, from any namenode.
    ///
    /// # Errors
    /// `Unavailable` if no namenode answers within 5 s.
    pub async fn status_any(self) -> Result<Status> {
        let group = &self.dfs.client.group;
        let known = group.targets();
        let (index, status) = self.status_of_known().await?;
        if status.leader.is_none_or(|leader| leader == status.from) {
            return Ok(status);
        }
        // The leader may be new to this client, or have another address.
        group.learn_from(index).await;
        if group.targets() == known {
            return Ok(status);
        }
        Ok(self.status_of_known().await.map_or(status, |(_, status)| status))
    }

    /// As `status_any`, among the namenodes at their known addresses; with the index of the one that answered.
    fn status_of_known(self) -> Boxed<'a, Result<(usize, Status)>> {
        Box::pin(async move {
            let group = &self.dfs.client.group;
            let ask = |index| async move { (index, self.status_page(index, StatusCursor::default()).await) };
            let mut answers: FuturesUnordered<_> = group.members().map(ask).collect();
            let mut best = None;
            let mut failure = Error::new(ErrorKind::Unavailable, "none is known");
            let mut grace = Deadline::NEVER;
            while let Ok(Some((index, answer))) = grace.bound("waiting for the leader's status", answers.next()).await {
                let whole = match answer {
                    Ok((first, next)) => self.join_status(index, first, next).await,
                    Err(error) => Err(error),
                };
                match whole {
                    Ok(status) if status.leader == Some(status.from) => {
                        drop(answers);
                        group.leader_answered(index).await;
                        return Ok((index, status));
                    }
                    Ok(status) => {
                        if best.is_none() {
                            grace = Deadline::after(LEADER_GRACE);
                        }
                        best.get_or_insert((index, status));
                    }
                    Err(error) => failure = error.context(group.name(index)),
                }
            }
            best.ok_or_else(|| {
                Error::new(ErrorKind::Unavailable, format!("no namenode is reachable: {failure}"))
                    .with_hint("check that the namenodes are running; `dfs up` starts a local cluster")
            })
        })
    }

    /// Adds the remaining pages to the first one.
    async fn join_status(self, index: usize, mut status: Status, mut next: Option<StatusCursor>) -> Result<Status> {
        while let Some(from) = next {
            let (page, after) = self.status_page(index, from).await?;
            if (page.leader, page.term) != (status.leader, status.term) {
                return Err(Error::new(ErrorKind::Unavailable, "the leader changed while its status was read"));
            }
            next = next_cursor(from, after, "StatusPage")?;
            status.join_page(page);
        }
        Ok(status)
    }

    async fn status_page(self, index: usize, from: StatusCursor) -> Result<(Status, Option<StatusCursor>)> {
        let group = &self.dfs.client.group;
        let reply = group.ask(index, &AdminRequest::StatusPage { from }, STATUS).await?;
        expect_reply!(reply, AdminReply::StatusPage { status, next } => (*status, next), "StatusPage")
    }

    /// Returns the disk space of each namenode that answers within 1 s.
    pub async fn namenode_disks(self) -> Vec<NamenodeDisk> {
        let disk = |reply| if let AdminReply::Disk(disk) = reply { Some(disk) } else { None };
        self.dfs.client.group.ask_each(&AdminRequest::Disk, DISK).await.into_iter().filter_map(disk).collect()
    }

    /// Returns the leader, waiting for an election if necessary.
    ///
    /// # Errors
    /// `Unavailable` if there is no leader before the deadline.
    pub async fn leader(self) -> Result<NodeAddr> {
        let deadline = self.dfs.client.deadline();
        loop {
            let leader = match self.status_any().await {
                Ok(status) if status.leader == Some(status.from) => {
                    let leader = self.group_members().await?.members.into_iter().find(|node| node.node == status.from);
                    leader.map(|node| NodeAddr { id: node.node, name: node.name, addr: node.addr })
                }
                Ok(_) => None,
                Err(error) if deadline.passed() => return Err(error),
                Err(_) => None,
            };
            if let Some(leader) = leader {
                return Ok(leader);
            }
            if deadline.passed() {
                return Err(Error::new(ErrorKind::Unavailable, "the namenodes have no leader")
                    .with_hint("a majority of the namenodes must be running; `dfs doctor` finds blocked UDP ports"));
            }
            tokio::time::sleep(deadline.cap(PAUSE)).await;
        }
    }

    /// Returns the members of the namenode group from the leader or, without a leader, from any namenode. The client
    /// uses these addresses from then on.
    ///
    /// # Errors
    /// `Unavailable` if no namenode answers within 5 s.
    pub async fn group_members(self) -> Result<GroupStatus> {
        let (group, request) = (&self.dfs.client.group, &GroupRequest::Show);
        let ask = |index| async move { (index, group.ask(index, request, STATUS).await) };
        // The leader may be missing from the configuration or have another address: the others know where it is.
        let mut best: Option<GroupStatus> = None;
        for _ in 0..2 {
            let known = group.targets();
            let mut answers: FuturesUnordered<_> = (0..known.len()).map(ask).collect();
            let mut grace = Deadline::NEVER;
            while let Ok(Some((index, answer))) = grace.bound("waiting for the leader", answers.next()).await {
                let Ok(GroupReply::Members(status)) = answer else { continue };
                group.learn(&status).await;
                if status.leader == Some(status.from) {
                    drop(answers);
                    group.leader_answered(index).await;
                    return Ok(status);
                }
                if best.is_none() {
                    grace = Deadline::after(LEADER_GRACE);
                }
                best.get_or_insert(status);
            }
            drop(answers);
            if group.targets() == known {
                break;
            }
        }
        best.ok_or_else(|| Error::new(ErrorKind::Unavailable, "no namenode is reachable"))
    }

    /// Returns each namenode's own view of the group, leaving out those that do not answer within 1 s.
    pub async fn each_namenode(self) -> Vec<GroupStatus> {
        let status = |reply| if let GroupReply::Members(status) = reply { Some(status) } else { None };
        self.dfs.client.group.ask_each(&GroupRequest::Show, LEADER_GRACE).await.into_iter().filter_map(status).collect()
    }

    /// Changes the namenode group, and waits up to ten minutes for the change to complete.
    ///
    /// # Errors
    /// The leader's reason if it refuses the change.
    pub async fn change_group(self, request: GroupRequest) -> Result<GroupReply> {
        Ok(self.dfs.client.group.call(&request, CHANGE, Deadline::after(THOROUGH)).await?)
    }

    /// Checks `root` and everything below it in the same metadata group.
    /// Problems are listed in the report; they are not errors. The call
    /// waits for as long as the check makes progress; dropping it stops the check. If `root` is a file, its problems
    /// may have no path in a large cluster.
    pub async fn fsck(self, root: InodeId) -> Result<FsckReport> {
        let reply = self.dfs.at(root).await?.admin().ask(AdminRequest::Fsck { root }, THOROUGH).await?;
        expect_reply!(reply, AdminReply::Fsck(report) => report, "Fsck")
    }

    /// Returns a file's extents and their replicas. They are read in pages, so the result for a large file that is
    /// being written is not a snapshot.
    pub async fn file_info(self, inode: InodeId) -> Result<FileInfo> {
        let dfs = self.dfs.at(inode).await?;
        let (mut extents, mut chunks) = (Vec::new(), BTreeMap::new());
        let mut next = Some(0);
        while let Some(from) = next {
            let reply = dfs.admin().ask(AdminRequest::FileInfoPage { inode, from }, STATUS).await?;
            let AdminReply::FileInfoPage { info, next: after } = reply else {
                return Err(unexpected_answer("FileInfoPage"));
            };
            next = next_cursor(from, after, "FileInfoPage")?;
            extents.extend(info.extents);
            chunks.extend(info.chunks.into_iter().map(|chunk| (chunk.chunk, chunk)));
        }
        Ok(FileInfo { extents, chunks: chunks.into_values().collect() })
    }

    /// Makes the leader take a Raft snapshot and purge its log.
    pub async fn purge_log(self) -> Result<()> {
        self.ask(AdminRequest::PurgeLog, THOROUGH).await.map(|_| ())
    }

    /// Changes a datanode's admin state. With `dry_run`, only returns the plan. The call waits while the leader reads
    /// the datanode's replicas, however long that takes.
    ///
    /// # Errors
    /// `NotFound` for an unknown datanode, `InvalidArgument` if its current state does not allow the change, and
    /// `NotEmpty` for a removal that would lose data.
    pub async fn change_admin_state(
        self,
        node: NodeId,
        change: AdminStateChange,
        dry_run: bool,
    ) -> Result<AdminStatePlan> {
        let reply = self.ask(AdminRequest::ChangeAdminState { node, change, dry_run }, THOROUGH).await?;
        expect_reply!(reply, AdminReply::AdminStatePlan(plan) => *plan, "ChangeAdminState")
    }

    /// Starts a verification of every replica on `nodes`, or on all live datanodes if the list is empty.
    /// [`Admin::status_any`] shows the progress.
    pub async fn scrub(self, nodes: Vec<NodeId>) -> Result<()> {
        self.ask(AdminRequest::Scrub { nodes }, STATUS).await.map(|_| ())
    }

    /// Lists the clients that have a session.
    pub async fn clients(self) -> Result<Vec<ClientStatus>> {
        let reply = self.ask(AdminRequest::Clients, STATUS).await?;
        expect_reply!(reply, AdminReply::Clients(clients) => clients, "Clients")
    }

    /// Permanently revokes a certificate and ends its sessions. Datanodes refuse it within seconds. Any ID is accepted,
    /// because unrestricted keys need no record.
    ///
    /// # Errors
    /// `InvalidArgument` for a member of the namenode group.
    pub async fn revoke(self, client: NodeId) -> Result<()> {
        self.ask(AdminRequest::Revoke { client }, STATUS).await.map(|_| ())
    }

    /// Configures the balancer, which moves chunks from full datanodes to emptier ones. [`Admin::status_any`] shows the
    /// progress.
    pub async fn set_balance(self, wanted: Balance) -> Result<()> {
        self.ask(AdminRequest::SetBalance(wanted), STATUS).await.map(|_| ())
    }

    /// Sets whether removed files are kept in the trash, and for how long.
    pub async fn set_trash(self, wanted: Trash) -> Result<()> {
        self.ask(AdminRequest::SetTrash(wanted), STATUS).await.map(|_| ())
    }

    /// Returns every cluster setting with its value.
    pub async fn settings(self) -> Result<Vec<(Setting, u64)>> {
        let reply = self.ask(AdminRequest::Settings, STATUS).await?;
        expect_reply!(reply, AdminReply::Settings(settings) => settings, "Settings")
    }

    /// Changes a cluster setting.
    ///
    /// # Errors
    /// `InvalidArgument` if the setting cannot have this value.
    pub async fn set_setting(self, setting: Setting, value: u64) -> Result<()> {
        self.ask(AdminRequest::SetSetting { setting, value }, CHANGE).await.map(|_| ())
    }

    /// Takes a snapshot of the whole tree, after asking all clients to store their pending changes. Returns the number
    /// of clients that did not confirm in time.
    ///
    /// # Errors
    /// `Exists` if a snapshot has that name.
    pub async fn take_snapshot(self, name: &Name) -> Result<u32> {
        let request = AdminRequest::TakeSnapshot { name: name.clone(), mark: rand::random() };
        // A leader that dies meanwhile sends no reply, so retry soon. The next leader recognises the request by its
        // `mark`.
        let attempt = self.dfs.spanning_attempt(SNAPSHOT_ATTEMPT).await?;
        let reply = self.dfs.client.group.call(&request, attempt, Deadline::after(SNAPSHOT)).await?;
        expect_reply!(reply, AdminReply::SnapshotTaken { late } => late, "TakeSnapshot")
    }

    /// Removes a snapshot. Data that only it referenced is freed shortly afterwards.
    ///
    /// # Errors
    /// `NotFound` if no snapshot has that name.
    pub async fn remove_snapshot(self, name: &Name) -> Result<()> {
        let was_there = self.snapshots().await?.list.iter().any(|snapshot| snapshot.name == *name);
        match self.ask(AdminRequest::RemoveSnapshot { name: name.clone() }, STATUS).await {
            // An earlier attempt whose reply was lost may have removed the snapshot.
            Err(error) if error.kind == ErrorKind::NotFound && was_there => Ok(()),
            done => done.map(|_| ()),
        }
    }

    /// Lists the snapshots.
    pub async fn snapshots(self) -> Result<Snapshots> {
        let reply = self.ask(AdminRequest::Snapshots, STATUS).await?;
        expect_reply!(reply, AdminReply::Snapshots(snapshots) => snapshots, "Snapshots")
    }

    /// Sends a management request directly to one datanode.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if the datanode does not answer, or its reason for refusing.
    pub async fn manage(self, node: ReplicaAt, request: Manage) -> Result<ManageReply> {
        let asked = async {
            let connection = self.dfs.client.datanodes.connect(&node).await?;
            call(&connection, &DataRequest::Manage(request), MANAGE).await
        };
        asked.await.map_err(Error::from)
    }

    /// Forms the namenode group of a new cluster from `members`. The request goes to the first namenode in the
    /// configuration, and is retried until the deadline.
    ///
    /// # Errors
    /// The namenode's reason if it refuses, or the last connection error.
    pub async fn initialize(self, members: Vec<Member>, default_replication: u8, min_copies: u8) -> Result<()> {
        let cluster = self.dfs.client.config.cluster;
        let request =
            MetaRequest::Admin(AdminRequest::Initialize { cluster, members, default_replication, min_copies });
        let deadline = self.dfs.client.deadline();
        loop {
            let error = match self.dfs.client.group.ask(0, &request, deadline.cap(STATUS)).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            if !error.kind().retryable() || deadline.passed() {
                return Err(error.into());
            }
            tokio::time::sleep(deadline.cap(PAUSE)).await;
        }
    }

    pub(super) async fn ask(self, request: AdminRequest, attempt: Duration) -> Result<AdminReply> {
        let deadline = Deadline::after(self.dfs.client.options.op_deadline.max(attempt));
        Ok(self.dfs.client.group.call(&request, attempt, deadline).await?)
    }
}
