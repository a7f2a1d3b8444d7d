//! Decides what becomes of a publication over MQTT, HTTP, CoAP or the API.
//!
//! `publication ─► **decision** ─► subscribers, log, or back to the client`. Pure code: an MQTT
//! connection or `Broker::publish` looks up the facts, and carries the decision out.

use meridian_mqtt::packet::QoS;

use crate::router::ShardIndex;
use crate::shards::Gate;

/// A publication, as far as its client and its topic determine what becomes of it.
#[derive(Debug, Clone, Copy)]
pub struct PublicationFacts<'a> {
    /// The access rules let the client publish to the topic.
    pub is_authorized: bool,
    /// The user may have no further retained message.
    pub is_over_quota: bool,
    /// The region and the device, if the topic is an input of positions.
    pub input: Option<(&'a str, &'a str)>,
    pub qos: QoS,
    pub retain: bool,
    /// Sinks get the messages of the topic, from the log.
    pub is_for_sinks: bool,
    /// The client has sent it before, and expects an answer.
    pub is_resent: bool,
}

/// The shard that a publication is for, and what prevents the shard from taking it.
#[derive(Debug, Clone, Copy)]
pub struct PublicationTarget {
    pub shard: ShardIndex,
    /// The region of the topic is being moved, and its publications must wait.
    pub is_held: bool,
    /// An earlier publication of the connection was refused, and the connection ends.
    pub follows_refused: bool,
    /// An earlier publication was refused for now, and the client does not know it yet.
    pub is_refusing: bool,
    /// The disks have room for publications.
    pub takes_publications: bool,
    /// The disks have room for other commands.
    pub takes_commands: bool,
    /// Another shard that has the publication from an earlier attempt.
    pub holder: Option<ShardIndex>,
}

impl PublicationTarget {
    /// The target for a publisher whose earlier publications do not matter.
    #[must_use]
    pub fn new(shard: ShardIndex, gate: &Gate, is_held: bool) -> Self {
        PublicationTarget {
            shard,
            is_held,
            follows_refused: false,
            is_refusing: false,
            takes_publications: gate.takes_publications(),
            takes_commands: gate.takes_commands(),
            holder: None,
        }
    }
}

/// The way of a publication: to a log, to subscribers only, or back to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision<'a> {
    /// It is dropped, and the client is told if it expects an answer.
    Refuse(PublicationRefusal),
    /// It is not taken now. An MQTT connection ends without an answer, and the client sends the
    /// publication again over a new one.
    SendAgain,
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
pub enum PublicationRefusal {
    NotAuthorized,
    OverQuota,
    /// It is about a new device, and the tenant has as many as its limit allows.
    TooManyDevices,
    /// The disks have no room for it.
    DiskFull,
    /// Same as `DiskFull`, for a publication that the client has sent before. The earlier copy may
    /// be in the log, so any answer could be wrong. The client asks again over a new connection.
    DiskFullForResent,
}

impl PublicationRefusal {
    /// The value of `meridian_messages_dropped_total{reason}`.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::NotAuthorized => "not_authorized",
            Self::OverQuota => "retained_quota",
            Self::TooManyDevices => "tenant_devices",
            Self::DiskFull | Self::DiskFullForResent => "disk_full",
        }
    }
}

/// Decides about a publication. `target` is called only for one that is not refused and that
/// needs a log.
pub fn decide<'a>(
    facts: &PublicationFacts<'a>,
    target: impl FnOnce() -> PublicationTarget,
) -> Decision<'a> {
    if !facts.is_authorized {
        return Decision::Refuse(PublicationRefusal::NotAuthorized);
    }
    if facts.is_over_quota {
        return Decision::Refuse(PublicationRefusal::OverQuota);
    }
    // Such a message need not survive a restart, so only sinks need it in the log.
    let is_volatile = facts.input.is_none() && facts.qos == QoS::AtMostOnce && !facts.retain;
    if is_volatile && !facts.is_for_sinks {
        return Decision::Deliver;
    }
    let to = target();
    let is_free = !to.is_held && !to.follows_refused && !to.is_refusing && to.takes_publications;
    if is_volatile && !is_free {
        // Subscribers do not lose the message because sinks do.
        return Decision::Deliver;
    }
    // A publication that waited too long for its region must not go to the region's earlier shard,
    // and later publications must not overtake it. The client sends all of them again over a new
    // connection.
    if to.is_held || to.follows_refused {
        return Decision::SendAgain;
    }
    let has_room = match facts.input {
        // Whether fixes need the log is known only after they were judged.
        Some(_) => to.takes_commands,
        None => to.takes_publications,
    };
    if !has_room || to.is_refusing {
        return Decision::Refuse(match facts.is_resent {
            true => PublicationRefusal::DiskFullForResent,
            false => PublicationRefusal::DiskFull,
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
    use super::PublicationRefusal::{DiskFull, DiskFullForResent};
    use super::*;

    const SHARD: ShardIndex = ShardIndex(2);
    const FORMER: ShardIndex = ShardIndex(1);

    /// A QoS 1 message that nothing prevents.
    const MESSAGE: PublicationFacts<'static> = PublicationFacts {
        is_authorized: true,
        is_over_quota: false,
        input: None,
        qos: QoS::AtLeastOnce,
        retain: false,
        is_for_sinks: false,
        is_resent: false,
    };
    const FREE: PublicationTarget = PublicationTarget {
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
        let volatile = PublicationFacts {
            qos: QoS::AtMostOnce,
            ..MESSAGE
        };
        let forbidden = PublicationFacts {
            is_authorized: false,
            is_over_quota: true,
            ..volatile
        };
        let too_many = PublicationFacts {
            is_over_quota: true,
            ..MESSAGE
        };
        for (facts, expected) in [
            (volatile, Decision::Deliver),
            (
                forbidden,
                Decision::Refuse(PublicationRefusal::NotAuthorized),
            ),
            (too_many, Decision::Refuse(PublicationRefusal::OverQuota)),
        ] {
            let decision = decide(&facts, || panic!("{facts:?} needs no target"));
            assert_eq!(decision, expected, "{facts:?}");
        }
    }

    #[test]
    fn a_message_that_needs_a_log_gets_there_unless_something_prevents_it() {
        let retained = PublicationFacts {
            qos: QoS::AtMostOnce,
            retain: true,
            ..MESSAGE
        };
        let fixes = PublicationFacts {
            qos: QoS::AtMostOnce,
            input: Some(("hel", "bus-1")),
            ..MESSAGE
        };
        let resent = PublicationFacts {
            is_resent: true,
            ..MESSAGE
        };
        let held = PublicationTarget {
            is_held: true,
            takes_publications: false,
            ..FREE
        };
        let late = PublicationTarget {
            follows_refused: true,
            ..FREE
        };
        let low = PublicationTarget {
            takes_publications: false,
            ..FREE
        };
        let full = PublicationTarget {
            takes_commands: false,
            ..low
        };
        let refusing = PublicationTarget {
            is_refusing: true,
            ..FREE
        };
        let known = PublicationTarget {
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
        for (facts, target, expected) in [
            (MESSAGE, FREE, Decision::Log(SHARD)),
            (retained, FREE, Decision::Log(SHARD)),
            (resent, FREE, Decision::Log(SHARD)),
            (fixes, FREE, judge),
            (MESSAGE, held, Decision::SendAgain),
            (fixes, late, Decision::SendAgain),
            (MESSAGE, low, Decision::Refuse(DiskFull)),
            (resent, low, Decision::Refuse(DiskFullForResent)),
            (fixes, low, judge),
            (fixes, full, Decision::Refuse(DiskFull)),
            (MESSAGE, refusing, Decision::Refuse(DiskFull)),
            (resent, known, already_known),
        ] {
            let decision = decide(&facts, || target);
            assert_eq!(decision, expected, "{facts:?} {target:?}");
        }
    }

    #[test]
    fn a_message_for_sinks_needs_the_log_and_reaches_subscribers_without_it() {
        let for_sinks = PublicationFacts {
            qos: QoS::AtMostOnce,
            is_for_sinks: true,
            ..MESSAGE
        };
        assert_eq!(decide(&for_sinks, || FREE), Decision::Log(SHARD));
        let held = PublicationTarget {
            is_held: true,
            ..FREE
        };
        let late = PublicationTarget {
            follows_refused: true,
            ..FREE
        };
        let refusing = PublicationTarget {
            is_refusing: true,
            ..FREE
        };
        let full = PublicationTarget {
            takes_publications: false,
            ..FREE
        };
        for target in [held, late, refusing, full] {
            let decision = decide(&for_sinks, || target);
            assert_eq!(decision, Decision::Deliver, "{target:?}");
        }
    }
}
