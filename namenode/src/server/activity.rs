//! Turns requests and replies into the counters of [`crate::activity`], and reports them.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::inspect::top_level::Link;
use dfs_meta::machine::effects::Effects;
use dfs_meta::state::rows;
use dfs_proto::limits::NODE_NAME_MAX;
use dfs_proto::msg::activity::{Activity, DatanodeReport, Load, READ_REPORT_MAX, ReadReport, VERSION_MAX};
use dfs_proto::msg::admin::AdminState;
use dfs_proto::msg::meta::{Answer, NewNode, Op, OpReply, Query, RenameMode};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{ErrorKind, FileKind, InodeId, Name, NodeId, SessionId, WireError, version};
use dfs_rpc::Connection;
use tokio::time::Instant;

use super::client;
use crate::activity::Work;
use crate::namenode::Namenode;

/// What the counters need to know about a query or a mutation once it is answered.
pub struct Pending {
    work: Work,
    /// The directory that contains the reply's inode.
    parent: Option<InodeId>,
    /// Names that a rename has brought from another directory.
    moved: Vec<(InodeId, Name)>,
}

/// A leader that cannot confirm its term with a majority in this time reports that it does not lead.
const CONFIRM: Duration = Duration::from_millis(500);

const OPERATION: Load = Load { operations: 1, requests: 0, latency_us: 0, read_bytes: 0, written_bytes: 0 };

impl Pending {
    /// `None` for the requests that are not counted: those of sessions, lock waits, datanodes and administrators.
    pub fn of(request: &MetaRequest) -> Option<Pending> {
        let new = |session| Pending {
            work: Work { session, loads: Vec::new(), links: Vec::new() },
            parent: None,
            moved: Vec::new(),
        };
        match request {
            MetaRequest::Query { session, query, .. } => {
                let mut pending = new(*session);
                pending.work.loads.push((query.inode(), OPERATION));
                pending.parent =
                    query.inode().filter(|_| matches!(query, Query::Lookup { .. } | Query::ReadDir { .. }));
                Some(pending)
            }
            MetaRequest::Mutate { op: Op::CloseSession, .. } => None,
            MetaRequest::Mutate { id, op, .. } => {
                let mut pending = new(id.session);
                pending.add(op, None);
                Some(pending)
            }
            _ => None,
        }
    }

    /// `made` is the inode that a step of a batch creates.
    fn add(&mut self, op: &Op, made: Option<InodeId>) {
        let mut load = OPERATION;
        match op {
            Op::Batch { steps } => return steps.iter().for_each(|step| self.add(&step.op, step.inode)),
            Op::Elided { changes, .. } => load.operations = u64::from(*changes),
            Op::Make { parent, node, .. } | Op::MakeMasked { parent, node, .. } => match made {
                Some(inode) => {
                    self.work.links.push(Link { inode, parent: *parent, is_directory: *node == NewNode::Directory });
                }
                None => self.parent = Some(*parent),
            },
            Op::MakeNameless { directory, .. } | Op::MakeDelegated { parent: directory, .. } => {
                self.parent = Some(*directory)
            }
            Op::Rename { from_parent, from_name, to_parent, to_name, mode, .. } if from_parent != to_parent => {
                self.moved.push((*to_parent, to_name.clone()));
                if *mode == RenameMode::Exchange {
                    self.moved.push((*from_parent, from_name.clone()));
                }
            }
            _ => {}
        }
        self.work.loads.push((Effects::of(op).subject, load));
        let files = match op {
            Op::Commit { files, .. } => &files[..],
            Op::MakeDelegated { earlier, .. } => &earlier.files[..],
            _ => &[],
        };
        for file in files {
            let written_bytes = file.extents.iter().map(|extent| u64::from(extent.len)).sum();
            self.work.loads.push((Some(file.inode), Load { written_bytes, ..Load::default() }));
        }
    }

    /// Adds the reply. `None` if the client will send the request again, or has no session.
    fn answered(mut self, reply: Result<&MetaReply, &WireError>, took: Duration) -> Option<Pending> {
        let Work { loads, links, .. } = &mut self.work;
        let (subject, first) = loads.first_mut()?;
        (first.requests, first.latency_us) = (1, took.as_micros() as u64);
        let attr = match reply {
            Ok(MetaReply::Answer(answer) | MetaReply::CacheableAnswer { answer: Ok(answer), .. }) => {
                match (answer, self.parent) {
                    (Answer::Attr(attr), _) => Some(attr),
                    (Answer::Resolved { resolved, .. }, _) => {
                        let pairs = resolved.attrs.windows(2);
                        links.extend(pairs.map(|pair| Link::new(pair[1].inode, pair[0].inode, pair[1].kind)));
                        None
                    }
                    (Answer::Page(page), Some(parent)) => {
                        links.extend(page.entries.iter().map(|entry| Link::new(entry.inode, parent, entry.kind)));
                        None
                    }
                    _ => None,
                }
            }
            Ok(MetaReply::Mutated { reply, .. } | MetaReply::MutatedWithEntries { reply, .. }) => match reply {
                OpReply::Made { attr, .. } | OpReply::MadeDelegated { attr, .. } => Some(attr),
                _ => None,
            },
            Ok(_) => None,
            Err(error) => {
                use ErrorKind::{Forbidden, NotLeader, SessionExpired, Unavailable};
                if matches!(error.kind, NotLeader | Unavailable | SessionExpired | Forbidden) {
                    return None;
                }
                loads.iter_mut().for_each(|(_, load)| load.written_bytes = 0);
                links.clear();
                self.moved.clear();
                return Some(self);
            }
        };
        if let Some((attr, parent)) = attr.zip(self.parent) {
            links.push(Link::new(attr.inode, parent, attr.kind));
            // The first step of a path counts for the top-level directory, not for the root.
            if attr.kind == FileKind::Directory {
                *subject = Some(attr.inode);
            }
        }
        Some(self)
    }

    pub fn record(
        self,
        namenode: &Namenode,
        connection: &Connection,
        reply: Result<&MetaReply, &WireError>,
        took: Duration,
    ) {
        let Some(Pending { mut work, moved, .. }) = self.answered(reply, took) else { return };
        for (parent, name) in moved {
            if let Ok(Some(entry)) = namenode.read(|view| rows::dentry(view, parent, &name)) {
                work.links.push(Link::new(entry.inode, parent, entry.kind));
            }
        }
        count(namenode, connection, work);
    }
}

fn count(namenode: &Namenode, connection: &Connection, work: Work) {
    let (Some(term), now) = (namenode.leader_term.term(), Instant::now()) else { return };
    if let Some(unresolved) = namenode.accounts.record(term, connection.peer(), connection.peer_ip(), work, now) {
        // `read` itself stops the namenode if the store fails.
        let _ = namenode.read(|view| namenode.accounts.complete(view, unresolved, now));
    }
}

pub async fn reads_reported(
    namenode: &Namenode,
    connection: &Connection,
    session: SessionId,
    report: ReadReport,
) -> Result<MetaReply, WireError> {
    if report.files.len().max(report.local.len()) > READ_REPORT_MAX {
        return Err(WireError::new(ErrorKind::InvalidArgument, "the read report has too many entries"));
    }
    client::heard(namenode, connection.peer().id, session).await?;
    let load = |(inode, read_bytes)| (Some(inode), Load { read_bytes, ..Load::default() });
    count(
        namenode,
        connection,
        Work { session, loads: report.files.into_iter().map(load).collect(), links: Vec::new() },
    );
    namenode.accounts.read_locally(&report.local);
    Ok(MetaReply::Done)
}

pub fn datanode_reported(namenode: &Namenode, node: NodeId, report: DatanodeReport) -> Result<(), WireError> {
    if report.version.len() > VERSION_MAX || report.name.len() > NODE_NAME_MAX {
        return Err(WireError::new(ErrorKind::Malformed, "the datanode's name or version is too long"));
    }
    namenode.term.repair_state.requests_reported(node, report.load.requests, Instant::now());
    namenode.accounts.datanode_reported(node, report, Instant::now());
    Ok(())
}

/// What this namenode has counted. The caller decides whether the reader may see the names of `directories`.
pub async fn report(namenode: &Arc<Namenode>, clients: bool, directories: bool) -> Result<Activity, WireError> {
    let leading = namenode.leading().is_ok()
        && matches!(tokio::time::timeout(CONFIRM, namenode.read_barrier()).await, Ok(Ok(())));
    namenode
        .read_long_with(move |me, view| {
            let (accounts, admin_states, now) = (&me.accounts, rows::admin_states(view)?, Instant::now());
            let (total, all_clients) = accounts.clients(now);
            Ok(Activity {
                from: NodeId(me.process.config.node),
                version: version::PROGRAM.into(),
                leading,
                uptime_ms: accounts.uptime_ms(now),
                total,
                clients: if clients { all_clients } else { Vec::new() },
                directories: if directories { accounts.directories(view)? } else { Vec::new() },
                datanodes: accounts
                    .datanodes(|node| matches!(admin_states.get(&node), Some(AdminState::Removed { .. })), now),
            })
        })
        .await
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::{FileCommit, Step};
    use dfs_proto::{Caller, ChunkId, Extent, Grant, RequestId, Timestamp};

    use super::*;

    fn batch() -> MetaRequest {
        let (session, parent, inode) = (SessionId(1), InodeId(5), InodeId(9));
        let step = |inode, op| Step { at: Timestamp::default(), caller: Caller::ROOT, inode, op };
        let (name, node) = (Name::new("file").unwrap(), NewNode::File);
        let make = Op::Make { parent, name, node, mode: 0, exclusive: true, open: None, replication: None };
        let grant = Grant { inode, session, read: false, write: true, key: 0, mac: [0; 32] };
        let extents = vec![Extent { file_offset: 0, chunk: ChunkId(1), chunk_offset: 0, len: 700 }];
        let files = vec![FileCommit { inode, grant, extents, mtime: None, append: false }];
        let steps = vec![
            step(Some(inode), make),
            step(None, Op::Elided { directory: parent, entries: 2, changes: 4 }),
            step(None, Op::Commit { chunks: Vec::new(), files, hashes: None }),
        ];
        let (id, op) = (RequestId { session, number: 1 }, Op::Batch { steps });
        MetaRequest::Mutate { id, acked_below: 0, caller: Caller::ROOT, op, cache_stream: None, hadoop: None }
    }

    fn counted(reply: Result<MetaReply, WireError>) -> Option<(Load, usize)> {
        let work = Pending::of(&batch())?.answered(reply.as_ref(), Duration::from_micros(30))?.work;
        let mut sum = Load::default();
        work.loads.iter().for_each(|(_, load)| sum += *load);
        Some((sum, work.links.len()))
    }

    #[test]
    fn a_batch_counts_its_steps_and_only_a_successful_one_its_bytes() {
        let load = Load { operations: 6, requests: 1, latency_us: 30, read_bytes: 0, written_bytes: 700 };
        assert_eq!(counted(Ok(MetaReply::Mutated { reply: OpReply::Done, changed: None })), Some((load, 1)));
        let refused = |kind| counted(Err(WireError::new(kind, "refused")));
        assert_eq!(refused(ErrorKind::Exists), Some((Load { written_bytes: 0, ..load }, 0)));
        assert_eq!(refused(ErrorKind::NotLeader), None);
    }
}
