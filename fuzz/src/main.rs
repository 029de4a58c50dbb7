//! Runs libFuzzer on the target that `HIGHWATER_FUZZ_TARGET` names. `run.sh` builds and starts this program.
//!
//! With `HIGHWATER_FUZZ_WRITE_SAMPLES=DIRECTORY` it only writes the samples of each target to `DIRECTORY/TARGET/`.
#![no_main]

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, io, process};

use highwater_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("HIGHWATER_FUZZ_TARGET").expect("HIGHWATER_FUZZ_TARGET is set");
    TARGETS.iter().find(|target| target.name == name).expect("HIGHWATER_FUZZ_TARGET names a target")
});

fn initialize() {
    if let Some(directory) = env::var_os("HIGHWATER_FUZZ_WRITE_SAMPLES") {
        write_samples(Path::new(&directory)).expect("the samples can be written");
        process::exit(0);
    }
    LazyLock::force(&TARGET);
}

fn write_samples(root: &Path) -> io::Result<()> {
    for target in TARGETS {
        let directory = root.join(target.name);
        fs::create_dir_all(&directory)?;
        for (number, sample) in (target.samples)().iter().enumerate() {
            fs::write(directory.join(number.to_string()), sample)?;
        }
    }
    Ok(())
}

libfuzzer_sys::fuzz_target!(init: initialize(), |input: &[u8]| {
    (TARGET.check)(input);
});
