//! Average rates per minute over the last minutes, computed like mosquitto's.

use std::time::Duration;

/// The spans that averages are taken over, minutes.
pub(super) const SPANS_MIN: [u32; 3] = [1, 5, 15];

/// The averages of one count.
#[derive(Debug, Default)]
pub(super) struct Load {
    total: u64,
    /// By span.
    per_minute: [f64; SPANS_MIN.len()],
}

impl Load {
    /// Updates the averages: the count has reached `total`, `elapsed` after the last call. Returns
    /// the rate per minute by span, in which recent counts weigh more.
    pub(super) fn update(&mut self, total: u64, elapsed: Duration) -> [f64; SPANS_MIN.len()] {
        let minutes = elapsed.as_secs_f64() / 60.0;
        if minutes > 0.0 {
            let now = total.saturating_sub(self.total) as f64 / minutes;
            for (average, span) in self.per_minute.iter_mut().zip(SPANS_MIN) {
                let weight = (-minutes / f64::from(span)).exp();
                *average = now + weight * (*average - now);
            }
            self.total = total;
        }
        self.per_minute
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_average_comes_near_a_steady_rate_the_sooner_the_shorter_its_span() {
        let mut load = Load::default();
        assert_eq!(load.update(0, Duration::ZERO), [0.0; 3]);
        let averages = |load: &mut Load, from: u64| {
            (from..from + 12).fold([0.0; 3], |_, round| {
                load.update(100 * (round + 1), Duration::from_secs(10))
            })
        };
        let [one, five, fifteen] = averages(&mut load, 0);
        assert!(
            600.0 > one && one > 500.0 && one > five && five > fifteen,
            "{one}"
        );
        let later = averages(&mut load, 12);
        assert!(later[0] > 580.0 && later[2] > fifteen);
        let idle = load.update(2400, Duration::from_secs(600));
        assert!(idle[0] < 0.1 && idle[2] > 10.0, "{idle:?}");
    }
}
