//! The requests to datanodes that are newer than version 0.3.0. Append variants here: `DataRequest` cannot grow.

use serde::{Deserialize, Serialize};

use crate::extended::Extended;
use crate::msg::data::DataRequest;

/// For a read of at most this many bytes, the client reuses a stream and the datanode a file descriptor.
pub const SHORT_READ_MAX: u32 = 256 << 10;

pub type AnyDataRequest = Extended<DataRequest, AddedDataRequest>;

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum AddedDataRequest {
    /// A `Read` or a `ReadRanges`. After a complete response, the stream stays open for another request.
    KeepOpen(DataRequest),
    /// Reply: the `boot` number of the process, as in its heartbeats.
    Boot,
}
