//! Runs many seeds on all cores, in search of violations.

use std::any::Any;
use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::Mutex;

use crate::defect::{Defect, Plan};
use crate::layout::Scenario;
use crate::run::{Outcome, run_in};
use crate::sim::Sim;

/// The seeds for each defect. About half of them, or more, find it.
const DEFECT_SEEDS: Range<u64> = 0..40;

/// A failed seed.
#[derive(Debug)]
pub struct Failed {
    /// The seed.
    pub seed: u64,
    /// The violations.
    pub faults: Vec<String>,
    scenario: Scenario,
    plan: Plan,
    event_texts: Vec<String>,
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.event_texts {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {} fails:", self.seed)?;
        for fault in self.faults.iter().take(8) {
            writeln!(f, "- {fault}")?;
        }
        let program = "cargo run --profile test -p meridian-simulation --";
        writeln!(f, "to repeat the run with all its events:")?;
        write!(f, "MERIDIAN_STORY=1 {program}")?;
        match self.scenario {
            Scenario::Full => {}
            Scenario::Light => write!(f, " --light")?,
            Scenario::Homes => write!(f, " --homes")?,
        }
        match self.plan {
            Plan::Ordinary => {}
            Plan::Planted(defect) => write!(f, " --plant {defect:?}")?,
            Plan::Control(defect) => write!(f, " --provoke {defect:?}")?,
        }
        write!(f, " {}..{}", self.seed, self.seed + 1)
    }
}

/// Parses seeds of the form `from..to`.
#[must_use]
pub fn parse_seeds(text: &str) -> Option<Range<u64>> {
    let (from, to) = text.split_once("..")?;
    Some(from.parse().ok()?..to.parse().ok()?)
}

/// Calls `work` for each of `inputs`, in one thread per core. Returns the results in order.
pub fn on_all_cores<I, R: Send>(
    inputs: impl Iterator<Item = I> + Send,
    work: impl Fn(I) -> R + Sync,
) -> Vec<R> {
    let (inputs, results) = (Mutex::new(inputs.enumerate()), Mutex::new(Vec::new()));
    let next = || inputs.lock().next();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((number, input)) = next() {
                    let result = work(input);
                    results.lock().push((number, result));
                }
            });
        }
    });
    let mut results = results.into_inner();
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Runs `seed`.
///
/// # Errors
/// An invariant is violated, or the run panics.
pub fn try_seed(seed: u64, scenario: Scenario, plan: Plan) -> Result<Outcome, Failed> {
    let sim = Sim::new(seed);
    let faults = match catch_unwind(AssertUnwindSafe(|| run_in(&sim, scenario, plan))) {
        Ok(outcome) if outcome.faults.is_empty() => return Ok(outcome),
        Ok(outcome) => outcome.faults,
        Err(panic) => vec![format!("it panics: {}", panic_message(&*panic))],
    };
    Err(Failed {
        seed,
        faults,
        scenario,
        plan,
        event_texts: sim.event_texts(),
    })
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_default()
}

/// Runs seeds until `times` of them have found `defect`. Returns a line for each of these.
///
/// # Errors
/// Too few seeds find the defect, or one of them also fails without it.
pub fn find(scenario: Scenario, defect: Defect, times: usize) -> Result<Vec<String>, String> {
    let planted = |seed| try_seed(seed, scenario, Plan::Planted(defect)).err();
    let mut found = Vec::new();
    for failed in DEFECT_SEEDS.filter_map(planted).take(times) {
        if let Err(control) = try_seed(failed.seed, scenario, Plan::Control(defect)) {
            return Err(format!(
                "without {defect:?}, but with its faults: {control}"
            ));
        }
        let (seed, fault) = (failed.seed, &failed.faults[0]);
        found.push(format!("seed {seed} finds {defect:?}: {fault:.120}"));
    }
    if found.len() < times {
        return Err(format!("too few seeds find {defect:?}: {found:?}"));
    }
    Ok(found)
}
