//! Measures the CPU time of a log entry at three paces, and prints a Markdown table.
//!
//! The speed of a virtual machine drifts. So the measured ways take short turns, and differences
//! are taken within a round of turns.

mod groups;
mod memory;

use std::time::{Duration, Instant};
use std::{array, thread};

use rustix::time::{ClockId, clock_gettime};

/// An odd number, so that one round is the median.
const ROUNDS: usize = 11;

struct Pace {
    name: &'static str,
    interval: Option<Duration>,
    entries_per_turn: u32,
}

const PACES: [Pace; 3] = [
    Pace {
        name: "without pause",
        interval: None,
        entries_per_turn: 10_000,
    },
    Pace {
        name: "1,000/s",
        interval: Some(Duration::from_millis(1)),
        entries_per_turn: 200,
    },
    Pace {
        name: "100/s",
        interval: Some(Duration::from_millis(10)),
        entries_per_turn: 45,
    },
];

/// CPU time for one entry in µs, each with its sleep.
struct Round {
    sleep: f64,
    engine: f64,
    tasks: f64,
}

type Figure = fn(&Round) -> f64;

const ROWS: [(&str, Figure); 6] = [
    ("sleep and wake, no entry", |round| round.sleep),
    ("engine alone, with the sleep", |round| round.engine),
    ("with tasks, with the sleep", |round| round.tasks),
    ("**engine alone**", |round| round.engine - round.sleep),
    ("**with tasks**", |round| round.tasks - round.sleep),
    ("**difference**", |round| round.tasks - round.engine),
];

/// User and system time of this process.
fn cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

/// CPU time in µs for one call of `write` and the sleep before it.
fn turn(pace: &Pace, write: &mut impl FnMut()) -> f64 {
    let before = cpu_us();
    let mut due = Instant::now();
    for _ in 0..pace.entries_per_turn {
        if let Some(interval) = pace.interval {
            let now = Instant::now();
            due += interval;
            // Entries that caught up after a stall would find warm caches.
            if due <= now {
                due = now + interval;
            }
            thread::sleep(due - now);
        }
        write();
    }
    (cpu_us() - before) / f64::from(pace.entries_per_turn)
}

/// The median of the rounds, and their lower and upper quartiles.
fn cell(rounds: &[Round; ROUNDS], figure: Figure) -> String {
    let mut values = rounds.each_ref().map(figure);
    values.sort_by(f64::total_cmp);
    let [low, median, high] = [1, 2, 3].map(|quarters| values[ROUNDS * quarters / 4]);
    format!("{median:.1} ({low:.1} to {high:.1})")
}

fn main() {
    let (mut engine, mut tasks) = (groups::without_tasks(), groups::with_tasks());
    let columns: [[Round; ROUNDS]; 3] = PACES.each_ref().map(|pace| {
        array::from_fn(|_| Round {
            sleep: turn(pace, &mut || ()),
            engine: turn(pace, &mut engine),
            tasks: turn(pace, &mut tasks),
        })
    });
    let names = PACES.map(|pace| pace.name).join(" | ");
    println!("| µs of CPU for an entry: median (quartiles) | {names} |");
    println!("| --- |{}", " ---: |".repeat(PACES.len()));
    for (name, figure) in ROWS {
        let cells = columns.each_ref().map(|rounds| cell(rounds, figure));
        println!("| {name} | {} |", cells.join(" | "));
    }
}
