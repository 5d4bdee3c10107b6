//! Lists the holders of locks and their waiters. It recalls no delegation. `CONSISTENCY.md`, section 6.7.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::state::locks::Held;
use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_proto::msg::clients::{Inquiry, LOCKS_LISTED_MAX, ListedLock, LockList, LockReport};
use dfs_proto::{InodeId, SessionId, WireError};
use tokio::time::{Instant, sleep};

use crate::namenode::Namenode;

/// How long the list waits for the clients' reports.
const PATIENCE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);

pub async fn list(namenode: &Arc<Namenode>, only: Option<InodeId>) -> Result<LockList, WireError> {
    let mut held = namenode.read_long(move |view| held(view, only)).await?;
    let has_all = held.len() <= LOCKS_LISTED_MAX;
    let mut waiting = namenode.term.lock_waits.list(Instant::now());
    waiting.retain(|(inode, ..)| only.is_none_or(|only| only == *inode));
    let sessions = held.iter().map(|(_, lock)| lock.session).chain(waiting.iter().map(|(_, lock, _)| lock.session));
    let reports = collect_reports(namenode, sessions.collect(), only).await;

    let (mut delegated, mut users) = (HashMap::new(), HashMap::new());
    for (session, report) in &reports {
        delegated.extend(report.delegated.iter().map(|(inode, claims)| ((*session, *inode), claims)));
        users.extend(report.users.iter().map(|(inode, owner, user)| ((*session, *inode, *owner), user)));
    }
    // A client can report locks only on the files on which the rows give it some.
    let replaced = held.extract_if(.., |(inode, lock)| delegated.contains_key(&(lock.session, *inode)));
    for (session, inode) in replaced.map(|(inode, lock)| (lock.session, inode)).collect::<BTreeSet<_>>() {
        held.extend(delegated[&(session, inode)].iter().map(|&claim| (inode, Held { session, claim })));
    }
    let addresses: HashMap<_, _> = namenode.sessions.addresses(usize::MAX).into_iter().collect();
    let describe = |inode, Held { session, claim }, waited: Option<Duration>| {
        let report = reports.get(&session);
        ListedLock {
            inode,
            session,
            claim,
            waiting_ms: waited.map(|waited| waited.as_millis() as u64),
            address: addresses.get(&session).copied(),
            host: report.map(|report| report.host.clone()).filter(|host| !host.is_empty()),
            user: users.get(&(session, inode, claim.owner)).copied().or_else(|| report?.own.as_ref()).cloned(),
        }
    };
    let mut locks: Vec<_> = held.into_iter().map(|(inode, lock)| describe(inode, lock, None)).collect();
    locks.extend(waiting.into_iter().map(|(inode, lock, waited)| describe(inode, lock, Some(waited))));
    locks.sort_by_key(|lock| lock.inode);
    let is_complete = has_all && locks.len() <= LOCKS_LISTED_MAX;
    locks.truncate(LOCKS_LISTED_MAX);
    Ok(LockList { locks, is_complete })
}

/// Stops once it has more locks than a list can have.
fn held(view: &dyn View, only: Option<InodeId>) -> Result<Vec<(InodeId, Held)>, Fault> {
    let mut inodes: BTreeSet<InodeId> = only.into_iter().collect();
    for (session, _) in if only.is_none() { rows::sessions(view)? } else { Vec::new() } {
        if inodes.len() <= LOCKS_LISTED_MAX {
            inodes.extend(rows::locked_inodes(view, session)?);
        }
    }
    let mut found = Vec::new();
    for inode in inodes {
        if found.len() <= LOCKS_LISTED_MAX {
            found.extend(rows::locks(view, inode)?.into_iter().map(|lock| (inode, lock)));
        }
    }
    Ok(found)
}

/// Of a client that does not answer, the result has only the parts of an earlier report that cannot change.
async fn collect_reports(
    namenode: &Namenode,
    sessions: BTreeSet<SessionId>,
    only: Option<InodeId>,
) -> HashMap<SessionId, Arc<LockReport>> {
    let (asked, mut reports, mut awaited) = (Instant::now(), HashMap::new(), Vec::new());
    for session in sessions {
        if let Some((old, _)) = namenode.term.inquiries.report(session) {
            let lasting = LockReport { host: old.host.clone(), own: old.own.clone(), ..LockReport::default() };
            reports.insert(session, Arc::new(lasting));
        }
        awaited.extend(namenode.cache_registry.inquire(session, Inquiry::Locks { only }).then_some(session));
    }
    while !awaited.is_empty() && asked.elapsed() < PATIENCE {
        sleep(POLL).await;
        awaited.retain(|session| match namenode.term.inquiries.report(*session) {
            Some((report, at)) if at >= asked && (report.only.is_none() || report.only == only) => {
                reports.insert(*session, report);
                false
            }
            _ => true,
        });
    }
    reports
}
