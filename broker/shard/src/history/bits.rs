//! Columns of numbers and texts in few bits.
//!
//! `block ─► **columns** ─► bytes`. A column of whole numbers has its first value, and then the
//! other values, their differences or the differences of those, in a Rice code. Equal columns give
//! equal bytes on all replicas and in all releases, which a compression library does not promise.

/// A number whose quotient reaches this is written with its length instead.
const QUOTIENT_MAX: u64 = 12;
/// Most decimal digits of a fraction that is stored as a whole number.
const DIGITS_MAX: u32 = 9;
/// In the place of the digits: the fractions are stored as their bits.
const AS_BITS: u32 = 15;

#[derive(Default)]
pub(super) struct BitWriter {
    bytes: Vec<u8>,
    pending: u128,
    pending_bits: u32,
}

impl BitWriter {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        BitWriter {
            bytes: Vec::with_capacity(bytes),
            ..Default::default()
        }
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.append(&[]);
        self.bytes
    }

    /// Completes the byte that is begun, and returns the number of all bytes.
    pub(super) fn whole_bytes(&mut self) -> usize {
        self.append(&[]);
        self.bytes.len()
    }

    /// Completes the byte that is begun, and writes whole ones behind it.
    fn append(&mut self, bytes: &[u8]) {
        if self.pending_bits > 0 {
            let begun = self.pending_bits.div_ceil(8) as usize;
            self.bytes
                .extend_from_slice(&self.pending.to_le_bytes()[..begun]);
            (self.pending, self.pending_bits) = (0, 0);
        }
        self.bytes.extend_from_slice(bytes);
    }

    fn bits(&mut self, value: u64, count: u32) {
        self.pending |= (u128::from(value) & ((1 << count) - 1)) << self.pending_bits;
        self.pending_bits += count;
        if self.pending_bits >= u64::BITS {
            self.bytes
                .extend_from_slice(&(self.pending as u64).to_le_bytes());
            self.pending >>= u64::BITS;
            self.pending_bits -= u64::BITS;
        }
    }

    /// Writes bytes after their number.
    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.append(bytes);
    }

    /// Writes which of up to 64 values are not 0, and then those.
    pub(super) fn sparse(&mut self, values: &[i64]) {
        let mut present = 0;
        for value in values.iter().rev() {
            present = present << 1 | u64::from(*value != 0);
        }
        self.number(present);
        while present != 0 {
            self.number(zigzag(values[present.trailing_zeros() as usize]));
            present &= present - 1;
        }
    }

    /// Writes a number after its length.
    pub(super) fn number(&mut self, value: u64) {
        let length = u64::BITS - value.leading_zeros();
        self.bits(length.into(), 7);
        self.bits(value, length);
    }

    pub(super) fn integers(&mut self, mut values: Vec<i64>) {
        let has_values = values.iter().any(|value| *value != 0);
        self.bits(has_values.into(), 1);
        if !has_values {
            return;
        }
        let divides = |factor: &&i64| values.iter().all(|value| value % **factor == 0);
        let zeros = [10, 100, 1000].iter().take_while(divides).count() as u32;
        if zeros > 0 {
            let factor = 10_i64.pow(zeros);
            values.iter_mut().for_each(|value| *value /= factor);
        }
        self.bits(zeros.into(), 2);
        self.number(zigzag(values[0]));
        if values.len() == 1 {
            return;
        }
        let is_constant = values.iter().all(|value| *value == values[0]);
        self.bits(is_constant.into(), 1);
        if !is_constant {
            self.rest(values);
        }
    }

    /// Writes all values but the first, after as many subtractions as make them shortest.
    fn rest(&mut self, mut values: Vec<i64>) {
        let mut best = (usize::MAX, 0, 0, Vec::new());
        for order in 0..3 {
            for at in (order.max(1)..values.len()).rev().filter(|_| order > 0) {
                values[at] = values[at].wrapping_sub(values[at - 1]);
            }
            let rest: Vec<u64> = values[1..].iter().copied().map(zigzag).collect();
            let (length, shift) = shortest_code(&rest);
            if length < best.0 {
                best = (length, order, shift, rest);
            }
        }
        let (_, order, shift, rest) = best;
        self.bits(order as u64, 2);
        self.bits(shift.into(), 6);
        for value in rest {
            let quotient = (value >> shift).min(QUOTIENT_MAX);
            if quotient == QUOTIENT_MAX {
                self.bits(u64::MAX, quotient as u32);
                self.number(value);
            } else {
                self.bits((1 << quotient) - 1, quotient as u32 + 1);
                self.bits(value, shift);
            }
        }
    }

    /// Writes fractions without a loss. Those with few decimal digits become whole numbers.
    pub(super) fn fractions(&mut self, values: &[Option<f64>]) {
        if values.iter().all(Option::is_none) {
            return self.integers(Vec::new());
        }
        self.integers(values.iter().map(|value| value.is_some().into()).collect());
        let values: Vec<f64> = values.iter().flatten().copied().collect();
        let fits = |digits: &u32| {
            let back = |value: f64| from_whole(to_whole(value, *digits), *digits);
            (values.iter()).all(|value| back(*value).to_bits() == value.to_bits())
        };
        let digits = (0..=DIGITS_MAX).find(fits).unwrap_or(AS_BITS);
        self.bits(digits.into(), 4);
        self.integers(
            values
                .iter()
                .map(|value| to_whole(*value, digits))
                .collect(),
        );
    }

    /// Writes each different text once.
    pub(super) fn texts<'a>(&mut self, values: impl Iterator<Item = Option<&'a str>>) {
        let mut known: Vec<&str> = Vec::new();
        let number_of = |value: Option<&'a str>| {
            let Some(text) = value else { return 0 };
            let at = known.iter().position(|known| *known == text);
            let at = at.unwrap_or_else(|| {
                known.push(text);
                known.len() - 1
            });
            at as i64 + 1
        };
        let numbers = values.map(number_of).collect();
        self.integers(numbers);
        known.iter().for_each(|text| self.number(text.len() as u64));
        // Whole bytes, so that the store's compression finds them in other blocks.
        known.iter().for_each(|text| self.append(text.as_bytes()));
    }
}

/// Reads what [`BitWriter`] has written. Each function returns `None` for other bytes.
pub(super) struct BitReader<'a> {
    bytes: &'a [u8],
    /// Number of the bits that are read.
    at: usize,
}

impl<'a> BitReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        BitReader { bytes, at: 0 }
    }

    /// The bytes after the last one that was begun.
    pub(super) fn finish(self) -> &'a [u8] {
        &self.bytes[self.at.div_ceil(8)..]
    }

    /// Whether the last byte is begun.
    pub(super) fn is_empty(&self) -> bool {
        self.at.div_ceil(8) == self.bytes.len()
    }

    /// The next 121 bits or more, with zeros behind the end.
    fn peek(&self) -> u128 {
        let rest = &self.bytes[self.at / 8..];
        let next = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut filled = [0; 16];
            filled[..rest.len()].copy_from_slice(rest);
            filled
        });
        u128::from_le_bytes(next) >> (self.at % 8)
    }

    /// Goes on by `skipped` and `count` bits. Returns the latter ones of `next`, which was peeked.
    fn take(&mut self, next: u128, skipped: u32, count: u32) -> Option<u64> {
        let end = self.at + (skipped + count) as usize;
        if end > self.bytes.len() * 8 {
            return None;
        }
        self.at = end;
        Some(((next >> skipped) & ((1 << count) - 1)) as u64)
    }

    fn bits(&mut self, count: u32) -> Option<u64> {
        self.take(self.peek(), 0, count)
    }

    pub(super) fn number(&mut self) -> Option<u64> {
        let next = self.peek();
        match next as u32 & 0x7f {
            length @ ..=64 => self.take(next, 7, length),
            _ => None,
        }
    }

    /// Whole bytes, after the one that is begun.
    fn whole(&mut self, count: u64) -> Option<&'a [u8]> {
        let first = self.at.div_ceil(8);
        let bytes = self.bytes[first..].get(..usize::try_from(count).ok()?)?;
        self.at = (first + bytes.len()) * 8;
        Some(bytes)
    }

    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        let count = self.number()?;
        self.whole(count)
    }

    pub(super) fn sparse<const N: usize>(&mut self) -> Option<[i64; N]> {
        let (mut present, mut values) = (self.number()?, [0; N]);
        while present != 0 {
            *values.get_mut(present.trailing_zeros() as usize)? = unzigzag(self.number()?);
            present &= present - 1;
        }
        Some(values)
    }

    pub(super) fn integers(&mut self, count: usize) -> Option<Vec<i64>> {
        if self.bits(1)? == 0 {
            return Some(vec![0; count]);
        }
        let factor = 10_i64.pow(self.bits(2)? as u32);
        let mut values = vec![unzigzag(self.number()?); count];
        if count > 1 && self.bits(1)? == 0 {
            let (order, shift) = (self.bits(2)? as usize, self.bits(6)? as u32);
            for value in &mut values[1..] {
                *value = unzigzag(self.rice(shift)?);
            }
            for first in (1..=order).rev() {
                for at in first..count {
                    values[at] = values[at].wrapping_add(values[at - 1]);
                }
            }
        }
        values
            .iter_mut()
            .for_each(|value| *value = value.wrapping_mul(factor));
        Some(values)
    }

    fn rice(&mut self, shift: u32) -> Option<u64> {
        let next = self.peek();
        let quotient = next.trailing_ones();
        if u64::from(quotient) < QUOTIENT_MAX {
            return Some(u64::from(quotient) << shift | self.take(next, quotient + 1, shift)?);
        }
        self.take(next, QUOTIENT_MAX as u32, 0)?;
        self.number()
    }

    pub(super) fn fractions(&mut self, count: usize) -> Option<Vec<Option<f64>>> {
        let present = self.integers(count)?;
        let present_count = present
            .iter()
            .filter(|is_present| **is_present != 0)
            .count();
        if present_count == 0 {
            return Some(vec![None; count]);
        }
        let digits = self.bits(4)? as u32;
        let mut values = self.integers(present_count)?.into_iter();
        let value = |is_present| (is_present != 0).then(|| values.next()).flatten();
        let values = present.into_iter().map(value);
        Some(
            values
                .map(|value| Some(from_whole(value?, digits)))
                .collect(),
        )
    }

    pub(super) fn texts(&mut self, count: usize) -> Option<Vec<Option<std::sync::Arc<str>>>> {
        let numbers = self.integers(count)?;
        let known_count = numbers.iter().copied().max().unwrap_or(0);
        let lengths: Vec<u64> = (0..known_count)
            .map(|_| self.number())
            .collect::<Option<_>>()?;
        let mut known = vec![None];
        for length in lengths {
            known.push(Some(std::str::from_utf8(self.whole(length)?).ok()?.into()));
        }
        let text = |number| known.get(usize::try_from(number).ok()?).cloned();
        numbers.into_iter().map(text).collect()
    }
}

/// The length in bits of the shortest Rice code near the usual size of `values`, and its shift.
fn shortest_code(values: &[u64]) -> (usize, u32) {
    let width = |value: &u64| u64::BITS - value.leading_zeros();
    let usual = values.iter().map(width).sum::<u32>() / values.len() as u32;
    let length = |shift: u32| {
        let of = |value: &u64| match value >> shift {
            quotient @ ..QUOTIENT_MAX => quotient as u32 + 1 + shift,
            _ => QUOTIENT_MAX as u32 + 7 + width(value),
        };
        (values.iter().map(of).sum::<u32>() as usize, shift)
    };
    // With many zeros among long numbers, no shift is best.
    let shifts = [usual.saturating_sub(1), usual.min(60), (usual + 1).min(60)];
    shifts.into_iter().map(length).fold(length(0), Ord::min)
}

/// A fraction with so many decimal digits, without its point.
pub(super) fn to_whole(value: f64, digits: u32) -> i64 {
    match digits {
        AS_BITS => value.to_bits().cast_signed(),
        _ => (value * 10_u64.pow(digits) as f64).round() as i64,
    }
}

pub(super) fn from_whole(value: i64, digits: u32) -> f64 {
    match digits {
        AS_BITS => f64::from_bits(value.cast_unsigned()),
        _ => value as f64 / 10_u64.pow(digits) as f64,
    }
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn integer() -> impl Strategy<Value = i64> {
        prop_oneof![
            Just(0),
            -9_i64..9,
            (-99_i64..99).prop_map(|n| n * 1000),
            any::<i64>()
        ]
    }

    fn fraction() -> impl Strategy<Value = Option<f64>> {
        let decimal = (-9999..9999).prop_map(|n| f64::from(n) / 100.0);
        prop::option::of(prop_oneof![9 => decimal, 1 => any::<u64>().prop_map(f64::from_bits)])
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn columns_are_read_back_bit_for_bit(
            integers in prop::collection::vec(integer(), 0..40),
            fractions in prop::collection::vec(fraction(), 0..9),
            texts in prop::collection::vec(prop::option::of("[aä]{0,2}"), 0..9),
        ) {
            let mut writer = BitWriter::default();
            writer.integers(integers.clone());
            writer.fractions(&fractions);
            writer.texts(texts.iter().map(Option::as_deref));
            let bytes = writer.finish();
            let mut reader = BitReader::new(&bytes);
            prop_assert_eq!(reader.integers(integers.len()), Some(integers));
            let bits = |values: &[Option<f64>]| -> Vec<_> {
                values.iter().map(|value| value.map(f64::to_bits)).collect()
            };
            prop_assert_eq!(bits(&reader.fractions(fractions.len()).unwrap()), bits(&fractions));
            let read = reader.texts(texts.len()).unwrap();
            prop_assert!(read.iter().map(Option::as_deref).eq(texts.iter().map(Option::as_deref)));
            prop_assert!(reader.finish().is_empty());
        }
    }
}
