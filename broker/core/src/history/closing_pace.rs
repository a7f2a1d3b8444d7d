//! Spreads the closing of a period over minutes, so that a driving fleet keeps the processors.
//!
//! A step calculates the figures of some devices, and waits for their commit. It takes longer on a
//! busy cluster, and the next pause grows with it. If the closing would then be late, the pauses
//! shrink again, and the steps grow.

use std::time::{Duration, Instant};

use meridian_base::runtime;

use crate::shards::Shard;

/// The devices of a shard are closed in about so many steps, unless these are too slow.
const STEPS: usize = 2000;
const STEP_DEVICES_MIN: usize = 8;
const STEP_DELAY_MIN: Duration = Duration::from_millis(50);
/// A pause is so many times as long as the step before it.
const PAUSE_FACTOR: u32 = 3;

/// The pace of one search through the devices of a shard.
pub(super) struct ClosingPace {
    /// The time for all steps and their pauses.
    budget: Duration,
    /// When the last step began.
    step_begun: Option<Instant>,
}

impl ClosingPace {
    pub(super) fn new(period_ms: i64) -> Self {
        ClosingPace {
            budget: Duration::from_millis(period_ms.unsigned_abs()) / 2,
            step_begun: None,
        }
    }

    /// Waits for the next step. Returns how many of `due` devices it may close.
    pub(super) async fn next_step(&mut self, shard: &Shard, due: usize) -> usize {
        let last_step = self.step_begun.take().map(runtime::since);
        if !shard.ticks.are_on() {
            return due;
        }
        let all = shard.replica().map_or(0, |state| state.positions().len());
        let (pause, devices) = self.plan(last_step.unwrap_or_default(), due, all);
        runtime::sleep(pause).await;
        self.step_begun = Some(runtime::now());
        devices
    }

    /// The pause before the next step, and the devices of that step. The shard has `all` devices.
    fn plan(&self, last_step: Duration, due: usize, all: usize) -> (Duration, usize) {
        let for_each_device = self.budget.div_f64(all.max(1) as f64);
        let devices_for_budget = (last_step + STEP_DELAY_MIN).div_duration_f64(for_each_device);
        let devices_min = (all / STEPS)
            .max(STEP_DEVICES_MIN)
            .max(devices_for_budget.ceil() as usize);
        // A small rest would wait for a commit of its own.
        let devices = due / (due / devices_min).max(1);
        let left = (for_each_device.mul_f64(devices as f64)).saturating_sub(last_step);
        let pause = (last_step * PAUSE_FACTOR).min(left).max(STEP_DELAY_MIN);
        (pause, devices)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds in which `all` devices are closed, if each step takes `step_ms`.
    fn closing_s(period_minutes: i64, all: usize, step_ms: u64) -> u64 {
        let pace = ClosingPace::new(period_minutes * 60_000);
        let (step, mut time) = (Duration::from_millis(step_ms), Duration::ZERO);
        for mut due in vec![250; all / 250] {
            while due > 0 {
                let (pause, devices) = pace.plan(step, due, all);
                due -= devices;
                time += pause + step;
            }
        }
        time.as_secs_f64().round() as u64
    }

    #[test]
    fn slow_steps_get_longer_pauses_as_far_as_half_a_period_allows() {
        assert_eq!(closing_s(60, 20_000, 10), 120);
        assert_eq!(closing_s(60, 20_000, 100), 800);
        assert_eq!(closing_s(60, 20_000, 400), 1800);
        assert_eq!(closing_s(15, 20_000, 100), 450);
        assert_eq!(closing_s(60, 1_000_000, 200), 1800);
    }

    #[test]
    fn steps_that_would_take_more_than_half_a_period_get_more_devices() {
        assert_eq!(closing_s(15, 20_000, 2000), 450);
        assert_eq!(closing_s(15, 160_000, 500), 450);
        // No step has more than the 250 devices that are found at once.
        assert_eq!(closing_s(15, 160_000, 950), 640);
    }
}
