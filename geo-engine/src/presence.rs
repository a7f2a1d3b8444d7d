//! The presence of a device, and the alerts for its silence.
//!
//! `fix, end of a connection, time ─► **presence** ─► alerts`. Measured by the broker's clock,
//! because the device's clock does not show when the device fell silent. A connection does not
//! prove that a device is online; a fix does, even one that is repeated or refused.

use crate::alert::AlertKind;
use crate::bytes::{ByteReader, ByteWriter};

/// Times of silence after which alerts are sent, in milliseconds; `None` for never. Configuration,
/// equal on all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PresenceRules {
    /// A device is offline this long after the end of its connection, unless it sends a fix before.
    pub offline_after_leaving_ms: Option<i64>,
    /// A device that sends no fix for this long is offline, connected or not.
    pub offline_after_silence_ms: Option<i64>,
    /// A device that sends no fix for this long is inactive.
    pub inactive_after_ms: Option<i64>,
}

/// Identifies a connection that has delivered fixes of a device. The caller chooses the numbers.
/// All connections of one boot can end together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FixConnection {
    /// The node of the connection.
    pub node: u64,
    /// The boot of the node.
    pub boot: u64,
    /// The connection, within the boot.
    pub connection: u64,
}

impl FixConnection {
    /// Node and boot of the connection.
    #[must_use]
    pub fn run(&self) -> (u64, u64) {
        (self.node, self.boot)
    }
}

/// Limit of recorded connections of one device. With more, the oldest record is dropped.
const CARRIERS_MAX: usize = 8;

/// The presence of a device, as last reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PresenceStatus {
    /// The device sends fixes.
    Online,
    /// The device's connection has ended, or it has sent no fix for a long time.
    Offline,
    /// The device has sent no fix for a very long time.
    Inactive,
}

impl PresenceStatus {
    /// Name of the state in queries.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            PresenceStatus::Online => "online",
            PresenceStatus::Offline => "offline",
            PresenceStatus::Inactive => "inactive",
        }
    }
}

/// The recorded presence of a device. The default is for a device without a fix since presence is
/// recorded: it never causes an alert for silence.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Presence {
    /// Time of the last accepted fix.
    last_received_ms: Option<i64>,
    /// The open connections that have delivered its fixes, in the order of their first fix.
    carriers: Vec<FixConnection>,
    /// Time at which the last of them ended.
    left_ms: Option<i64>,
    /// The offline alert was sent.
    offline: bool,
    /// The inactive alert was sent.
    inactive: bool,
}

/// A consequence of silence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(usize)]
pub(crate) enum Lapse {
    /// No fix followed the end of the connection.
    Left,
    /// No fix for a long time.
    Silent,
    /// No fix for a very long time.
    Inactive,
}

impl Lapse {
    pub(crate) const ALL: [Lapse; 3] = [Lapse::Left, Lapse::Silent, Lapse::Inactive];

    /// Duration of silence until the lapse; `None` for never.
    pub(crate) fn after_ms(self, rules: &PresenceRules) -> Option<i64> {
        match self {
            Lapse::Left => rules.offline_after_leaving_ms,
            Lapse::Silent => rules.offline_after_silence_ms,
            Lapse::Inactive => rules.inactive_after_ms,
        }
    }

    /// The kind of the alert, and its reason if there are several.
    pub(crate) fn alert(self) -> (AlertKind, Option<&'static str>) {
        match self {
            Lapse::Left => (AlertKind::DeviceOffline, Some("disconnected")),
            Lapse::Silent => (AlertKind::DeviceOffline, Some("silent")),
            Lapse::Inactive => (AlertKind::DeviceInactive, None),
        }
    }
}

impl Presence {
    /// Records a fix. Returns whether the device had been offline.
    pub(crate) fn mark_online(&mut self, now_ms: i64) -> bool {
        self.last_received_ms = Some(now_ms.max(0));
        self.left_ms = None;
        self.inactive = false;
        std::mem::take(&mut self.offline)
    }

    /// Records suppressed fixes. They may be older than the end of the connection, so that end
    /// stays recorded.
    pub(crate) fn record_suppressed(&mut self, now_ms: i64) {
        self.last_received_ms = Some(now_ms.max(0));
    }

    /// Records that `carrier` has delivered a fix.
    pub(crate) fn carry(&mut self, carrier: FixConnection) {
        if !self.is_carried_by(&carrier) {
            if self.carriers.len() == CARRIERS_MAX {
                self.carriers.remove(0);
            }
            self.carriers.push(carrier);
        }
    }

    pub(crate) fn is_carried_by(&self, carrier: &FixConnection) -> bool {
        self.carriers.contains(carrier)
    }

    /// Removes the connections for which `has_ended` returns true. Returns whether there were any.
    pub(crate) fn leave(
        &mut self,
        now_ms: i64,
        has_ended: impl Fn(&FixConnection) -> bool,
    ) -> bool {
        let before = self.carriers.len();
        self.carriers.retain(|carrier| !has_ended(carrier));
        let changed = self.carriers.len() < before;
        if changed && self.carriers.is_empty() && !self.offline {
            self.left_ms = Some(now_ms.max(0));
        }
        changed
    }

    pub(crate) fn has_left(&self) -> bool {
        self.left_ms.is_some()
    }

    /// The end of the last connection means nothing.
    pub(crate) fn fall_asleep(&mut self) {
        self.left_ms = None;
    }

    /// Whether the next fix changes the presence, at any place.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.left_ms.is_some() || self.offline || self.inactive
    }

    pub(crate) fn status(&self) -> PresenceStatus {
        match (self.inactive, self.offline) {
            (true, _) => PresenceStatus::Inactive,
            (_, true) => PresenceStatus::Offline,
            _ => PresenceStatus::Online,
        }
    }

    pub(crate) fn last_received_ms(&self) -> Option<i64> {
        self.last_received_ms
    }

    /// Time since the last fix.
    pub(crate) fn silence_ms(&self, now_ms: i64) -> Option<i64> {
        Some(now_ms.saturating_sub(self.last_received_ms?).max(0))
    }

    /// Beginning of the silence that counts for `lapse`; `None` if its alert was sent, or if it
    /// cannot happen.
    pub(crate) fn since_ms(&self, lapse: Lapse) -> Option<i64> {
        let (was_reported, since_ms) = match lapse {
            Lapse::Left => (self.offline, self.left_ms),
            Lapse::Silent => (self.offline, self.last_received_ms),
            Lapse::Inactive => (self.inactive, self.last_received_ms),
        };
        since_ms.filter(|_| !was_reported)
    }

    /// Records that the alert for `lapse` is sent.
    pub(crate) fn lapse(&mut self, lapse: Lapse) {
        match lapse {
            Lapse::Left | Lapse::Silent => {
                self.offline = true;
                self.left_ms = None;
            }
            Lapse::Inactive => self.inactive = true,
        }
    }

    pub(crate) fn carriers(&self) -> &[FixConnection] {
        &self.carriers
    }

    /// Appends the presence to a device's state. States of earlier versions end before it, so the
    /// default is written as nothing.
    pub(crate) fn write(&self, writer: &mut ByteWriter) {
        if *self == Presence::default() {
            return;
        }
        writer.option(self.last_received_ms, ByteWriter::i64);
        writer.option(self.left_ms, ByteWriter::i64);
        writer.bool(self.offline);
        writer.bool(self.inactive);
        writer.u8(self.carriers.len() as u8);
        for carrier in &self.carriers {
            for number in [carrier.node, carrier.boot, carrier.connection] {
                writer.u64(number);
            }
        }
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        if reader.is_empty() {
            return Some(Presence::default());
        }
        let mut presence = Presence {
            last_received_ms: reader.option(ByteReader::time_ms)?,
            left_ms: reader.option(ByteReader::time_ms)?,
            offline: reader.bool()?,
            inactive: reader.bool()?,
            carriers: Vec::new(),
        };
        let carriers = usize::from(reader.u8()?);
        if carriers > CARRIERS_MAX {
            return None;
        }
        for _ in 0..carriers {
            presence.carriers.push(FixConnection {
                node: reader.u64()?,
                boot: reader.u64()?,
                connection: reader.u64()?,
            });
        }
        (presence != Presence::default()).then_some(presence)
    }
}
