//! libFuzzer's program for `meridian_fuzz_targets::raft_log`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| meridian_fuzz_targets::raft_log::run(data));
