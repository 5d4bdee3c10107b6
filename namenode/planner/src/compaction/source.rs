//! Decides whether a chunk may be a source of a compaction, and with which others it may be combined.

use std::collections::BTreeSet;

use dfs_meta::inspect::health::Known;
use dfs_meta::machine::compactable::{Purpose, is_in_use};
use dfs_meta::machine::ops::compact::relocates_pre_images;
use dfs_meta::machine::stripes;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::class::Class;
use dfs_proto::erasure::Scheme;
use dfs_proto::{ChunkId, InodeId, codec};

use super::Candidate;

/// The files of a chunk whose policies stand for all. Files that were written together mostly have the same.
const POLICY_FILES_MAX: usize = 16;

/// How a chunk is to be stored. All sources of a compaction have the same form.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Form {
    pub target: u8,
    pub class: Option<Class>,
    pub scheme: Option<Scheme>,
    /// The encoded policies of its first files. A chunk is erasure-coded only if all of its files ask for that, so data that
    /// is not due yet must not be mixed with data that never will be.
    pub policies: BTreeSet<Vec<u8>>,
}

/// A chunk that a compaction may copy from, if its replicas are healthy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    pub chunk: ChunkId,
    pub row: ChunkRow,
    pub form: Form,
    /// The replicas that its data needs in a new chunk to be as safe as it is now.
    pub needed: u8,
    /// Replacing a member of a stripe means encoding the stripe again, which only freed space justifies.
    pub in_stripe: bool,
    /// Pre-images refer to it. Finding them can take a scan, which only freed space justifies. Defragmentation would also
    /// move a file's extents away from the pre-images that share their bytes.
    pub has_pre_images: bool,
}

/// `None` if the chunk is gone, open or truncated, or has pre-images that the rules in force cannot relocate.
pub fn source(view: &dyn View, chunk: ChunkId) -> Result<Option<Source>, Fault> {
    let Some(row) = rows::chunk(view, chunk)?.filter(is_in_use) else { return Ok(None) };
    let has_pre_images = rows::kept_of(view, chunk)?.is_some();
    if (has_pre_images && !relocates_pre_images(view)?) || rows::lost_end(view, chunk)? > 0 {
        return Ok(None);
    }
    let (target, needed) = stripes::as_replicated(view, chunk, &row)?;
    let mut policies = BTreeSet::new();
    for inode in rows::chunk_files_from(view, chunk, InodeId(0), POLICY_FILES_MAX)? {
        let policy = rows::member(view, inode)?.policy;
        policies.insert(codec::encode(&policy).map_err(|error| Fault(format!("policy of inode {inode}: {error}")))?);
    }
    let form = Form { target, class: rows::chunk_class(view, chunk)?, scheme: stripes::wanted(view, chunk)?, policies };
    Ok(Some(Source { chunk, row, form, needed, in_stripe: stripes::is_member(view, chunk)?, has_pre_images }))
}

impl Source {
    pub(super) fn suits(&self, purpose: Purpose) -> bool {
        match purpose {
            Purpose::Reclaim => purpose.selects(&self.row),
            // The replicas of the new chunk could take more space than the member frees.
            Purpose::ReclaimUrgently => purpose.selects(&self.row) && !self.in_stripe,
            Purpose::Merge => purpose.selects(&self.row) && !self.in_stripe && !self.has_pre_images,
            Purpose::Defragment | Purpose::Separate => !self.in_stripe && !self.has_pre_images,
        }
    }

    /// `None` while a replica is bad or on a silent datanode: repair comes first.
    pub(crate) fn candidate(&self, known: Known<'_>, live_nodes: usize) -> Option<Candidate> {
        let Source { chunk, row, form, needed, .. } = self;
        let good = known.good(*chunk, row);
        (good > 0 && good == row.replicas.len()).then(|| Candidate {
            chunk: *chunk,
            epoch: row.epoch,
            len: row.len,
            // Shared bytes are counted once for each file, but copied once.
            live_bytes: row.live_bytes.min(row.len.into()) as u32,
            target: form.target,
            replicas: *needed,
            short: good < usize::from(row.target).min(live_nodes),
        })
    }
}
