//! What the steps of one run of tests share: the seed, and the folder for the logs of failed tests.

use crate::step::{Failure, target};
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;

const SEED_VARIABLE: &str = "LARDER_SEED";
/// The seed of the merge check, whose result must depend only on the commit.
const FIXED_SEED: u32 = 1;

/// One run of tests.
pub struct Run {
    seed: u32,
}

impl Run {
    /// Begins a run that checks the same cases every time, unless `LARDER_SEED` selects others.
    pub fn with_fixed_seed() -> Result<Run, Failure> {
        Run::begin(FIXED_SEED)
    }

    /// Begins a run that checks new cases, unless `LARDER_SEED` selects those of an earlier run.
    pub fn with_new_seed() -> Result<Run, Failure> {
        let run = Run::begin(RandomState::new().hash_one(()) as u32)?;
        println!("The seed is {0}. To use it again, set {SEED_VARIABLE}={0}.", run.seed);
        Ok(run)
    }

    /// Removes the logs of the previous run.
    fn begin(default_seed: u32) -> Result<Run, Failure> {
        let seed = match std::env::var(SEED_VARIABLE).ok().filter(|text| !text.is_empty()) {
            Some(text) => text.parse().map_err(|_| Failure::Seed { text })?,
            None => default_seed,
        };
        let dir = Run::failures_dir();
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).map_err(|source| Failure::Io { what: dir.display().to_string(), source })?;
        Ok(Run { seed })
    }

    /// The environment variables from which the tests read the seed.
    pub fn variables(&self) -> [(&'static str, String); 2] {
        [SEED_VARIABLE, "PROPTEST_RNG_SEED"].map(|name| (name, self.seed.to_string()))
    }

    /// The folder for the output of failed tests, and for the logs of their servers.
    pub fn failures_dir() -> PathBuf {
        target().join("failures")
    }
}
