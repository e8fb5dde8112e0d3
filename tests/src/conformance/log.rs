//! Parses the test results in a log of `iscsi-test-cu`.
//!
//! Only the final verdict decides whether a test failed. A skipped test prints `[SKIPPED]` and then "passed". An
//! expected command failure prints `[FAILED]` before "passed". Text after the verdict comes from the suite's teardown.
//!
//! ```text
//!   Test: Simple ...    [FAILED] COMPAREANDWRITE failed with wrong sense. ...
//! FAILED
//!     1. test_compareandwrite_simple.c:71  - CU_ASSERT_EQUAL(_r,0)
//!   Test: Eject ...    [SKIPPED] Logical unit is not removable. Skipping test.
//! passed
//!   Test: VPD ...passed    [SKIPPED] PERSISTENT RESERVE IN is not implemented.       <- not the test's
//! ```

use anyhow::{Context, Result, ensure};

/// The result of one test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The test ran and passed.
    Passed,
    /// The test failed. Holds its first error message and first failed assertion.
    Failed(String),
    /// The test was skipped for this reason.
    Skipped(String),
    /// There is no result: the test hung, or the tool crashed or never reached it.
    Hung,
}

/// A parsed log.
pub(super) struct Parsed {
    /// Its tests, in order.
    pub(super) results: Vec<(String, Verdict)>,
    /// Whether the log has a summary, which means that the tool completed all tests.
    pub(super) complete: bool,
}

/// Parses a log, which may be truncated.
pub(super) fn parse(log: &str) -> Result<Parsed> {
    let (body, summary) = match log.split_once("\nRun Summary:") {
        Some((body, summary)) => (body, Some(summary)),
        None => (log, None),
    };
    let mut tests: Vec<TestLog> = Vec::new();
    for line in body.lines() {
        if let Some((name, output)) = line.strip_prefix("  Test: ").and_then(|rest| rest.split_once(" ...")) {
            tests.push(TestLog { name: name.to_owned(), ..TestLog::default() });
            tests.last_mut().into_iter().for_each(|test| test.parse_line(output));
        } else if let Some(test) = tests.last_mut() {
            test.parse_line(line);
        }
    }
    let results: Vec<(String, Verdict)> = tests.into_iter().map(TestLog::into_verdict).collect();
    if let Some(summary) = summary {
        let number = |wanted: fn(&Verdict) -> bool| results.iter().filter(|(_, verdict)| wanted(verdict)).count();
        let failed = number(|verdict| matches!(verdict, Verdict::Failed(_)));
        let open = number(|verdict| matches!(verdict, Verdict::Hung));
        let (counted, counted_failed) = count(summary).context("a summary without numbers")?;
        // Cross-check with the summary, so that a parsing mistake cannot hide a failure.
        ensure!(
            open == 0 && (counted, counted_failed) == (results.len(), failed),
            "the summary counts {counted} tests and {counted_failed} failures, \
             the log shows {} and {failed}, {open} without a verdict",
            results.len()
        );
    }
    Ok(Parsed { results, complete: summary.is_some() })
}

/// The numbers of tests run and failed, according to a summary.
fn count(summary: &str) -> Option<(usize, usize)> {
    let line = summary.lines().find_map(|line| line.trim_start().strip_prefix("tests "))?;
    // Total, Ran, Passed, Failed, Inactive.
    let numbers: Vec<usize> = line.split_whitespace().map_while(|number| number.parse().ok()).collect();
    Some((*numbers.get(1)?, *numbers.get(3)?))
}

/// The parser's state for one test.
#[derive(Default)]
struct TestLog {
    name: String,
    passed: Option<bool>,
    skipped: Option<String>,
    error: Option<String>,
    assertion: Option<String>,
}

impl TestLog {
    fn parse_line(&mut self, line: &str) {
        let after = |mark: &str| line.split_once(mark).map(|(_, text)| text.trim().to_owned());
        let keep = |slot: &mut Option<String>, mark| {
            if slot.is_none() {
                *slot = after(mark);
            }
        };
        match self.passed {
            None if line.starts_with("passed") => self.passed = Some(true),
            None if line.starts_with("FAILED") => self.passed = Some(false),
            None => {
                keep(&mut self.skipped, "[SKIPPED]");
                keep(&mut self.error, "[FAILED]");
            }
            Some(false) => keep(&mut self.assertion, "    1. "),
            Some(true) => {}
        }
    }

    fn into_verdict(self) -> (String, Verdict) {
        let verdict = match (self.passed, self.skipped) {
            (None, _) => Verdict::Hung,
            (Some(true), None) => Verdict::Passed,
            (Some(true), Some(reason)) => Verdict::Skipped(reason),
            (Some(false), _) => {
                let output: Vec<String> = [self.error, self.assertion].into_iter().flatten().collect();
                Verdict::Failed(output.join(" | "))
            }
        };
        (self.name, verdict)
    }
}

#[cfg(test)]
mod tests;
