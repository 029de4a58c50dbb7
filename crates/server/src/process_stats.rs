//! Metrics of this process from Linux's `/proc`, under the names that are customary with Prometheus. Other systems have
//! none of them.

use highwater_metrics::{Page, families};

pub fn write(page: &mut Page) {
    if let Some(seconds) = cpu_seconds() {
        page.add(&families::PROCESS_CPU, &[], seconds);
    }
    if let Some(bytes) = resident_bytes() {
        page.add(&families::PROCESS_MEMORY, &[], bytes);
    }
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        page.add(&families::PROCESS_FDS, &[], open.count());
    }
}

/// Returns the CPU time of this process in seconds, in user and kernel mode.
fn cpu_seconds() -> Option<f64> {
    let ticks = cpu_ticks(&std::fs::read_to_string("/proc/self/stat").ok()?)?;
    Some(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the sum of the fields 14 and 15 of `/proc/self/stat` (see proc(5)). They are counted from the last `)`,
/// because the second field, a name in parentheses, may contain any character.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn cpu_time_is_user_plus_system_time_whatever_the_process_is_called() {
        let stat = "4711 (a) b (c) S 1 4711 4711 0 -1 4194304 101 102 103 104 700 50 3000 4000 20 0 9 0 12345";
        assert_eq!(cpu_ticks(stat), Some(750));
        assert_eq!(cpu_ticks("4711 (a) S 1 4711"), None);
    }

    #[test]
    fn cpu_time_grows_while_the_process_is_busy() {
        let before = cpu_seconds().unwrap();
        let began = Instant::now();
        while cpu_seconds().unwrap() < before + 0.1 {
            assert!(began.elapsed() < Duration::from_secs(30), "CPU time stays near {before} s");
        }
    }

    #[test]
    fn resident_memory_includes_a_written_buffer() {
        let buffer = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(resident_bytes().unwrap() >= buffer.len() as u64);
    }
}
