//! The checks behind the fuzz targets `wire` and `journal`. Each panics if a parser misbehaves on its input.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::journal_record::RecordReader;
use crate::msg::{admin, caching, calls, data, group, meta, node, requests, tokens};
use crate::{ChunkId, FoundRecord, WireError, codec};

/// Decodes the input as every top-level message. A message that decodes must survive a round trip.
pub fn wire(input: &[u8]) {
    macro_rules! check {
        ($($type:ty),*) => { $(round_trip::<$type>(input);)* };
    }
    check!(requests::MetaRequest, requests::MetaReply, Result<requests::MetaReply, WireError>, meta::Op, meta::Query);
    check!(calls::ServiceReply, tokens::FromMount, tokens::ToMount);
    check!(caching::Invalidation, caching::PartialReply);
    check!(meta::OpReply, meta::Answer, caching::InvalidateInodes, node::NodeRequest, node::NodeReply);
    check!(admin::AdminRequest, admin::AdminReply, group::GroupRequest, group::GroupReply);
    check!(data::DataRequest, data::AppendEvent, data::ReadReply, data::ManageReply, data::LocalOpen);
}

fn round_trip<T: Serialize + DeserializeOwned + Debug>(input: &[u8]) {
    let Ok(message) = codec::decode::<T>(input) else { return };
    let encoded = codec::encode(&message).expect("a decoded message can be encoded");
    let again = codec::decode::<T>(&encoded).expect("an encoded message can be decoded");
    // Logs print messages, so formatting must not panic either.
    assert_eq!(format!("{message:?}"), format!("{again:?}"));
}

/// Reads journal records. The first byte is a piece size; the result must not depend on it.
pub fn journal(input: &[u8]) {
    let Some((&piece, bytes)) = input.split_first() else { return };
    let records = read_records(bytes, bytes.len().max(1));
    assert_eq!(records, read_records(bytes, usize::from(piece) + 1));
    let mut end = 0;
    for record in records {
        assert!(u64::from(record.at) > end, "records do not overlap");
        end = record.end();
        assert!(end <= bytes.len() as u64, "a record names only bytes that the journal has");
        assert!(record.extents(ChunkId(1)).all(|extent| extent.is_sound()));
    }
}

fn read_records(bytes: &[u8], piece: usize) -> Vec<FoundRecord> {
    let (mut reader, mut records) = (RecordReader::default(), Vec::new());
    bytes.chunks(piece).for_each(|piece| reader.take(piece, &mut |record| records.push(record)));
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{JournalRecord, Timestamp};

    fn with_each_byte_changed(valid: &[u8], check: fn(&[u8])) {
        for (at, byte) in (0..valid.len()).flat_map(|at| [0, 1, 0xff].map(|byte| (at, byte))) {
            let mut changed = valid.to_vec();
            changed[at] = byte;
            check(&changed);
        }
    }

    #[test]
    fn changed_messages_are_refused_or_survive_a_round_trip() {
        for line in include_str!("../tests/golden/messages.txt").lines() {
            let bytes = dfs_golden::Line::parse(line).unwrap().encoded();
            with_each_byte_changed(&bytes, wire);
        }
    }

    #[test]
    fn changed_journals_yield_only_records_within_them() {
        let record = JournalRecord { version: 1, mtime: Timestamp { secs: 1, nanos: 0 }, ranges: vec![(9, 2), (0, 1)] };
        let encoded = [&record.encode().unwrap()[..], b"abc"].concat();
        with_each_byte_changed(&[&[6], &encoded[..], &encoded].concat(), journal);
    }
}
