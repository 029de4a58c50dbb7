//! Runs the command of `highwater queue work` for one record, and keeps the record's lock meanwhile.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use highwater_client::{ErrorCode, QueueDelivery};
use highwater_types::share::RENEWAL_KEY;
use rustix::fs::Access;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// Only a renewal shows that an operator has released or rejected a record, so long locks are renewed more often than
/// they need.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);

const KEY_VARIABLE: &str = "HIGHWATER_KEY";
/// The longest key that is passed in the environment. Linux starts no process that has a variable of 128 KiB.
const KEY_BYTES_MAX: usize = 32 << 10;

/// Fails if the program certainly can't be started: it, or the interpreter in its first line, is not an executable
/// file.
pub fn check_program(program: &OsStr) -> Result<(), String> {
    let name = program.display();
    let path = if program.as_bytes().contains(&b'/') {
        PathBuf::from(program)
    } else {
        // Without PATH, the C library has a list of its own.
        let Some(directories) = std::env::var_os("PATH") else { return Ok(()) };
        let found = std::env::split_paths(&directories)
            .map(|directory| directory.join(program))
            .find(|path| is_executable(path));
        let hint = if Path::new(program).is_file() { format!("; write ./{name}") } else { String::new() };
        found.ok_or_else(|| format!("command {program:?} not found in PATH{hint}"))?
    };
    if !path.is_file() {
        return Err(format!("no such file: {name}"));
    }
    if !is_executable(&path) {
        return Err(format!("{name} is not executable; run `chmod +x {name}`"));
    }
    let mut head = Vec::new();
    // A program need not be readable.
    let _ = std::fs::File::open(&path).and_then(|file| file.take(256).read_to_end(&mut head));
    let is_text = !head.is_empty() && !head.contains(&0);
    if is_text && !head.starts_with(b"#!") {
        return Err(format!("the script {name} must begin with a shebang line, such as #!/bin/sh"));
    }
    let words = head.strip_prefix(b"#!").unwrap_or_default().split(|byte| b" \t\n".contains(byte));
    match words.map(OsStr::from_bytes).find(|word| !word.is_empty()) {
        Some(interpreter) if !is_executable(Path::new(interpreter)) => Err(format!(
            "the first line of {name} names the interpreter {interpreter:?}, which is not an executable file"
        )),
        _ => Ok(()),
    }
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok()
}

/// A command that works on a record. Dropping it kills the command, and the processes that it has started.
pub struct RunningCommand(Child);

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // The child has an id only until it is waited for. So the id can't be that of another process.
        if let Some(id) = self.0.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
            // An error means that the processes have ended.
            let _ = kill_process_group(id, Signal::KILL);
        }
    }
}

/// The reason why a command has no exit status.
#[derive(Debug)]
pub enum CommandError {
    /// The command was killed, because its record's lock has ended for this reason.
    LockLost(String),
    /// The command was killed at its timeout.
    TimedOut,
    /// The command was killed at the user's request.
    Killed,
    Wait(io::Error),
}

#[cfg(target_os = "linux")]
fn unnamed_file() -> io::Result<std::fs::File> {
    Ok(rustix::fs::memfd_create("record", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn unnamed_file() -> io::Result<std::fs::File> {
    tempfile::tempfile()
}

impl RunningCommand {
    /// Starts the program in `words[0]` in a process group of its own, so that Ctrl-C at a terminal does not reach it.
    pub fn start(words: &[OsString], queue: &str, delivery: &QueueDelivery) -> io::Result<Self> {
        let record = delivery.record();
        // If the worker is killed, a pipe would give the command a part of the value and then a normal end of file.
        let input = unnamed_file()?;
        input.write_all_at(record.value.as_deref().unwrap_or_default(), 0)?;
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(input).process_group(0);
        command.env("HIGHWATER_QUEUE", queue).env("HIGHWATER_TOPIC", record.topic.as_str());
        command
            .env("HIGHWATER_PARTITION", record.partition.to_string())
            .env("HIGHWATER_OFFSET", record.offset.to_string());
        command.env("HIGHWATER_DELIVERY_COUNT", delivery.delivery_count().to_string());
        // A key that no variable can hold must not keep the command from starting: that would stop the worker.
        match record.key.as_deref().filter(|key| key.len() <= KEY_BYTES_MAX && !key.contains(&0)) {
            Some(key) => command.env(KEY_VARIABLE, OsStr::from_bytes(key)),
            None => command.env_remove(KEY_VARIABLE),
        };
        command.spawn().map(Self)
    }

    /// Renews the record's lock until the command ends.
    pub async fn finish(
        mut self,
        delivery: &QueueDelivery,
        timeout: Option<Duration>,
    ) -> Result<ExitStatus, CommandError> {
        tokio::select! {
            biased;
            status = self.0.wait() => status.map_err(CommandError::Wait),
            why = renew_until_lost(delivery) => Err(CommandError::LockLost(why)),
            () = sleep(timeout.unwrap_or_default()), if timeout.is_some() => Err(CommandError::TimedOut),
        }
    }
}

/// Renews a lock after each third of its duration. Returns the reason once it has ended or may have expired.
async fn renew_until_lost(delivery: &QueueDelivery) -> String {
    let duration = delivery.lock_duration();
    let mut deadline = delivery.lock_deadline();
    let interval = RENEWAL_INTERVAL_MAX.min(duration / 3);
    let mut next_renewal = deadline - (duration - interval);
    let mut last_error = None;
    loop {
        let renewal = async {
            sleep_until(next_renewal).await;
            let asked_at = Instant::now();
            (asked_at, delivery.renew().await)
        };
        let Ok((asked_at, result)) = timeout_at(deadline, renewal).await else {
            return last_error.unwrap_or_else(|| "its leader does not respond".to_owned());
        };
        next_renewal = asked_at + interval;
        match result {
            Ok(()) => (deadline, last_error) = (asked_at + duration, None),
            // A queue that has renewals turned off responds with the same code, although the lock lasts.
            Err(error) if error.code == ErrorCode::InvalidRecordState && !error.message.contains(RENEWAL_KEY) => {
                return error.message.to_string();
            }
            Err(error) => last_error = Some(error.message.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_program_that_can_not_start_is_found_before_any_record_is_fetched() {
        let directory = tempfile::tempdir().unwrap();
        let check = |text: &str, mode: u32| {
            let path = directory.path().join("script");
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            check_program(path.as_os_str())
        };
        assert_eq!(check("#! /bin/sh -e\ntrue\n", 0o755), Ok(()));
        assert!(check("#!/bin/sh\n", 0o644).unwrap_err().contains("chmod +x"));
        assert!(check("#!/bin/sh\r\n", 0o755).unwrap_err().contains("/bin/sh\\r"));
        assert!(check("true\n", 0o755).unwrap_err().contains("must begin with"));
        assert_eq!(check_program(OsStr::new("sh")), Ok(()));
        assert!(check_program(OsStr::new("no-such-command")).unwrap_err().contains("PATH"));
        assert!(check_program(directory.path().as_os_str()).unwrap_err().contains("no such file"));
    }
}
