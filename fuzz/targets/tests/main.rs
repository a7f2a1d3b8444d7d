//! Runs every fuzz target without libFuzzer: its seeds, and some thousand inputs made from them.
//!
//! The name of a test begins with that of its target.

mod exploration;
mod mutation;

use std::hint::black_box;

use exploration::Target;
use meridian_fuzz_targets::{
    access_rules, coap_exchange, geo_fence, geo_fix, heap, mqtt_codec, mqtt_session, mqtt_topics,
    raft_frames, raft_log, raft_snapshot, settings, shard_apply, websocket,
};

#[test]
fn access_rules_grant_exactly_what_the_file_says() {
    Target {
        name: "access_rules",
        run: access_rules::run,
        dictionary: Some("toml.dict"),
        generated_inputs: 20_000,
    }
    .explore();
}

#[test]
fn coap_exchange_goes_on_whatever_the_client_sends() {
    Target {
        name: "coap_exchange",
        run: coap_exchange::run,
        dictionary: None,
        generated_inputs: 60_000,
    }
    .explore();
}

#[test]
fn geo_fence_index_agrees_with_each_fence() {
    Target {
        name: "geo_fence",
        run: geo_fence::run,
        dictionary: Some("json.dict"),
        generated_inputs: 35_000,
    }
    .explore();
}

#[test]
fn geo_fix_payloads_give_valid_fixes_or_named_faults() {
    Target {
        name: "geo_fix",
        run: geo_fix::run,
        dictionary: Some("json.dict"),
        generated_inputs: 80_000,
    }
    .explore();
}

#[test]
fn mqtt_codec_reads_the_same_packets_however_the_stream_is_cut() {
    Target {
        name: "mqtt_codec",
        run: mqtt_codec::run,
        dictionary: Some("mqtt.dict"),
        generated_inputs: 80_000,
    }
    .explore();
}

#[test]
fn mqtt_session_keeps_the_protocol_whatever_the_client_sends() {
    Target {
        name: "mqtt_session",
        run: mqtt_session::run,
        dictionary: None,
        generated_inputs: 12_000,
    }
    .explore();
}

#[test]
fn mqtt_topics_match_as_the_specification_says() {
    Target {
        name: "mqtt_topics",
        run: mqtt_topics::run,
        dictionary: None,
        generated_inputs: 30_000,
    }
    .explore();
}

#[test]
fn raft_frames_are_the_same_however_the_stream_is_cut() {
    Target {
        name: "raft_frames",
        run: raft_frames::run,
        dictionary: None,
        generated_inputs: 60_000,
    }
    .explore();
}

#[test]
fn raft_log_files_lose_at_most_a_torn_end() {
    Target {
        name: "raft_log",
        run: raft_log::run,
        dictionary: None,
        generated_inputs: 5_000,
    }
    .explore();
}

#[test]
fn raft_snapshot_files_are_accepted_only_if_they_are_whole() {
    Target {
        name: "raft_snapshot",
        run: raft_snapshot::run,
        dictionary: None,
        generated_inputs: 40_000,
    }
    .explore();
}

#[test]
fn settings_are_read_or_reported_by_their_key() {
    Target {
        name: "settings",
        run: settings::run,
        dictionary: Some("toml.dict"),
        generated_inputs: 30_000,
    }
    .explore();
}

#[test]
fn shard_apply_gives_equal_replicas() {
    Target {
        name: "shard_apply",
        run: shard_apply::run,
        dictionary: None,
        generated_inputs: 700,
    }
    .explore();
}

#[test]
fn websocket_frames_carry_the_bytes_that_the_client_sent() {
    Target {
        name: "websocket",
        run: websocket::run,
        dictionary: None,
        generated_inputs: 60_000,
    }
    .explore();
}

#[test]
fn allocated_memory_is_counted_at_its_peak() {
    let (kept, peak) = heap::peak_of(|| {
        // The compiler may leave out an allocation that nothing uses.
        drop(black_box(Vec::<u8>::with_capacity(3000)));
        black_box(Vec::<u8>::with_capacity(1000))
    });
    assert_eq!((kept.capacity(), peak), (1000, 3000));
}
