//! The tests of the codec, in one program.

mod differential;
mod encoding;
mod frame;
mod frames;
mod packets;
