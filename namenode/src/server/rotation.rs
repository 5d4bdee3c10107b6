//! Delivers roots and certificates to their holders, and follows a rotation of the authority. `PROTOCOL.md`, section 1.2.

use std::collections::BTreeMap;

use dfs_meta::Command;
use dfs_meta::machine::ops::rotation::RotationCommand;
use dfs_meta::state::rows::rotation::{self, CertificateRow, RootsRow};
use dfs_proto::msg::keys::Renewal;
use dfs_proto::msg::rotation::{
    FIRST_GENERATION, Generations, PROGRESS_PAGE_MAX, Progress, Reported, RootBundle, Updates, Validity,
};
use dfs_proto::{ErrorKind, NodeId, Timestamp, WireError};
use dfs_rpc::pki::rotation::validity;
use tokio::time::Instant;
use tracing::{debug, info};

use crate::namenode::Namenode;

/// The published roots and certificate, where they are better than those that the holder has.
pub fn updates(
    namenode: &Namenode,
    id: NodeId,
    has: Generations,
    expires: Option<Timestamp>,
) -> Result<Updates, WireError> {
    let (roots, certificate) = namenode.read(|view| Ok((rotation::roots(view)?, rotation::certificate(view, id)?)))?;
    let own = Validity { issuer: has.issuer, expires };
    Ok(Updates {
        roots: roots.filter(|row| row.span > has.roots).map(|row| row.bundle),
        certificate: certificate.filter(|row| row.validity.outranks(own)).map(|row| row.pem),
        revoked: None,
    })
}

pub async fn note(namenode: &Namenode, id: NodeId, has: Generations) -> Result<(), WireError> {
    // Ignoring impossible reports limits the log entries and the memory that one key can cause.
    let (oldest, newest) = namenode.process.credentials.tls.generations().roots;
    let possible = oldest.saturating_sub(1)..=newest.saturating_add(1);
    if ![has.roots.0, has.roots.1, has.issuer].iter().all(|generation| possible.contains(generation)) {
        return Ok(());
    }
    namenode.term.check_ins.note(id, has, Instant::now());
    if has > Generations::FIRST
        && has > namenode.read(|view| rotation::report(view, id))?
        && let Err(error) = namenode.propose(Command::Rotation(RotationCommand::Report(id, has))).await
    {
        debug!(%error, "cannot record a holder's authorities; it will report them again");
    }
    Ok(())
}

pub fn progress(namenode: &Namenode, from: NodeId) -> Result<Progress, WireError> {
    let (running, is_complete) = namenode.term.check_ins.lowest(Instant::now());
    let mut all = BTreeMap::from_iter(namenode.read(|view| rotation::reports(view, from, PROGRESS_PAGE_MAX))?);
    all.extend(running.range(from..));
    let describe = |(id, generations)| (id, Reported { generations, is_running: running.contains_key(&id) });
    Ok(Progress { holders: all.into_iter().take(PROGRESS_PAGE_MAX).map(describe).collect(), is_complete })
}

pub async fn publish_roots(namenode: &Namenode, bundle: RootBundle) -> Result<(), WireError> {
    let span = namenode.process.credentials.tls.check_bundle(&bundle).map_err(|cause| {
        WireError::new(
            ErrorKind::InvalidArgument,
            format!("the leader refuses the bundle of root certificates: {cause}"),
        )
    })?;
    if span.0 != span.1 {
        super::groups::access::require_leaders(namenode, None).await?;
    }
    namenode.propose(Command::Rotation(RotationCommand::Roots(RootsRow { span, bundle }))).await?;
    info!(target: "audit", oldest = span.0, newest = span.1, "root certificates published");
    Ok(())
}

/// Publishes the roots of group 0 in another group. A restored group 0 can send roots that this group has retired.
pub async fn adopt_roots(namenode: &Namenode, bundle: RootBundle) -> Result<(), WireError> {
    let known = namenode.read(rotation::roots)?.map(|row| row.span);
    match namenode.process.credentials.tls.check_bundle(&bundle) {
        Ok(span) if Some(span) > known => publish_roots(namenode, bundle).await,
        _ => Ok(()),
    }
}

pub async fn publish_certificate(namenode: &Namenode, renewal: Renewal) -> Result<(), WireError> {
    let command = match validity(&renewal.pem).filter(|validity| validity.issuer > FIRST_GENERATION) {
        None => Command::PublishCertificate(renewal),
        Some(validity) if namenode.process.credentials.tls.was_issued(&renewal.pem, renewal.id) => {
            Command::Rotation(RotationCommand::Certificate(renewal.id, CertificateRow { validity, pem: renewal.pem }))
        }
        Some(_) => {
            let text = format!("no authority that the leader trusts has issued this certificate to {}", renewal.id);
            return Err(WireError::new(ErrorKind::InvalidArgument, text));
        }
    };
    namenode.propose(command).await.map(drop)
}
