//! Takes the place of the crate `base2histogram`, with the items that openraft names.
//!
//! openraft always counts its batches in histograms, but only its feature `runtime-stats` can read
//! them, and Meridian has its own metrics. The first real histogram of a process computes the
//! tables of all 16 precisions, which stay in memory and take much of a node's start.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that stays empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates it.
    #[must_use]
    pub fn new() -> Self {
        Histogram(PhantomData)
    }

    /// Discards a value.
    #[inline]
    pub fn record(&mut self, _value: u64) {}

    /// Discards a value that has occurred several times.
    #[inline]
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns the percentiles of no samples.
    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The summary of an empty histogram.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PercentileStats {
    /// Number of values.
    pub samples: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart of empty histograms.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates it.
    #[must_use]
    pub fn new() -> Self {
        AsciiChart
    }

    /// Discards a histogram.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
