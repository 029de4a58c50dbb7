//! Runs a regression with one timing after the other, until an attempt reaches its marks.
//!
//! Any change of the product shifts the timing of a run, so the attempt that was recorded may miss a mark later. Each
//! attempt must keep the guarantees, whether it reaches the marks or not.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::args::Args;
use crate::regression::Regression;
use crate::verdict::Verdict;

/// Runs each attempt in a process of its own, with the arguments of this one. Prints the output of the last attempt.
pub fn run(args: &Args, file: &Path) -> io::Result<Verdict> {
    let Regression { what, attempts, .. } = Regression::read(file)?;
    let mut attempt = 1;
    let (verdict, output) = loop {
        let output = Command::new(std::env::current_exe()?)
            .args(std::env::args_os().skip(1))
            .args(["--attempt", &attempt.to_string()])
            .stderr(Stdio::inherit())
            .output()?;
        let verdict = Verdict::of(output.status);
        if verdict != Verdict::Missed || attempt == attempts || args.ignore_marks {
            break (verdict, output);
        }
        attempt += 1;
    };
    print!("{}", String::from_utf8_lossy(&output.stdout));
    if !args.json {
        let file = file.display();
        match verdict {
            Verdict::Passed => println!("{file} has reached its marks in attempt {attempt} of {attempts}"),
            Verdict::Failed => println!("{file} FAILED in attempt {attempt}; it was recorded for this bug: {what}"),
            Verdict::Missed if args.ignore_marks => println!("{file} has kept the guarantees"),
            Verdict::Missed => println!(
                "{file} FAILED: none of {attempts} attempts has reached its marks. Record it again from a seed that \
                 reaches them; it was recorded for this bug: {what}"
            ),
        }
    }
    Ok(Verdict::passed_if(verdict == Verdict::Passed || (verdict == Verdict::Missed && args.ignore_marks)))
}
