//! What the cluster delivers during a rotation of the certificate authority, and what the holders have reported.

use std::collections::BTreeSet;

use dfs_proto::NodeId;
use dfs_proto::msg::rotation::{FIRST_GENERATION, Generations, RootBundle, Validity};
use serde::{Deserialize, Serialize};

use super::keys::{CERTIFICATE, REPORT, ROOTS, renewal};
use super::{collect_from, get, row};
use crate::state::view::{Fault, View};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RootsRow {
    /// The oldest and the newest generation in the bundle.
    pub span: (u32, u32),
    pub bundle: RootBundle,
}

row!(RootsRow in Keys, key() = [ROOTS]);

/// A holder's best certificate. Those of the first generation are stored as a `RenewalRow`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CertificateRow {
    pub validity: Validity,
    pub pem: String,
}

row!(CertificateRow in Keys, key(id: NodeId) = [CERTIFICATE, id]);

/// A holder's highest report. It outlasts elections, because some holders connect only once a day.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReportRow(pub NodeId, pub Generations);

row!(ReportRow in Keys, key(id: NodeId) = [REPORT, id]);

pub fn roots(view: &dyn View) -> Result<Option<RootsRow>, Fault> {
    get(view, &RootsRow::key())
}

/// The best published certificate of any generation.
pub fn certificate(view: &dyn View, id: NodeId) -> Result<Option<CertificateRow>, Fault> {
    if let Some(row) = get(view, &CertificateRow::key(id))? {
        return Ok(Some(row));
    }
    Ok(renewal(view, id)?.map(|first| CertificateRow {
        validity: Validity { issuer: FIRST_GENERATION, expires: Some(first.expires) },
        pem: first.pem,
    }))
}

/// The holders that have a certificate of a later generation than the first.
pub fn reissued(view: &dyn View) -> Result<BTreeSet<NodeId>, Fault> {
    Ok(super::history::all::<_, CertificateRow>(view, CERTIFICATE, NodeId)?.into_iter().map(|(id, _)| id).collect())
}

pub fn report(view: &dyn View, id: NodeId) -> Result<Generations, Fault> {
    Ok(get(view, &ReportRow::key(id))?.map_or(Generations::FIRST, |row| row.1))
}

/// At most `limit` reports, from the ID `first` on.
pub fn reports(view: &dyn View, first: NodeId, limit: usize) -> Result<Vec<(NodeId, Generations)>, Fault> {
    collect_from(view, &[REPORT], first.0, limit, |_, ReportRow(id, generations)| (id, generations))
}
