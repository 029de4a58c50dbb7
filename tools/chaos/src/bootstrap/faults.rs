//! Faults that the user's shell commands inject and undo.
//!
//! **Invariant**: once the command for a fault was started, the command that undoes it is run too, whatever fails.

use std::io::{Read as _, Seek as _};
use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use highwater_env::{Entropy, SeededEntropy};
use highwater_testkit::History;
use highwater_testkit::workloads::sleep_unless_stopped;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::unless_set;

/// The place of a node's name in a command.
pub const NODE: &str = "{node}";
/// The timeout of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// The time that the command for a fault still gets once the faults are to stop.
const STOP_GRACE: Duration = Duration::from_secs(3);

/// The commands, each with the one that undoes it.
#[derive(Debug, Clone)]
pub struct FaultCommands {
    pub nodes: Vec<String>,
    pub kill: Option<(String, String)>,
    pub pause: Option<(String, String)>,
    pub down_at_once: usize,
}

/// A command for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Action {
    /// Such as `kill broker-1`.
    name: String,
    command: String,
}

/// After a quiet time, faults hit some nodes simultaneously, and last for a while.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Episode {
    quiet: Duration,
    lasts: Duration,
    /// Each fault with the action that undoes it.
    faults: Vec<[Action; 2]>,
}

impl FaultCommands {
    /// Draws the next episode. Its faults are either shorter than a broker's session, or so long that leaders change.
    fn draw(&self, random: &dyn Entropy) -> Episode {
        let kinds = [(["kill", "start"], &self.kill), (["pause", "resume"], &self.pause)];
        let kinds: Vec<_> = kinds.into_iter().filter_map(|(names, pair)| Some((names, pair.as_ref()?))).collect();
        let below = |bound: usize| random.below(bound as u64) as usize;
        let mut nodes = self.nodes.clone();
        let faults = (0..nodes.len().min(1 + below(self.down_at_once))).map(|_| {
            let node = nodes.remove(below(nodes.len()));
            let ([fault, undo], (fault_command, undo_command)) = kinds[below(kinds.len())];
            [(fault, fault_command), (undo, undo_command)]
                .map(|(verb, command)| Action { name: format!("{verb} {node}"), command: command.replace(NODE, &node) })
        });
        let faults = faults.collect();
        let lasts_ms = if random.below(2) == 0 { 200 + random.below(3_000) } else { 5_000 + random.below(10_000) };
        let quiet = Duration::from_millis(1_000 + random.below(4_000));
        Episode { quiet, lasts: Duration::from_millis(lasts_ms), faults }
    }

    /// Injects the faults of `seed` for `length`, or until told to stop. No fault is left when it returns, unless the
    /// error says so. `hurrying` kills a running command for a fault immediately.
    pub async fn inject(
        &self,
        seed: u64,
        length: Duration,
        history: &History,
        mut stopping: watch::Receiver<bool>,
        hurrying: &watch::Receiver<bool>,
    ) -> Result<(), String> {
        let random = SeededEntropy::new(seed);
        let end = Instant::now() + length;
        let left = || end.saturating_duration_since(Instant::now());
        loop {
            let Episode { quiet, lasts, faults } = self.draw(&random);
            if !sleep_unless_stopped(&mut stopping, quiet.min(left())).await || left().is_zero() {
                return Ok(());
            }
            let injected =
                join_all(faults.iter().map(|[fault, _]| fault.run(history, interrupted(&stopping, hurrying)))).await;
            if injected.iter().all(Result::is_ok) {
                sleep_unless_stopped(&mut stopping, lasts.min(left())).await;
            }
            let undone = join_all(faults.iter().map(|[_, undo]| undo.run(history, std::future::pending()))).await;
            let not_undone =
                undone.into_iter().filter_map(Result::err).map(|why| format!("{why}; the node may be down"));
            let errors: Vec<String> = injected.into_iter().filter_map(Result::err).chain(not_undone).collect();
            if !errors.is_empty() {
                return Err(errors.join("\n"));
            }
        }
    }
}

/// Waits until a running command for a fault has to give way to the one that undoes it.
async fn interrupted(stopping: &watch::Receiver<bool>, hurrying: &watch::Receiver<bool>) {
    unless_set(stopping, std::future::pending::<()>()).await;
    unless_set(hurrying, sleep(STOP_GRACE)).await;
}

/// The shell of a command. If it is dropped while it runs, it is killed with all processes of its group.
struct Shell(Child);

impl Drop for Shell {
    fn drop(&mut self) {
        // A child whose end was awaited has no id.
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

impl Action {
    async fn run(&self, history: &History, interrupted: impl Future<Output = ()>) -> Result<(), String> {
        super::say(&format!("{:8.2} s  {}", history.now().as_secs_f64(), self.name));
        history.fault(&self.name);
        let ended = run_shell(&self.command, interrupted)
            .await
            .unwrap_or_else(|error| Err(format!("could not be run: {error}")));
        ended.map_err(|why| format!("{}: the command `{}` {why}", self.name, self.command))
    }
}

/// The inner error says how the command has failed, and has the end of its output.
async fn run_shell(command: &str, interrupted: impl Future<Output = ()>) -> std::io::Result<Result<(), String>> {
    // A node that the command starts may keep the output open, so that can't be a pipe. It also inherits the process
    // group, which must not get the Ctrl-C of this program.
    let mut output = tempfile::tempfile().map_err(|error| {
        let directory = std::env::temp_dir();
        std::io::Error::other(format!("can't create a file for its output in {}: {error}", directory.display()))
    })?;
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
    let mut child = Shell(shell.process_group(0).spawn()?);
    let how = tokio::select! {
        biased;
        status = child.0.wait() => match status? {
            status if status.success() => return Ok(Ok(())),
            status => format!("ended with {status}"),
        },
        () = sleep(COMMAND_TIMEOUT) => format!("did not end within {COMMAND_TIMEOUT:?}"),
        () = interrupted => "was interrupted".to_owned(),
    };
    drop(child);
    let start = output.metadata()?.len().saturating_sub(2_000);
    output.seek(std::io::SeekFrom::Start(start))?;
    let mut tail = Vec::new();
    output.read_to_end(&mut tail)?;
    let tail = String::from_utf8_lossy(tail.trim_ascii());
    Ok(Err(if tail.is_empty() { how } else { format!("{how}: {tail}") }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn commands(kill: &str, start: &str, down_at_once: usize) -> FaultCommands {
        let nodes = ["a", "b", "c"].map(str::to_owned).to_vec();
        FaultCommands { nodes, kill: Some((kill.to_owned(), start.to_owned())), pause: None, down_at_once }
    }

    #[test]
    fn an_episode_hits_different_nodes_and_no_more_than_allowed() {
        let commands = commands("kill {node}", "start {node}", 2);
        let random = SeededEntropy::new(1);
        let mut counts = BTreeSet::new();
        for episode in (0..50).map(|_| commands.draw(&random)) {
            let hit: BTreeSet<_> = episode.faults.iter().map(|[fault, _]| &fault.command).collect();
            assert_eq!(hit.len(), episode.faults.len());
            counts.insert(hit.len());
        }
        assert_eq!(counts, [1, 2].into());
    }

    #[tokio::test]
    async fn a_fault_is_undone_after_its_command_has_failed_and_after_a_stop() {
        let run = async |kill: &str| {
            let dir = tempfile::tempdir().expect("a directory");
            let down = dir.path().join("down");
            let commands = commands(&format!("touch {down:?}; {kill}"), &format!("rm {down:?}"), 1);
            let (history, (stop, stopping)) = (History::new(), watch::channel(false));
            let (_hurry, hurrying) = watch::channel(false);
            let stop_at_first_fault = async {
                while history.is_empty() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                stop.send_replace(true);
            };
            let (result, ()) = tokio::join!(
                commands.inject(1, Duration::from_secs(3_600), &history, stopping, &hurrying),
                stop_at_first_fault
            );
            assert!(history.len() == 2 && !down.exists());
            result
        };
        let (stopped, failed, hung) = tokio::join!(run("true"), run("echo no such node; exit 7"), run("sleep 600"));
        assert!(hung.is_err_and(|why| why.ends_with("was interrupted")));
        assert_eq!(stopped, Ok(()));
        assert!(failed.is_err_and(|why| why.ends_with("exit status: 7: no such node")));
    }
}
