//! Waits for a change that the cluster makes step by step, and prints the steps.

use std::time::{Duration, Instant};

use meridian_config::units;

use super::CommandResult;
use super::api::ApiArgs;
use super::terminal::printable;

/// How long to wait for a change that the cluster makes step by step.
#[derive(Debug, clap::Args)]
pub(super) struct Wait {
    /// How long to wait for completion (0: return at once). The operation continues in the
    /// background
    #[arg(long, default_value = "5m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
}

fn duration(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    units::duration(text)
}

impl Wait {
    /// Polls until `missing` returns nothing, and prints what it returns meanwhile, and `done` at
    /// the end.
    pub(super) fn until(
        &self,
        api: &ApiArgs,
        done: &str,
        missing: impl Fn(&ApiArgs) -> Result<Option<String>, String>,
    ) -> CommandResult {
        let begun = Instant::now();
        let mut reported = String::new();
        loop {
            let Some(progress) = missing(api)? else {
                print_stdout!("{}", printable(done));
                return Ok(());
            };
            if begun.elapsed() >= self.wait {
                if self.wait.is_zero() {
                    print_stdout!("{}; the operation continues", printable(&progress));
                    return Ok(());
                }
                return Err(format!(
                    "not finished after {} s: {progress}; the operation continues",
                    self.wait.as_secs()
                ));
            }
            if progress != reported {
                print_stdout!("{}", printable(&progress));
                reported = progress;
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }
}
