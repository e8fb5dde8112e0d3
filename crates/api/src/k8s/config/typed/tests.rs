use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::k8s::config::VolumeSettings;

const CLEAN: &str = "- name: StoragePoolClaim\n  value: \"pools\"\n- name: ReplicaCount\n  value: \"2\"\n\
    - name: FSType\n  value: xfs\n- name: ReadOnly\n  value: \"true\"\n- name: Initiators\n  value: |-\n    iqn.a\n    iqn.b\n\
    - name: TargetResourceLimits\n  value: |-\n    memory: 1Gi\n\
    - name: TargetTolerations\n  value: |-\n    t:\n      key: a\n      value: \"1\"\n      effect: NoSchedule\n";

fn settings(text: &str) -> Result<VolumeSettings, ConfigError> {
    let config = Config::parse(&read_volume(text)?.config.to_annotation())?;
    check::volume(&config)
}

#[test]
fn case_line_ends_spaces_and_quotes_do_not_matter() {
    let clean = settings(CLEAN).unwrap();
    assert_eq!(clean, VolumeSettings::from_config(&Config::parse(CLEAN).unwrap()).unwrap());
    let upper = CLEAN.to_uppercase().replace("POOLS", "pools").replace("IQN.A", "iqn.a").replace("IQN.B", "iqn.b");
    for text in [
        CLEAN.to_lowercase(),
        upper.replace("KEY: A", "KEY: a"),
        CLEAN.replace('\n', "\r\n"),
        CLEAN.replace('\n', "  \n").replace("name: ", "name:   "),
        CLEAN.replace("\"2\"", "\" 2 \"").replace("ReplicaCount", "\" ReplicaCount \""),
        CLEAN.replace('"', ""),
        CLEAN.replace("\"true\"", "Yes"),
        CLEAN.replace("|-\n    iqn.a\n    iqn.b", "[iqn.a, iqn.b]"),
        format!("\u{feff}{CLEAN}"),
    ] {
        assert_eq!(settings(&text).as_ref(), Ok(&clean), "{text}");
        assert_eq!(read_volume(&text).unwrap().warnings, [""; 0], "{text}");
    }
}

#[test]
fn a_stored_annotation_keeps_its_old_meaning() {
    let stored = Config::parse("[{name: StoragePoolClaim, value: p}, {name: replicaCount, value: 1}]").unwrap();
    assert_eq!(VolumeSettings::from_config(&stored).unwrap().replica_count, 3);
}

#[test]
fn nothing_is_dropped_silently() {
    for (entry, expected) in [
        ("{name: ReplicasCount, value: 1}", "nearest known name is ReplicaCount"),
        ("{name: ReplicaCount, vaule: 1}", "unknown field \"vaule\""),
        ("{name: ReplicaCount}", "no value"),
        ("{name: QueueDepth, value: 32}", "QueueDepth has no effect"),
        ("{name: FSType, value: xfs}, {name: fstype, value: ext4}", "more than once"),
    ] {
        let warnings = read_volume(&format!("[{entry}]")).unwrap().warnings;
        assert!(warnings.iter().any(|warning| warning.contains(expected)), "{entry}: {warnings:?}");
    }
}

#[test]
fn a_setting_that_is_switched_off_is_skipped() {
    let with = |enabled: &str| read_volume(&format!("[{{name: FSType, value: xfs, enabled: {enabled}}}]"));
    assert_eq!(with("'true'").unwrap().config.text("FSType").as_deref(), Some("xfs"));
    let off = with("'False'").unwrap();
    assert_eq!(off.config, Config::default());
    assert_eq!(off.warnings, ["setting \"FSType\" has `enabled: false` and is ignored"]);
    assert!(with("maybe").is_err());
}

#[test]
fn a_safety_setting_is_never_dropped() {
    for entry in [
        "{name: ReadOnyl, value: true}",
        "{name: ChapSecretName, value: accounts}",
        "{name: AllowedInitiators, value: iqn.a}",
        "{name: Writable, value: false}",
        "{name: ChapSecret, value: accounts, enabled: false}",
        "{name: ReadOnly, vaule: true}",
    ] {
        assert!(read_volume(&format!("[{entry}]")).is_err(), "{entry}");
    }
}

#[test]
fn a_bad_value_is_named_with_its_setting() {
    for (name, value, shown) in [
        ("TargetResourceLimits", "'memory: 1GB'", "1GB"),
        ("TargetResourceLimits", "'memroy: 1Gi'", "memroy"),
        ("TargetResourceRequests", "'memory: 2Gi'", "2Gi"),
        ("TargetNodeSelector", "'a b: c'", "a b"),
        ("TargetTolerations", "'t: {key: a, efect: NoSchedule}'", "effect"),
        ("TargetTolerations", "'t: {key: a, operator: Has}'", "Has"),
        ("ChapSecret", "My Secret", "My Secret"),
        ("ReplicaCount", "[1]", "[1]"),
    ] {
        let error = settings(&format!("{CLEAN}- name: {name}\n  value: {value}\n")).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(shown), "{error}");
    }
}

#[test]
fn size_depth_and_aliases_are_limited() {
    let mut bomb = String::from("- {name: a, value: &a0 [x, x, x, x]}\n");
    for level in 1..8 {
        bomb += &format!("- {{name: a, value: &a{level} [*a{0}, *a{0}, *a{0}, *a{0}]}}\n", level - 1);
    }
    let deep = format!("{}{}", "[".repeat(20), "]".repeat(20));
    for text in [
        bomb,
        format!("- {{name: a, value: {deep}}}"),
        format!("- {{name: TargetTolerations, value: '{deep}'}}"),
        format!("- {{name: a, value: {}}}", "x".repeat(MAX_BYTES)),
        format!("- {{name: a, value: [&a {}, *a, *a, *a]}}", "x".repeat(MAX_BYTES / 3)),
    ] {
        assert!(read_volume(&text).is_err(), "{text:.60}");
    }
    let shared = "- {name: PoolResourceRequests, value: &r {cpu: 1}}\n- {name: PoolResourceLimits, value: *r}";
    assert!(read_pool(shared).is_ok());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn the_standard_form_is_a_fixed_point(at in 0..CLEAN.len(), cut in 0..4usize, noise in "[ :\n\r\"'\\[{&*aé1-]{0,3}") {
        let text = format!("{}{noise}{}", &CLEAN[..at], &CLEAN[(at + cut).min(CLEAN.len())..]);
        if let Ok(first) = read_volume(&text) {
            prop_assert_eq!(read_volume(&first.config.to_annotation()).unwrap().config, first.config);
        }
    }
}
