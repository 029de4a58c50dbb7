//! Measures the CPU time and the memory of a process, from Linux's `/proc`.

use std::time::Duration;

/// The CPU time and the memory that a process has used since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time of all threads, in user and kernel mode.
    pub cpu: Duration,
    /// Resident memory, in bytes.
    pub resident_bytes: u64,
    /// The highest resident memory so far, in bytes.
    pub resident_bytes_max: u64,
}

impl Usage {
    /// Measures the process `pid`. Returns `None` if there is no such process, or if this system has no `/proc`.
    pub fn of_process(pid: u32) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The line has the name of the command in parentheses, and that name may itself hold spaces and parentheses.
        // After the last `)` there are only numbers. The twelfth and thirteenth field after it are the user and system
        // time, in clock ticks.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
        let per_second = rustix::param::clock_ticks_per_second().max(1);
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let kib = |name: &str| -> Option<u64> {
            let line = status.lines().find(|line| line.starts_with(name))?;
            line.split_whitespace().nth(1)?.parse().ok()
        };
        Some(Self {
            cpu: Duration::from_millis(ticks * 1000 / per_second),
            resident_bytes: kib("VmRSS:")? << 10,
            resident_bytes_max: kib("VmHWM:")? << 10,
        })
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_memory_and_one_that_does_not_exist_is_not_measured() {
        let usage = Usage::of_process(std::process::id()).unwrap();
        assert!(usage.resident_bytes > 100_000 && usage.resident_bytes_max >= usage.resident_bytes);
        assert_eq!(Usage::of_process(u32::MAX), None);
    }
}
