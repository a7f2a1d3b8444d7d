//! Sends requests that are encoded already, so that the sink need not copy each event into a
//! generated type.

use bytes::BufMut as _;
use meridian_proto::sink::v1::WriteResponse;
use tonic::Status;
use tonic::codec::{Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// The codec for the call `Write`. A request is an encoded `WriteRequest`.
pub(super) struct WriteCodec;

impl Codec for WriteCodec {
    type Encode = Vec<u8>;
    type Decode = WriteResponse;
    type Encoder = WriteCodec;
    type Decoder = ProstDecoder<WriteResponse>;

    fn encoder(&mut self) -> Self::Encoder {
        WriteCodec
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::default()
    }
}

impl Encoder for WriteCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, request: Vec<u8>, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put_slice(&request);
        Ok(())
    }
}
