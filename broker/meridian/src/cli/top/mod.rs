//! `meridian top`: the cluster on one screen, updated every few seconds.
//!
//! `HTTP API, metrics ─► reading ─► frame ─► **screen**`.

mod frame;
mod reading;

use std::io::{IsTerminal as _, Write as _, stdout};
use std::time::{Duration, Instant};

use clap::Args;
use frame::frame;
use reading::Reading;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use super::CommandResult;
use super::api::ApiArgs;

/// Switches to a screen of its own, without a cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
/// Shows the cursor and what was on the terminal before.
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
/// Interval at which the size of the terminal is read.
const SIZE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct TopArgs {
    /// Seconds between two updates
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=60))]
    interval: u64,
    /// Print one frame as text, with the rates of one interval, and end
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn run(args: &TopArgs) -> CommandResult {
    let interval = Duration::from_secs(args.interval);
    if args.api.json {
        print_stdout!("{}", Reading::read_json(&args.api)?);
        return Ok(());
    }
    let mut before = Reading::read(&args.api)?;
    if args.once || !stdout().is_terminal() {
        std::thread::sleep(interval);
        let now = Reading::read(&args.api)?;
        frame(&now, Some(&before))
            .iter()
            .for_each(|line| print_stdout!("{line}"));
        return Ok(());
    }
    let runtime = super::runtime()?;
    let screen = Screen::open(&runtime)?;
    let mut lines = frame(&before, None);
    loop {
        screen.show(&lines, interval)?;
        match Reading::read(&args.api) {
            Ok(now) => {
                lines = frame(&now, Some(&before));
                before = now;
            }
            // The node may be restarting. The last state stays.
            Err(error) => {
                lines = frame(&before, None);
                lines.insert(1, format!("! {}", super::terminal::printable(&error)));
            }
        }
    }
}

/// The terminal while it shows frames. Restored when this is dropped, and before a signal ends the
/// process.
struct Screen;

impl Screen {
    fn open(runtime: &Runtime) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("could not install signal handlers: {error}");
        let _entered = runtime.enter();
        // Installed before the terminal changes, so that no signal leaves it changed.
        let mut interrupted = signal(SignalKind::interrupt()).map_err(failed)?;
        let mut terminated = signal(SignalKind::terminate()).map_err(failed)?;
        runtime.spawn(async move {
            tokio::select! {
                _ = interrupted.recv() => {}
                _ = terminated.recv() => {}
            }
            leave();
        });
        write(ENTER)?;
        Ok(Screen)
    }

    /// Shows the lines for `interval`, and again after a change of the terminal's size.
    fn show(&self, lines: &[String], interval: Duration) -> CommandResult {
        let until = Instant::now() + interval;
        let mut shown = None;
        while Instant::now() < until {
            let size = size();
            if shown != Some(size) {
                write(&drawing(lines, size))?;
                shown = Some(size);
            }
            std::thread::sleep(SIZE_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Without a terminal there is nothing to restore.
        let _closed = write(LEAVE);
    }
}

/// Restores the terminal, and ends the process.
fn leave() {
    // The lock keeps the other thread from drawing once more.
    let mut out = stdout().lock();
    let _closed = out.write_all(LEAVE.as_bytes()).and_then(|()| out.flush());
    std::process::exit(0)
}

fn write(text: &str) -> CommandResult {
    let mut out = stdout().lock();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(|error| format!("could not write to the terminal: {error}"))
}

/// Rows and columns of the terminal.
fn size() -> (usize, usize) {
    let size = rustix::termios::tcgetwinsize(stdout());
    let size = size.map(|size| (usize::from(size.ws_row), usize::from(size.ws_col)));
    // Some terminals do not know their size.
    size.ok()
        .filter(|(rows, columns)| *rows > 0 && *columns > 0)
        .unwrap_or((24, 80))
}

/// The lines as far as the terminal has room for them, with the codes that replace the last frame.
fn drawing(lines: &[String], (rows, columns): (usize, usize)) -> String {
    let fitted = lines.iter().take(rows);
    let fitted = fitted.map(|line| line.chars().take(columns).collect::<String>());
    let fitted: Vec<String> = fitted.collect();
    format!("\x1b[H{}\x1b[K\x1b[J", fitted.join("\x1b[K\r\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_cut_to_the_size_of_the_terminal() {
        let lines = ["nodes", "shards", "sinks"].map(str::to_owned);
        assert_eq!(
            drawing(&lines, (2, 4)),
            "\x1b[Hnode\x1b[K\r\nshar\x1b[K\x1b[J"
        );
    }
}
