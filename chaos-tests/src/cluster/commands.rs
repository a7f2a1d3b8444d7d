//! The command line of the program under test, as an operator uses it.

use std::process::{Command, Stdio};

use super::{Node, TOKEN};

impl Node {
    /// The problems that `meridian cluster status` lists when it asks this node. That the node does
    /// not answer is one, too.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let api = format!("http://{}", self.http);
        match self.run(&["status", "--api", &api, "--token", TOKEN]) {
            Ok(shown) => {
                let problems = shown.lines().filter_map(|line| line.strip_prefix("! "));
                problems.map(str::to_owned).collect()
            }
            Err(problem) => vec![problem],
        }
    }

    /// Runs `meridian cluster found` or `meridian cluster recover` for the node's configuration,
    /// and confirms it.
    ///
    /// # Errors
    /// Returns the message of the command.
    pub fn decide(&self, command: &str) -> Result<String, String> {
        self.run(&[command, "--config", "meridian.toml", "--yes"])
    }

    /// Runs `meridian cluster promote` for the region of this node, although the other one may be
    /// lost.
    ///
    /// # Errors
    /// Returns the message of the command.
    pub fn promote(&self) -> Result<String, String> {
        let api = format!("http://{}", self.http);
        self.run(&["promote", "--accept-loss", "--api", &api, "--token", TOKEN])
    }

    /// Runs `meridian cluster copies` for the node with the number `id`.
    pub(super) fn set_copies(&self, id: usize, role: &str) -> Result<String, String> {
        let (id, api) = (id.to_string(), format!("http://{}", self.http));
        self.run(&["copies", &id, role, "--api", &api, "--token", TOKEN])
    }

    /// Runs a command of `meridian backup`, such as `restore`, for the node's configuration.
    ///
    /// # Errors
    /// Returns the message of the command.
    pub fn backup(&self, command: &str) -> Result<String, String> {
        self.run_in("backup", &[command, "--config", "meridian.toml"])
    }

    fn run(&self, arguments: &[&str]) -> Result<String, String> {
        self.run_in("cluster", arguments)
    }

    fn run_in(&self, group: &str, arguments: &[&str]) -> Result<String, String> {
        let output = Command::new(&self.plan.program)
            .arg(group)
            .args(arguments)
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .output()
            .map_err(|error| format!("{}: {error}", self.plan.program.display()))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            return Ok(text(&output.stdout));
        }
        Err(format!(
            "meridian {group} {}: {}",
            arguments[0],
            text(&output.stderr).trim()
        ))
    }
}
