//! `meridian backup give-up`.

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use crate::cli::CommandResult;
use crate::cli::api::ApiArgs;
use crate::cli::recovery::confirm;
use crate::cli::terminal::{counted, printable};

const PATH: &str = "/api/v1/backup/give-up";

#[derive(Debug, Args)]
pub(in crate::cli) struct GiveUpArgs {
    /// The shard, as `backup verify` names it
    shard: String,
    /// The day in UTC, such as 2026-01-02
    day: String,
    /// Do not ask for a confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    api: ApiArgs,
}

/// The answer of [`PATH`].
#[derive(Default, Deserialize)]
struct LostObjectsAnswer {
    objects: Vec<String>,
    devices: u64,
    cursor: Option<String>,
}

impl LostObjectsAnswer {
    fn in_words(&self) -> String {
        let objects = counted(self.objects.len() as u64, "object");
        format!(
            "{objects} with positions of {}",
            counted(self.devices, "device")
        )
    }
}

impl GiveUpArgs {
    /// Has the cluster read all objects of the day.
    fn ask(&self, is_dry_run: bool) -> Result<LostObjectsAnswer, String> {
        let mut all = LostObjectsAnswer::default();
        loop {
            let body = json!({
                "shard": self.shard, "day": self.day, "cursor": all.cursor, "dry_run": is_dry_run,
            });
            let some = LostObjectsAnswer::deserialize(self.api.exchange("POST", PATH, &body)?);
            let some =
                some.map_err(|error| format!("cannot read the answer of {PATH}: {error}"))?;
            all.objects.extend(some.objects);
            all.devices += some.devices;
            all.cursor = some.cursor;
            if all.cursor.is_none() {
                return Ok(all);
            }
        }
    }
}

pub(super) fn run(args: &GiveUpArgs) -> CommandResult {
    let mut lost = args.ask(!args.yes)?;
    if !args.yes && !lost.objects.is_empty() {
        for path in &lost.objects {
            print_stdout!("history/{}", printable(path));
        }
        print_stdout!(
            "{} cannot be read, and will be given up for good.\n\
             A wrong backup.path or backup.key_file looks the same: check these first.",
            lost.in_words()
        );
        confirm("give up")?;
        lost = args.ask(false)?;
    }
    if args.api.json {
        print_stdout!(
            "{}",
            json!({ "objects": lost.objects, "devices": lost.devices })
        );
    } else if lost.objects.is_empty() {
        print_stdout!("Nothing was given up: all objects of that day can be read.");
    } else {
        print_stdout!(
            "Gave up {}. Alerts and figures of that day stay.\n\
             Earlier backups still refer to the lost data: run `meridian backup create`.",
            lost.in_words()
        );
    }
    Ok(())
}
