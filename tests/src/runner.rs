//! Runs whole-system tests with `libtest-mimic`, which prints libtest's output and can skip a test at
//! run time.
//!
//! A process runs its tests one at a time, on the main thread. cargo-nextest starts a process for each.
//! A test that exceeds its time limit ends the program.

use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use libtest_mimic::{Arguments, Completion, Failed, Trial};

/// The timeout for one test. On an idle machine, every test takes less than an eighth of it.
const TEST_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The outcome of a test that did not fail.
pub enum Outcome {
    /// The test passed.
    Passed,
    /// The test was skipped because this prerequisite is missing.
    Skipped(String),
}

/// What a test function returns.
pub type TestResult = anyhow::Result<Outcome>;

/// One test: its name and its function.
pub type Test = (&'static str, fn() -> TestResult);

/// A name, and the tests that it prefixes.
pub type Suite = (&'static str, &'static [Test]);

/// Text that is shown only when the running test fails (the tails of logs).
static EVIDENCE: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Saves diagnostic text to print if the running test fails.
pub fn leave_evidence(text: String) {
    if let Ok(mut evidence) = EVIDENCE.lock() {
        evidence.push(text);
    }
}

/// The running test's name and deadline.
static RUNNING: Mutex<Option<(String, Instant)>> = Mutex::new(None);

/// Extends the running test's deadline, for tests with a configurable duration.
pub fn allow(extension: Duration) {
    if let Some((_, deadline)) = RUNNING.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
        *deadline += extension;
    }
}

/// Exits the process when a test misses its deadline. Its children then get their parent-death signal.
fn watchdog() {
    loop {
        std::thread::sleep(Duration::from_secs(1));
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((name, deadline)) = &*running
            && Instant::now() > *deadline
        {
            println!("\ntest {name} ... FAILED: timed out after {} s plus any extension", TEST_TIMEOUT.as_secs());
            println!("\nfailures:\n    {name}\n\ntest result: FAILED. 0 passed; 1 failed; the others did not run\n");
            std::process::exit(1);
        }
    }
}

/// Skips the test if `$missing`, an `Option<String>`, holds a reason.
#[macro_export]
macro_rules! skip_if {
    ($missing:expr) => {
        if let Some(reason) = $missing {
            return Ok($crate::runner::Outcome::Skipped(reason));
        }
    };
}

/// Marks a test as running. Dropping it prints the evidence if the test failed or panicked.
struct Running {
    failed: bool,
}

impl Running {
    fn start(name: &str) -> Self {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((name.to_owned(), Instant::now() + TEST_TIMEOUT));
        Self { failed: false }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) = None;
        let evidence = std::mem::take(&mut *EVIDENCE.lock().unwrap_or_else(PoisonError::into_inner));
        if self.failed || std::thread::panicking() {
            evidence.iter().for_each(|text| println!("{text}"));
        }
    }
}

fn run_one(name: &str, function: fn() -> TestResult) -> Result<Completion, Failed> {
    let (mut running, started) = (Running::start(name), Instant::now());
    match function() {
        Ok(Outcome::Passed) => {
            print!("({:.1} s) ", started.elapsed().as_secs_f64());
            Ok(Completion::Completed)
        }
        Ok(Outcome::Skipped(reason)) => Ok(Completion::ignored_with(format!("SKIPPED: {reason}"))),
        Err(error) => {
            // The summary repeats this, but there is no summary if a later test hangs.
            println!("\n---- {name} ({:.1} s) ----\n{error:#}", started.elapsed().as_secs_f64());
            running.failed = true;
            Err(format!("{error:#}").into())
        }
    }
}

/// Parses the command line. libtest accepts several name filters and `libtest-mimic` only one, so
/// the filters are resolved here into a list of tests to skip.
fn arguments(trials: &[Trial]) -> Arguments {
    const TAKE_A_VALUE: [&str; 6] = ["--skip", "--test-threads", "--format", "--color", "--logfile", "-Z"];
    let mut words = std::env::args();
    let (mut options, mut filters) = (Vec::from_iter(words.next()), Vec::new());
    while let Some(word) = words.next() {
        match word.as_str() {
            // libtest's newer spelling of `--nocapture`. Output is never captured here.
            "--no-capture" => {}
            option if TAKE_A_VALUE.contains(&option) => {
                options.extend([Some(word), words.next()].into_iter().flatten())
            }
            option if option.starts_with('-') => options.push(word),
            _ => filters.push(Some(word)),
        }
    }
    if filters.is_empty() {
        filters.push(None);
    }
    let parsed = Arguments::from_iter(options);
    let each: Vec<_> = filters.into_iter().map(|filter| Arguments { filter, ..parsed.clone() }).collect();
    let unwanted = trials.iter().filter(|trial| each.iter().all(|one| one.is_filtered_out(trial)));
    let skip = unwanted.map(|trial| trial.name().to_owned()).collect();
    // Only the default format shows why a test was skipped.
    Arguments { skip, exact: true, test_threads: Some(1), quiet: false, format: None, ..parsed }
}

/// The tests of a program, and which of them its command line selects.
pub struct Selection {
    trials: Vec<Trial>,
    arguments: Arguments,
}

impl Selection {
    /// Names each test `suite::test`.
    pub fn of_suites(suites: &[Suite]) -> Self {
        let named = |&(suite, tests): &Suite| tests.iter().map(move |&(name, test)| (format!("{suite}::{name}"), test));
        Self::new(suites.iter().flat_map(named))
    }

    fn new(tests: impl Iterator<Item = (String, fn() -> TestResult)>) -> Self {
        let trial = |(name, test): (String, _)| Trial::ignorable_test(name.clone(), move || run_one(&name, test));
        let trials: Vec<_> = tests.map(trial).collect();
        Self { arguments: arguments(&trials), trials }
    }

    /// Whether a test of this suite will run.
    pub fn runs_suite(&self, suite: &str) -> bool {
        let is_in_suite = |trial: &&Trial| trial.name().split_once("::").is_some_and(|(name, _)| name == suite);
        !self.arguments.list
            && self.trials.iter().filter(is_in_suite).any(|trial| !self.arguments.is_filtered_out(trial))
    }

    /// Runs the selected tests. Fails if any of them fails.
    pub fn run(self) -> ExitCode {
        if !self.arguments.list {
            crate::scratch::sweep();
            std::thread::spawn(watchdog);
        }
        libtest_mimic::run(&self.arguments, self.trials).exit_code()
    }
}

/// Runs the tests that the command line selects. Fails if any of them fails.
pub fn main(tests: &[Test]) -> ExitCode {
    Selection::new(tests.iter().map(|&(name, test)| (name.to_owned(), test))).run()
}
