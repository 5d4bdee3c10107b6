//! Stripes, their members and the chunks that wait for one. Reads them in pages.

use dfs_proto::ChunkId;
use dfs_proto::erasure::BLOCK;
use dfs_proto::msg::stripes::{StripeCounts, StripeState};

use super::Findings;
use crate::machine::stripes;
use crate::state::rows::{self, ChunkState, CodingRow, DueCodingRow, ListedStripeRow, StripeList, StripeRow};
use crate::state::view::{Fault, View};

const PAGE: usize = if cfg!(test) { 2 } else { 1024 };

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let (mut counts, mut listed) = (StripeCounts::default(), 0);
    if found.is_partial() {
        return check_codings(view, &mut counts, found);
    }
    each(&|first| rows::stripes_from(view, first, PAGE), &mut |id, stripe| {
        if let Some(wrong) = stripe_problem(view, id, &stripe)? {
            found.broken_chunk(id, format!("stripe {id} {wrong}"));
        }
        counts = counts.shifted(StripeCounts::default(), stripes::counts_of(&stripe)).unwrap_or_default();
        listed += i64::from(stripe.list.is_some());
        Ok(())
    })?;
    check_codings(view, &mut counts, found)?;
    for list in StripeList::ALL {
        let page = |first| -> Result<Vec<(ChunkId, ())>, Fault> {
            Ok(rows::listed_stripes(view, list, first, PAGE)?.into_iter().map(|id| (id, ())).collect())
        };
        each(&page, &mut |_, ()| {
            listed -= 1;
            Ok(())
        })?;
    }
    if listed != 0 || rows::count_due(view)? != counts.due_chunks {
        found.broken("the erasure coding queues do not match the stripes and chunks".into());
    }
    let stored = rows::stripe_counts(view)?;
    if stored != counts {
        found.broken(format!("the stripe counters are {stored:?}, but a recount gives {counts:?}"));
    }
    Ok(())
}

fn check_codings(view: &dyn View, counts: &mut StripeCounts, found: &mut Findings) -> Result<(), Fault> {
    rows::for_each(view, &[], ChunkId, |chunk, coding: CodingRow| {
        if let Some(wrong) = coding_problem(view, chunk, coding, counts)? {
            found.broken_chunk(chunk, format!("erasure-coded chunk {chunk} {wrong}"));
        }
        Ok(())
    })
}

type Page<T> = Result<Vec<(ChunkId, T)>, Fault>;

fn each<T>(
    page: &dyn Fn(ChunkId) -> Page<T>,
    visit: &mut dyn FnMut(ChunkId, T) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut next = Some(ChunkId(0));
    while let Some(first) = next {
        let rows = page(first)?;
        next = rows.get(PAGE - 1).map(|(last, _)| ChunkId(last.0 + 1));
        rows.into_iter().try_for_each(|(id, row)| visit(id, row))?;
    }
    Ok(())
}

fn stripe_problem(view: &dyn View, id: ChunkId, stripe: &StripeRow) -> Result<Option<String>, Fault> {
    let longest = stripe.data().iter().map(|member| member.len).max().unwrap_or(0);
    let has_shape = stripe.scheme.is_valid()
        && (1..=usize::from(stripe.scheme.data)).contains(&stripe.data().len())
        && stripe.parity().iter().all(|member| member.len == longest.next_multiple_of(BLOCK));
    if !has_shape {
        return Ok(Some(format!("does not have the members of a {} stripe", stripe.scheme)));
    }
    for (at, member) in stripe.members.iter().enumerate() {
        let (chunk, is_parity) = (member.chunk, at >= stripe.data().len());
        let is_written = is_parity && stripe.state == StripeState::Encoding;
        let state = if is_written { ChunkState::Compacting } else { ChunkState::Sealed };
        if !rows::chunk(view, chunk)?.is_some_and(|row| row.len == member.len && row.state == state) {
            return Ok(Some(format!("has member {chunk}, which is missing or has another length or state")));
        }
        let may_be = |coded: bool| match stripe.state {
            StripeState::Encoding => Ok::<_, Fault>(coded == is_parity),
            StripeState::Coded => Ok(coded),
            StripeState::Dissolving => Ok(!coded || !stripes::is_needed(view, chunk)?),
        };
        let coding = rows::coding(view, chunk)?.filter(|coding| coding.stripe == Some(id));
        if !coding.map_or(Ok(false), |coding| may_be(coding.coded))? {
            return Ok(Some(format!("has member {chunk}, whose coding row contradicts it")));
        }
    }
    let is_listed = stripe
        .list
        .map_or(Ok(true), |list| rows::get(view, &ListedStripeRow::key(list, id)).map(|row| row.is_some()))?;
    let is_current = is_listed && stripes::list_of(view, stripe)? == (stripe.dead_bytes, Ok(stripe.list));
    Ok((!is_current).then(|| "has wrong dead bytes or is in the wrong queue".to_owned()))
}

fn coding_problem(
    view: &dyn View,
    chunk: ChunkId,
    coding: CodingRow,
    counts: &mut StripeCounts,
) -> Result<Option<&'static str>, Fault> {
    let Some(row) = rows::chunk(view, chunk)? else { return Ok(Some("does not exist")) };
    if row.target != coding.target() {
        return Ok(Some("has the wrong replication target"));
    }
    if let Some(scheme) = coding.due().filter(|_| !coding.coded) {
        counts.due_chunks += 1;
        counts.due_bytes += u64::from(row.len);
        let is_queued = rows::get(view, &DueCodingRow { scheme, len: row.len }.key(chunk))?.is_some();
        return Ok((!is_queued).then_some("is due but not queued"));
    }
    let has_it = |(_, stripe): (ChunkId, StripeRow)| stripe.members.iter().any(|member| member.chunk == chunk);
    Ok((!stripes::of_chunk(view, chunk)?.is_some_and(has_it)).then_some("is in no stripe"))
}
