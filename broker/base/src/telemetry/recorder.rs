//! Keeps the values of the metrics, and writes them in the text format of Prometheus.
//!
//! `metrics::counter! ─► **recorder** ─► /metrics`. A sample of a histogram goes into its bucket at
//! once, so the memory does not depend on how often the metrics are requested. The crate
//! `metrics-exporter-prometheus` keeps each sample, and would add twelve crates to the build.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{
    Counter, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use parking_lot::RwLock;

/// Upper bounds of the histograms' buckets, seconds: from a flush to a fast disk to an answer that
/// comes too late for any caller.
const BUCKETS_S: [f64; 15] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0,
    30.0,
];

/// See the module. Clones share their metrics.
#[derive(Clone, Default)]
pub struct MetricsRecorder(Arc<RwLock<AllSeries>>);

type SeriesMap<T> = foldhash::HashMap<Key, Arc<T>>;

#[derive(Default)]
struct AllSeries {
    help: foldhash::HashMap<KeyName, SharedString>,
    counters: SeriesMap<AtomicU64>,
    /// The bits of an `f64`.
    gauges: SeriesMap<AtomicU64>,
    histograms: SeriesMap<HistogramBuckets>,
}

#[derive(Default)]
struct HistogramBuckets {
    /// The samples above the previous bound, for each bound and for infinity.
    counts: [AtomicU64; BUCKETS_S.len() + 1],
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl HistogramFn for HistogramBuckets {
    fn record(&self, value: f64) {
        let bucket = BUCKETS_S.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        GaugeFn::increment(&self.sum, value);
    }
}

impl MetricsRecorder {
    /// All series with their current values, by name.
    #[must_use]
    pub fn render(&self) -> String {
        let series = self.0.read();
        let mut lines = LinesByName::default();
        for (key, count) in &series.counters {
            lines
                .of(key, "counter")
                .push(line(key, "", None, &load(count)));
        }
        for (key, bits) in &series.gauges {
            lines
                .of(key, "gauge")
                .push(line(key, "", None, &Float::load(bits)));
        }
        for (key, buckets) in &series.histograms {
            lines
                .of(key, "histogram")
                .push(histogram_lines(key, buckets));
        }
        let mut text = String::new();
        for ((name, kind), mut lines) in lines.0 {
            if let Some(help) = series.help.get(name) {
                text += &format!("# HELP {name} {}\n", escaped(help, false));
            }
            lines.sort_unstable();
            text += &format!("# TYPE {name} {kind}\n{}\n", lines.concat());
        }
        text
    }

    /// Finds the series of `key` in the map that `of` and `of_mut` return, or adds it.
    fn series<T: Default>(
        &self,
        key: &Key,
        of: fn(&AllSeries) -> &SeriesMap<T>,
        of_mut: fn(&mut AllSeries) -> &mut SeriesMap<T>,
    ) -> Arc<T> {
        let known = of(&self.0.read()).get(key).cloned();
        known.unwrap_or_else(|| {
            Arc::clone(of_mut(&mut self.0.write()).entry(key.clone()).or_default())
        })
    }
}

impl Recorder for MetricsRecorder {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.0.write().help.insert(name, help);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.0.write().help.insert(name, help);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.0.write().help.insert(name, help);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from(self.series(key, |all| &all.counters, |all| &mut all.counters))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from(self.series(key, |all| &all.gauges, |all| &mut all.gauges))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from(self.series(key, |all| &all.histograms, |all| &mut all.histograms))
    }
}

/// The text of each series, by the name and the type of its metric.
#[derive(Default)]
struct LinesByName<'a>(BTreeMap<(&'a str, &'static str), Vec<String>>);

impl<'a> LinesByName<'a> {
    fn of(&mut self, key: &'a Key, kind: &'static str) -> &mut Vec<String> {
        self.0.entry((key.name(), kind)).or_default()
    }
}

fn load(value: &AtomicU64) -> u64 {
    value.load(Ordering::Relaxed)
}

/// A number as Prometheus writes it.
struct Float(f64);

impl Float {
    fn load(bits: &AtomicU64) -> Self {
        Float(f64::from_bits(load(bits)))
    }
}

impl Display for Float {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            f64::INFINITY => f.write_str("+Inf"),
            f64::NEG_INFINITY => f.write_str("-Inf"),
            number => number.fmt(f),
        }
    }
}

fn histogram_lines(key: &Key, buckets: &HistogramBuckets) -> String {
    let (mut text, mut total) = (String::new(), 0);
    for (bound, count) in BUCKETS_S
        .into_iter()
        .chain([f64::INFINITY])
        .zip(&buckets.counts)
    {
        total += load(count);
        text += &line(key, "_bucket", Some(&Float(bound).to_string()), &total);
    }
    text + &line(key, "_sum", None, &Float::load(&buckets.sum)) + &line(key, "_count", None, &total)
}

/// `bound` is that of a bucket.
fn line(key: &Key, suffix: &str, bound: Option<&str>, value: &dyn Display) -> String {
    let labels = key.labels().map(|label| (label.key(), label.value()));
    let mut text = format!("{}{suffix}", key.name());
    let mut separator = '{';
    for (name, value) in labels.chain(bound.map(|bound| ("le", bound))) {
        write!(text, "{separator}{name}=\"{}\"", escaped(value, true))
            .expect("a string takes all text");
        separator = ',';
    }
    let end = if separator == ',' { "}" } else { "" };
    format!("{text}{end} {value}\n")
}

fn escaped(text: &str, is_quoted: bool) -> String {
    let text = text.replace('\\', r"\\").replace('\n', r"\n");
    if is_quoted {
        text.replace('"', "\\\"")
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use metrics::{counter, describe_counter, describe_histogram, gauge, histogram};

    use super::*;

    // No literals in the macros: each of those must be a metric of the product.
    const GAUGE: &str = "a";
    const COUNTER: &str = "b_total";
    const OTHER_GAUGE: &str = "c";
    const HISTOGRAM: &str = "d_seconds";

    fn rendered(measure: impl FnOnce()) -> String {
        let recorder = MetricsRecorder::default();
        metrics::with_local_recorder(&recorder, measure);
        recorder.render()
    }

    #[test]
    fn the_series_of_a_metric_stand_together_below_its_help_text() {
        let text = rendered(|| {
            describe_counter!(COUNTER, "A \"b\\\".");
            describe_histogram!(HISTOGRAM, "Has no series.");
            counter!(COUNTER, "kind" => "y", "shard" => "s").increment(1);
            gauge!(OTHER_GAUGE).set(f64::INFINITY);
            gauge!(GAUGE).set(-0.5);
            counter!(COUNTER, "kind" => "x", "shard" => "s").absolute(7);
            counter!(COUNTER, "shard" => "s", "kind" => "y").increment(2);
        });
        let expected = r#"# TYPE a gauge
a -0.5

# HELP b_total A "b\\".
# TYPE b_total counter
b_total{kind="x",shard="s"} 7
b_total{kind="y",shard="s"} 3

# TYPE c gauge
c +Inf

"#;
        assert_eq!(text, expected);
    }

    #[test]
    fn a_client_id_cannot_end_its_label() {
        let text = rendered(|| gauge!(GAUGE, "consumer" => "\\\"} 1\nb\\").set(2));
        assert_eq!(text.lines().nth(1), Some(r#"a{consumer="\\\"} 1\nb\\"} 2"#));
    }

    #[test]
    fn a_bucket_counts_all_samples_up_to_and_including_its_bound() {
        let text = rendered(|| {
            for sample in [0.0, 0.25, 0.375, 64.0] {
                histogram!(HISTOGRAM, "shard" => "s").record(sample);
            }
        });
        for expected in [
            "# TYPE d_seconds histogram",
            r#"d_seconds_bucket{shard="s",le="0.0001"} 1"#,
            r#"d_seconds_bucket{shard="s",le="0.1"} 1"#,
            r#"d_seconds_bucket{shard="s",le="0.25"} 2"#,
            r#"d_seconds_bucket{shard="s",le="30"} 3"#,
            r#"d_seconds_bucket{shard="s",le="+Inf"} 4"#,
            r#"d_seconds_sum{shard="s"} 64.625"#,
            r#"d_seconds_count{shard="s"} 4"#,
        ] {
            assert!(
                text.lines().any(|line| line == expected),
                "{expected}: {text}"
            );
        }
    }
}
