//! Compiles the encoders and decoders of the top-level messages once, in this crate.
//!
//! Generic code is compiled in each crate that uses it, unless the function is `#[inline(never)]` and a dependency
//! already has the instance. A message that is missing here only costs compile time.

use crate::WireError;
use crate::codec::{CodecError, decode, encode};
use crate::msg::calls::ServiceReply;
use crate::msg::data::DataRequest;
use crate::msg::requests::{MetaReply, MetaRequest};
use crate::release::{NewVariant, new_variant};

type Sender<T> = (fn(&T) -> Result<Vec<u8>, CodecError>, fn(&T) -> Option<NewVariant>);
type Receiver<T> = fn(&[u8]) -> Result<T, CodecError>;

macro_rules! compile {
    (sent: $($sent:ty),*; received: $($received:ty),*;) => {
        $(const _: () = {
            #[used]
            static SENDER: Sender<$sent> = (encode, new_variant);
        };)*
        $(const _: () = {
            #[used]
            static RECEIVER: Receiver<$received> = decode;
        };)*
    };
}

compile! {
    sent: MetaRequest, DataRequest;
    received: Result<MetaReply, WireError>, Result<ServiceReply, WireError>;
}
