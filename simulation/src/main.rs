//! Runs seeds of the simulation, and prints the result of each as soon as it is known.
#![allow(clippy::print_stdout, reason = "the results are its output")]

use std::ops::Range;
use std::process::ExitCode;

use clap::Parser;
use meridian_simulation::defect::{ALL, Defect, LIGHT, Plan};
use meridian_simulation::layout::Scenario;
use meridian_simulation::search::{on_all_cores, parse_seeds, try_seed};
use meridian_simulation::sim::SECOND;

/// Runs a whole cluster in one thread, once for each seed
///
/// With the environment variable MERIDIAN_STORY, a run that fails prints all its events.
#[derive(Parser)]
struct Arguments {
    /// The seeds, such as 0..100
    #[arg(value_parser = seeds)]
    seeds: Range<u64>,
    /// Five nodes with roles that change, instead of full nodes
    #[arg(long)]
    light: bool,
    /// Sessions in the shards of regions, on which the nodes disagree
    #[arg(long, conflicts_with = "light")]
    homes: bool,
    /// Plant this defect, and cause only the faults that provoke it
    #[arg(long, value_name = "DEFECT", value_parser = defect)]
    plant: Option<Defect>,
    /// Cause these faults without the defect
    #[arg(long, value_name = "DEFECT", value_parser = defect, conflicts_with = "plant")]
    provoke: Option<Defect>,
}

fn seeds(text: &str) -> Result<Range<u64>, &'static str> {
    parse_seeds(text).ok_or("write the seeds as from..to, such as 0..100")
}

fn defect(name: &str) -> Result<Defect, String> {
    let mut known = ALL.into_iter().chain(LIGHT);
    let found = known.find(|defect| format!("{defect:?}") == name);
    found.ok_or_else(|| format!("choose one of {ALL:?}, or of {LIGHT:?}"))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let plan = match (arguments.plant, arguments.provoke) {
        (Some(defect), _) => Plan::Planted(defect),
        (None, Some(defect)) => Plan::Control(defect),
        (None, None) => Plan::Ordinary,
    };
    let needs_light = plan.provoked().is_some_and(|defect| !ALL.contains(&defect));
    let scenario = match arguments.light || needs_light {
        true => Scenario::Light,
        false if arguments.homes => Scenario::Homes,
        false => Scenario::Full,
    };
    let passed = on_all_cores(arguments.seeds, |seed| {
        let result = try_seed(seed, scenario, plan);
        match &result {
            Ok(run) => {
                let (steps, took) = (run.steps, run.took / SECOND);
                println!("seed {seed} passes: {steps} steps in {took} s of virtual time");
            }
            Err(failed) => println!("{failed}"),
        }
        result.is_ok()
    });
    let failed = passed.iter().filter(|has_passed| !**has_passed).count();
    println!("{failed} of {} seeds have failed", passed.len());
    ExitCode::from(u8::from(failed > 0))
}
