//! Decides what becomes of a publication of the client.
//!
//! `PUBLISH ─► **decision** ─► publish`. Pure code: `publish.rs` looks up the facts, and carries
//! the decision out.

use meridian_mqtt::packet::QoS;

use meridian_core::router::ShardIndex;

/// A publication, as far as its client and its topic determine what becomes of it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts<'a> {
    /// The access rules let the client publish to the topic.
    pub(super) is_authorized: bool,
    /// The user may have no further retained message.
    pub(super) is_over_quota: bool,
    /// The region and the device, if the topic is an input of positions.
    pub(super) input: Option<(&'a str, &'a str)>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    /// Sinks get the messages of the topic, from the log.
    pub(super) is_for_sinks: bool,
    /// The client has sent it before, and expects an answer.
    pub(super) is_resent: bool,
}

/// The shard that a publication is for, and what prevents the shard from taking it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Destination {
    pub(super) shard: ShardIndex,
    /// The region of the topic is being moved, and its publications must wait.
    pub(super) is_held: bool,
    /// An earlier publication of the connection was refused, and the connection ends.
    pub(super) follows_refused: bool,
    /// An earlier publication was refused for now, and the client does not know it yet.
    pub(super) is_refusing: bool,
    /// The disks have room for publications.
    pub(super) takes_publications: bool,
    /// The disks have room for other commands.
    pub(super) takes_commands: bool,
    /// Another shard that has the publication from an earlier attempt.
    pub(super) holder: Option<ShardIndex>,
}

/// The way of a publication: to a log, to subscribers only, or back to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision<'a> {
    /// It is dropped, and the client is told if it expects an answer.
    Refuse(Refusal),
    /// The connection ends without an answer. The client sends the publication again over a new
    /// one.
    Disconnect,
    /// It goes to live subscribers at once, and to no log. So it does not reach sinks.
    Deliver,
    /// It is acknowledged: `holder` has it from an earlier attempt, when the topic did not belong
    /// to `shard` yet.
    AlreadyKnown {
        shard: ShardIndex,
        holder: ShardIndex,
    },
    /// It goes to the log of its shard.
    Log(ShardIndex),
    /// The leader of the shard judges its fixes, and decides whether they need the log.
    Judge {
        shard: ShardIndex,
        region: &'a str,
        device: &'a str,
    },
}

/// Why a publication is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    NotAuthorized,
    OverQuota,
    /// The disks have no room for it.
    DiskFull,
    /// Same as `DiskFull`, for a publication that the client has sent before. The earlier copy may
    /// be in the log, so any answer could be wrong. The client asks again over a new connection.
    DiskFullForResent,
}

/// Decides about a publication. `destination` is called only for one that is not refused and that
/// needs a log.
pub(super) fn decide<'a>(
    facts: &Facts<'a>,
    destination: impl FnOnce() -> Destination,
) -> Decision<'a> {
    if !facts.is_authorized {
        return Decision::Refuse(Refusal::NotAuthorized);
    }
    if facts.is_over_quota {
        return Decision::Refuse(Refusal::OverQuota);
    }
    // Such a message need not survive a restart, so only sinks need it in the log.
    let is_volatile = facts.input.is_none() && facts.qos == QoS::AtMostOnce && !facts.retain;
    if is_volatile && !facts.is_for_sinks {
        return Decision::Deliver;
    }
    let to = destination();
    let is_free = !to.is_held && !to.follows_refused && !to.is_refusing && to.takes_publications;
    if is_volatile && !is_free {
        // Subscribers do not lose the message because sinks do.
        return Decision::Deliver;
    }
    // A publication that waited too long for its region must not go to the region's earlier shard,
    // and later publications must not overtake it. The client sends all of them again over a new
    // connection.
    if to.is_held || to.follows_refused {
        return Decision::Disconnect;
    }
    let has_room = match facts.input {
        // Whether fixes need the log is known only after they were judged.
        Some(_) => to.takes_commands,
        None => to.takes_publications,
    };
    if !has_room || to.is_refusing {
        return Decision::Refuse(match facts.is_resent {
            true => Refusal::DiskFullForResent,
            false => Refusal::DiskFull,
        });
    }
    let shard = to.shard;
    match (to.holder, facts.input) {
        (Some(holder), _) => Decision::AlreadyKnown { shard, holder },
        (None, Some((region, device))) => Decision::Judge {
            shard,
            region,
            device,
        },
        (None, None) => Decision::Log(shard),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardIndex = ShardIndex(2);
    const FORMER: ShardIndex = ShardIndex(1);

    /// A QoS 1 message that nothing prevents.
    const MESSAGE: Facts<'static> = Facts {
        is_authorized: true,
        is_over_quota: false,
        input: None,
        qos: QoS::AtLeastOnce,
        retain: false,
        is_for_sinks: false,
        is_resent: false,
    };
    const FREE: Destination = Destination {
        shard: SHARD,
        is_held: false,
        follows_refused: false,
        is_refusing: false,
        takes_publications: true,
        takes_commands: true,
        holder: None,
    };

    #[test]
    fn a_message_that_is_refused_or_needs_no_log_has_no_destination() {
        let volatile = Facts {
            qos: QoS::AtMostOnce,
            ..MESSAGE
        };
        let forbidden = Facts {
            is_authorized: false,
            is_over_quota: true,
            ..volatile
        };
        let too_many = Facts {
            is_over_quota: true,
            ..MESSAGE
        };
        for (facts, expected) in [
            (volatile, Decision::Deliver),
            (forbidden, Decision::Refuse(Refusal::NotAuthorized)),
            (too_many, Decision::Refuse(Refusal::OverQuota)),
        ] {
            let decision = decide(&facts, || panic!("{facts:?} needs no destination"));
            assert_eq!(decision, expected, "{facts:?}");
        }
    }

    #[test]
    fn a_message_that_needs_a_log_gets_there_unless_something_prevents_it() {
        let retained = Facts {
            qos: QoS::AtMostOnce,
            retain: true,
            ..MESSAGE
        };
        let fixes = Facts {
            qos: QoS::AtMostOnce,
            input: Some(("hel", "bus-1")),
            ..MESSAGE
        };
        let resent = Facts {
            is_resent: true,
            ..MESSAGE
        };
        let held = Destination {
            is_held: true,
            takes_publications: false,
            ..FREE
        };
        let late = Destination {
            follows_refused: true,
            ..FREE
        };
        let low = Destination {
            takes_publications: false,
            ..FREE
        };
        let full = Destination {
            takes_commands: false,
            ..low
        };
        let refusing = Destination {
            is_refusing: true,
            ..FREE
        };
        let known = Destination {
            holder: Some(FORMER),
            ..FREE
        };
        let judge = Decision::Judge {
            shard: SHARD,
            region: "hel",
            device: "bus-1",
        };
        let already_known = Decision::AlreadyKnown {
            shard: SHARD,
            holder: FORMER,
        };
        for (facts, destination, expected) in [
            (MESSAGE, FREE, Decision::Log(SHARD)),
            (retained, FREE, Decision::Log(SHARD)),
            (resent, FREE, Decision::Log(SHARD)),
            (fixes, FREE, judge),
            (MESSAGE, held, Decision::Disconnect),
            (fixes, late, Decision::Disconnect),
            (MESSAGE, low, Decision::Refuse(Refusal::DiskFull)),
            (resent, low, Decision::Refuse(Refusal::DiskFullForResent)),
            (fixes, low, judge),
            (fixes, full, Decision::Refuse(Refusal::DiskFull)),
            (MESSAGE, refusing, Decision::Refuse(Refusal::DiskFull)),
            (resent, known, already_known),
        ] {
            let decision = decide(&facts, || destination);
            assert_eq!(decision, expected, "{facts:?} {destination:?}");
        }
    }

    #[test]
    fn a_message_for_sinks_needs_the_log_and_reaches_subscribers_without_it() {
        let for_sinks = Facts {
            qos: QoS::AtMostOnce,
            is_for_sinks: true,
            ..MESSAGE
        };
        assert_eq!(decide(&for_sinks, || FREE), Decision::Log(SHARD));
        let held = Destination {
            is_held: true,
            ..FREE
        };
        let late = Destination {
            follows_refused: true,
            ..FREE
        };
        let refusing = Destination {
            is_refusing: true,
            ..FREE
        };
        let full = Destination {
            takes_publications: false,
            ..FREE
        };
        for destination in [held, late, refusing, full] {
            let decision = decide(&for_sinks, || destination);
            assert_eq!(decision, Decision::Deliver, "{destination:?}");
        }
    }
}
