//! libiscsi's conformance tests against a volume of three replicas: with the target killed between the suites,
//! and with CHAP and both digests.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options, iqn};
use ballast_tests::conformance::{Report, TOOL, Tool, Verdict};
use ballast_tests::data_digest::{Counts, DataDigests};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{initiator, scratch, skip_if, tools};

const VOLUME: &str = "conformance";
/// Some tests write the whole unit.
const SIZE: &str = "64Mi";
/// A fixed disk may skip 21: removable media (9), SANITIZE without the tool's leave (11), a unit that is read-only (1).
/// Two more count as skipped because a part of them is, when WRITE SAME takes no 0 for "up to the end" (WSNZ).
const SKIPPED_BELOW: usize = 25;
/// The tool has 230; when fewer run, it was not the tool that this test was written for.
const RAN_AT_LEAST: usize = 200;
/// PDUs with a data digest in each direction; all suites together come to more than 30000.
const DIGESTS_AT_LEAST: u64 = 10_000;

/// Tests that no target with 4 KiB physical blocks passes, and what they then say. This one asks for the status of a logical
/// block and wants the answer to begin with the next *physical* one; SBC-3 section 5.4.2 has it begin with the one asked for,
/// and initiators (QEMU) rely on that.
const WRONG: [(&str, &str, &str); 1] =
    [("GetLBAStatus", "UnmapSingle", "lba offset in first descriptor does not \" \"match request.")];

pub(crate) const TESTS: &[Test] = &[
    (
        "all_suites_pass_while_the_target_is_killed_between_them",
        all_suites_pass_while_the_target_is_killed_between_them,
    ),
    ("all_suites_pass_with_chap_and_digests", all_suites_pass_with_chap_and_digests),
];

fn lacking() -> Option<String> {
    tools::missing(&[TOOL, "iscsi-inq", "iscsi-ls"])
}

/// The unit twice: as two paths to it, which the tool's multipath suite wants.
fn both_paths(url: String, logs: &Path) -> Tool {
    Tool::new(url.clone(), logs).second_path(url)
}

fn expect_all_passed(report: &Report) -> Result<()> {
    let totals = report.totals();
    for (suite, test, says) in WRONG {
        let verdict = report.verdict(suite, test);
        let expected = matches!(verdict, Some(Verdict::Failed(why)) if why.contains(says));
        ensure!(expected, "{suite}.{test} is known to be wrong, and did not fail as it should: {verdict:?}\n{report}");
    }
    ensure!(totals.failed == WRONG.len() && totals.hung == 0, "not everything passed\n{report}");
    ensure!(totals.skipped < SKIPPED_BELOW, "{SKIPPED_BELOW} or more were skipped\n{report}");
    ensure!(totals.ran() >= RAN_AT_LEAST, "fewer than {RAN_AT_LEAST} were run\n{report}");
    println!("{totals}");
    Ok(())
}

/// Nothing that a suite relies on may have lived in the target alone.
fn all_suites_pass_while_the_target_is_killed_between_them() -> TestResult {
    skip_if!(lacking());
    let mut cluster = Cluster::start(Options::with_volumes(&[(VOLUME, SIZE)]))?;
    let tool = both_paths(cluster.url(VOLUME), cluster.scratch());
    let report = tool.run_all(|run| {
        if run > 0 && run % 5 == 0 {
            let pid = cluster.kill("target")?;
            cluster.wait_replaced("target", pid)?;
        }
        Ok(())
    })?;
    expect_all_passed(&report)?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}

const INITIATOR: (&str, &str) = ("some-initiator", "initiator-secret");
const TARGET: (&str, &str) = ("some-target", "secret-of-target");
const FINDER: (&str, &str) = ("some-finder", "discovery-secret");

fn write_account(directory: &Path, prefix: &str, side: &str, (name, secret): (&str, &str)) -> Result<()> {
    fs::write(directory.join(format!("{prefix}.username{side}")), name)?;
    fs::write(directory.join(format!("{prefix}.password{side}")), secret)?;
    Ok(())
}

/// libiscsi's name for the volume with accounts in it: the initiator's, and what the target is to prove itself with.
fn url_with(portal: SocketAddr, (name, secret): (&str, &str), target: Option<(&str, &str)>) -> String {
    let mutual = target.map(|(name, secret)| format!("?target_user={name}&target_password={secret}"));
    format!("iscsi://{name}%{secret}@{portal}/{}/0{}", iqn(VOLUME), mutual.unwrap_or_default())
}

fn expect_refused(what: &str, tried: Result<String>, why: &str) -> Result<()> {
    let error = tried.err().with_context(|| format!("{what}: was let in"))?;
    ensure!(format!("{error:#}").contains(why), "{what}: was not refused with {why:?}: {error:#}");
    Ok(())
}

fn only_the_right_secrets_are_let_in(portal: SocketAddr) -> Result<()> {
    const REFUSED: &str = "Authentication failure(513)";
    let inquire = |initiator, target| initiator::inquire(&url_with(portal, initiator, target));
    let (name, secret) = INITIATOR;
    expect_refused("no account", initiator::inquire(&format!("iscsi://{portal}/{}/0", iqn(VOLUME))), REFUSED)?;
    expect_refused("a wrong secret", inquire((name, "initiator-secreT"), Some(TARGET)), REFUSED)?;
    expect_refused("a wrong name", inquire(("sone-initiator", secret), Some(TARGET)), REFUSED)?;
    expect_refused("the target's account", inquire(TARGET, None), REFUSED)?;
    expect_refused("the account for discovery", inquire(FINDER, None), REFUSED)?;
    // These two the initiator refuses: the target must not be believed whatever it answers.
    let wrong = Some((TARGET.0, "secret-of-targeT"));
    expect_refused("a target with another secret", inquire(INITIATOR, wrong), "Invalid CHAP_R response")?;
    let wrong = Some(("sone-target", TARGET.1));
    expect_refused("a target with another name", inquire(INITIATOR, wrong), "Wrong CHAP targetname")?;
    inquire(INITIATOR, None).context("the right secret, one-way")?;
    inquire(INITIATOR, Some(TARGET)).context("the right secrets, mutual")?;

    expect_refused("discovery without an account", initiator::discover(&format!("iscsi://{portal}")), REFUSED)?;
    let with = |(name, secret): (&str, &str)| initiator::discover(&format!("iscsi://{name}%{secret}@{portal}"));
    expect_refused("discovery with a session's account", with(INITIATOR), REFUSED)?;
    ensure!(with(FINDER).context("discovery")?.contains(&iqn(VOLUME)), "discovery does not list the volume");
    Ok(())
}

/// CHAP both ways, a header digest on every PDU, and a data digest on every one that has data.
///
/// The tool uses neither by itself. It overrides `header_digest` in the URL, so a preloaded library sees to the header digest
/// (`tools/headerdigest.c`). Data digests are unknown to libiscsi 1.19, which Debian 12 has: a relay before the target adds
/// and checks them ([`ballast_tests::data_digest`]).
fn all_suites_pass_with_chap_and_digests() -> TestResult {
    skip_if!(lacking().or_else(tools::missing_for_own));
    let secrets = scratch::directory()?;
    write_account(secrets.path(), "node.session.auth", "", INITIATOR)?;
    write_account(secrets.path(), "node.session.auth", "_in", TARGET)?;
    write_account(secrets.path(), "discovery.sendtargets.auth", "", FINDER)?;
    let options = Options { chap: Some(secrets.path().to_owned()), ..Options::with_volumes(&[(VOLUME, SIZE)]) };
    let mut cluster = Cluster::start(options)?;
    let relay = DataDigests::before(cluster.portal())?;
    only_the_right_secrets_are_let_in(relay.address())?;

    let url = url_with(relay.address(), INITIATOR, Some(TARGET));
    let tool = both_paths(url, cluster.scratch()).preload(tools::own_library("headerdigest")?);
    let negotiated = tool.negotiated()?;
    for answer in ["AuthMethod=CHAP", "CHAP_N=some-target", "HeaderDigest=CRC32C"] {
        ensure!(negotiated.lines().any(|line| line == answer), "the login has no {answer}:\n{negotiated}");
    }
    let report = tool.run_all(|_| Ok(()))?;
    // First: a wrong digest ends a connection, and with it a suite.
    let Counts { to_target, from_target } = relay.finish()?;
    expect_all_passed(&report)?;
    println!("data digests: {to_target} to the target, {from_target} from it");
    ensure!(to_target.min(from_target) >= DIGESTS_AT_LEAST, "fewer than {DIGESTS_AT_LEAST} data digests one way");
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}
