//! Binary encoding of device states: little-endian, with a length before each text.

use crate::coordinate::Coordinate;
use crate::fix::Fix;
use crate::movement::TimedPoint;

/// Appends values.
#[derive(Debug, Default)]
pub(crate) struct ByteWriter(Vec<u8>);

impl ByteWriter {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        ByteWriter(Vec::with_capacity(bytes))
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }

    pub(crate) fn u8(&mut self, value: u8) {
        self.0.push(value);
    }

    pub(crate) fn bool(&mut self, value: bool) {
        self.u8(u8::from(value));
    }

    pub(crate) fn u32(&mut self, value: u32) {
        self.0.extend(value.to_le_bytes());
    }

    pub(crate) fn u64(&mut self, value: u64) {
        self.0.extend(value.to_le_bytes());
    }

    pub(crate) fn i64(&mut self, value: i64) {
        self.0.extend(value.to_le_bytes());
    }

    pub(crate) fn f64(&mut self, value: f64) {
        self.u64(value.to_bits());
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.u32(bytes.len() as u32);
        self.0.extend(bytes);
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    pub(crate) fn option<T>(&mut self, value: Option<T>, write: impl Fn(&mut Self, T)) {
        self.bool(value.is_some());
        if let Some(value) = value {
            write(self, value);
        }
    }

    pub(crate) fn moment(&mut self, moment: TimedPoint) {
        self.i64(moment.ts_ms);
        self.u32(moment.at.lat_e7() as u32);
        self.u32(moment.at.lon_e7() as u32);
    }

    pub(crate) fn fix(&mut self, fix: &Fix) {
        self.moment(TimedPoint::of(fix));
        for value in [
            fix.speed_mps,
            fix.course_deg,
            fix.accuracy_m,
            fix.alt_m,
            fix.battery_pct,
            fix.odometer_m,
        ] {
            self.option(value, ByteWriter::f64);
        }
        self.option(fix.ignition, ByteWriter::bool);
        self.option(fix.alarm.as_deref(), ByteWriter::text);
        self.option(fix.attrs.as_deref(), ByteWriter::text);
    }
}

/// Reads values from the front; `None` if the bytes contain no such value.
#[derive(Debug)]
pub(crate) struct ByteReader<'a>(&'a [u8]);

impl<'a> ByteReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        ByteReader(bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The bytes that were not read.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.0
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, tail) = self.0.split_first_chunk()?;
        self.0 = tail;
        Some(*head)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn bool(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_le_bytes)
    }

    pub(crate) fn f64(&mut self) -> Option<f64> {
        self.u64().map(f64::from_bits)
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()? as usize;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    /// Reads epoch milliseconds. Refuses negative values, so that the difference of two times
    /// cannot overflow.
    pub(crate) fn time_ms(&mut self) -> Option<i64> {
        self.i64().filter(|time_ms| *time_ms >= 0)
    }

    /// Reads an optional value. The outer `None` means malformed bytes.
    pub(crate) fn option<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.bool()? {
            read(self).map(Some)
        } else {
            Some(None)
        }
    }

    pub(crate) fn moment(&mut self) -> Option<TimedPoint> {
        let ts_ms = self.time_ms()?;
        let (lat_e7, lon_e7) = (self.u32()? as i32, self.u32()? as i32);
        Some(TimedPoint {
            ts_ms,
            at: Coordinate::from_e7(lat_e7, lon_e7)?,
        })
    }

    pub(crate) fn fix(&mut self) -> Option<Fix> {
        let TimedPoint { ts_ms, at } = self.moment()?;
        let mut fix = Fix::new(ts_ms, at);
        let numbers = [
            &mut fix.speed_mps,
            &mut fix.course_deg,
            &mut fix.accuracy_m,
            &mut fix.alt_m,
            &mut fix.battery_pct,
            &mut fix.odometer_m,
        ];
        for number in numbers {
            *number = self.option(ByteReader::f64)?;
        }
        fix.ignition = self.option(ByteReader::bool)?;
        fix.alarm = self.option(ByteReader::text)?.map(str::to_owned);
        fix.attrs = self.option(ByteReader::text)?.map(str::to_owned);
        Some(fix)
    }
}
