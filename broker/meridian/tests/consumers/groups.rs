//! The members of a shared subscription divide the devices, and take over those of a lost member.

use std::collections::BTreeSet;
use std::time::Instant;

use meridian_mqtt::packet::Version;
use meridian_mqtt::reason::ReasonCode;

use super::{
    DEVICES, assert_complete, clean, fix, hold, number, persistent, publish, publish_during,
    resume, start, subscribe_and_leave, subscribed, take,
};
use crate::security::access::connected;
use crate::support::Broker;
use crate::support::client::{Client, Login, WAIT};

const GROUP: &str = "$share/g/geo/+/+/position";
/// With two members, at least one has more than a thousand of these events.
const BACKLOG: usize = 2400;

#[test]
fn each_device_has_one_member_also_while_all_members_are_away() {
    let node = start("");
    let ids = ["one", "two"];
    for id in ids {
        subscribe_and_leave(&node, id, &[GROUP]);
    }
    publish(&node, fix, 0..BACKLOG);
    let lag = |id: &str| {
        node.get(&format!("clients/{id}"))["lag_events"]
            .as_u64()
            .unwrap()
    };
    node.until("each event to have a member", || {
        lag("one") + lag("two") == BACKLOG as u64
    });
    let counts = ids.map(|id| lag(id) as usize);
    assert!(!counts.contains(&0), "{counts:?}");
    let mut members = ids.map(|id| resume(&node, Version::V5, id));
    // Each device sends as many again, now that the members are connected.
    publish(&node, fix, BACKLOG..2 * BACKLOG);
    let got = [0, 1].map(|at: usize| take(&mut members[at], 2 * counts[at]));
    let devices = |got: &[usize]| BTreeSet::from_iter(got.iter().map(|number| number % DEVICES));
    assert!(devices(&got[0]).is_disjoint(&devices(&got[1])));
    assert_complete(got.concat(), 0..2 * BACKLOG);
}

/// Lets the member `lags` fall behind and `leave` while publishing goes on. Checks that the other
/// member gets all events. Only the one in flight may stay with `lags`, and is then returned.
fn hand_over(node: &Broker, leave: impl FnOnce(Client) -> Option<Client>) -> Option<usize> {
    let login = Login {
        receive_maximum: 1,
        ..persistent("lags")
    };
    let mut lags = subscribed(node, Version::V5, login, &[GROUP]);
    let mut stays = subscribed(node, Version::V5, persistent("stays"), &[GROUP]);
    publish(node, fix, 0..BACKLOG);
    let in_flight = number(&hold(&mut lags));
    let mut got: Vec<usize> = Vec::new();
    let end = publish_during(node, fix, BACKLOG, || {
        let _still_connected = leave(lags);
        // New messages keep coming, so the time limit of a single one would never end this loop.
        let deadline = Instant::now() + 2 * WAIT;
        while got.last() != Some(&(in_flight + BACKLOG)) {
            assert!(
                Instant::now() < deadline,
                "the devices did not move: {}",
                node.log()
            );
            got.extend(take(&mut stays, 1));
        }
    });
    let kept = (!got.contains(&in_flight)).then_some(in_flight);
    let expected = (0..end).filter(|number| Some(*number) != kept);
    let missing = expected.clone().count().saturating_sub(got.len());
    got.extend(take(&mut stays, missing));
    assert_complete(got, expected);
    kept
}

#[test]
fn the_backlog_of_a_member_whose_session_ends_goes_to_the_other_in_order() {
    let node = start("");
    let kept = hand_over(&node, |_| {
        Some(connected(&node, Version::V5, clean("lags")))
    });
    assert_eq!(kept, None);
}

#[test]
fn the_backlog_of_a_member_that_unsubscribes_goes_to_the_other_in_order() {
    hand_over(&start(""), |mut lags| {
        assert_eq!(lags.unsubscribe(GROUP), [ReasonCode::Success]);
        Some(lags)
    });
}

#[test]
fn the_backlog_of_a_member_that_stays_away_goes_to_the_other_in_order() {
    let node = start("");
    if let Some(kept) = hand_over(&node, |_| None) {
        assert_eq!(take(&mut resume(&node, Version::V5, "lags"), 1), [kept]);
    }
}
